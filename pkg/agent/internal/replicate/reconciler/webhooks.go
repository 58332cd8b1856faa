package reconciler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const (
	// webhookCheckTTL is how long a project's webhook is assumed to be correct after a check, so that a large
	// Harbor gets few requests.
	webhookCheckTTL = time.Hour
	// maxConcurrentProjects is the number of projects that are checked at the same time.
	maxConcurrentProjects = 8
)

// Webhooks makes sure that each project of a Harbor has the webhook that reports its pushes to this agent.
type Webhooks struct {
	Config *config.Config
	// Registry is nil at a witness, which has no registry.
	Registry *local.Registry
	// Secret is the secret that Harbor must send with each notification.
	Secret string
	Logger *slog.Logger

	// mu is held during Ensure, so that only one check runs at a time. It guards checkedAt.
	mu wait.Lock
	// checkedAt has the time at which each project last had the correct webhook, by the ID of the project.
	checkedAt map[int64]time.Time
	// lastProblem is the error of the last check in Run, or empty. It keeps Run from logging the same error
	// repeatedly.
	lastProblem string
}

// Harbor returns a client for the API of this site's Harbor. It returns nil and no error if the registry is
// not a Harbor.
func (w *Webhooks) Harbor() (*harbor.Client, error) {
	r := w.Config.Registry
	if w.Registry == nil || r.Type != registry.TypeHarbor {
		return nil, nil
	}
	return harbor.New(harbor.Config{URL: r.URL, Username: r.Username, Transport: w.Registry.HarborAPI()})
}

// Run calls Ensure at the interval of the sweeps until ctx ends, so that new projects get their webhook, too.
// It does nothing if no URL is configured for webhooks, or in shadow mode.
func (w *Webhooks) Run(ctx context.Context) {
	if w.Config.Webhook.URL == "" || w.Config.Mode == config.ModeShadow {
		return
	}

	for {
		err := w.Ensure(ctx, false /* recheckAll */)
		if ctx.Err() != nil {
			return
		}

		problem := ""
		if err != nil {
			problem = err.Error()
		}
		if problem != "" && problem != w.lastProblem {
			w.Logger.Warn("projects without a webhook: the sweep finds their pushes", "error", err)
		}
		w.lastProblem = problem

		if !wait.Sleep(ctx, w.Config.Sweep.Interval) {
			return
		}
	}
}

// Ensure creates or corrects the webhook of each project. It skips the projects that were correct within
// webhookCheckTTL, unless recheckAll is true. The error names the projects that still have no correct webhook.
func (w *Webhooks) Ensure(ctx context.Context, recheckAll bool) error {
	if err := w.mu.Lock(ctx); err != nil {
		return err
	}
	defer w.mu.Unlock()

	client, err := w.Harbor()
	if err != nil || client == nil {
		return err
	}
	projects, err := client.Projects(ctx)
	if err != nil {
		return err
	}

	due := w.takeDue(projects, recheckAll)
	errs := w.ensureWebhooks(ctx, client, due)

	var failedProjects []string
	var firstErr error
	for i, project := range due {
		if errs[i] != nil {
			delete(w.checkedAt, project.ID) // The next call checks it again.
			failedProjects = append(failedProjects, project.Name)
			firstErr = cmp.Or(firstErr, errs[i])
		}
	}
	switch {
	case firstErr == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	}
	return fmt.Errorf("%s: %w", phrase.List(failedProjects, maxNamedProjects), firstErr)
}

// takeDue returns the projects that must be checked, and notes them as checked now. It forgets the projects that
// no longer exist. The caller must hold w.mu.
func (w *Webhooks) takeDue(projects []harbor.Project, recheckAll bool) (due []harbor.Project) {
	now := time.Now()
	checkedAt := map[int64]time.Time{}
	for _, project := range projects {
		at := w.checkedAt[project.ID]
		if recheckAll || now.Sub(at) >= webhookCheckTTL {
			due = append(due, project)
			at = now
		}
		checkedAt[project.ID] = at
	}
	w.checkedAt = checkedAt
	return due
}

// ensureWebhooks creates or corrects the webhooks of several projects concurrently. errs[i] is the result for
// projects[i].
func (w *Webhooks) ensureWebhooks(ctx context.Context, client *harbor.Client, projects []harbor.Project) (errs []error) {
	hook := harbor.Webhook{Name: harbor.WebhookName(w.Config.Site), Address: w.Config.Webhook.URL, Secret: w.Secret}
	errs = make([]error, len(projects))

	var g errgroup.Group
	g.SetLimit(maxConcurrentProjects)
	for i, project := range projects {
		g.Go(func() error {
			errs[i] = w.ensureWebhook(ctx, client, project, hook)
			return nil
		})
	}
	_ = g.Wait() // the errors are in errs
	return errs
}

// ensureWebhook creates or corrects the webhook of one project.
func (w *Webhooks) ensureWebhook(ctx context.Context, client *harbor.Client, p harbor.Project, hook harbor.Webhook) error {
	change, err := client.EnsureWebhook(ctx, p, hook, false /* dryRun */)
	if errors.Is(err, registry.ErrShadow) {
		return errors.New("the agent creates none in shadow mode")
	}
	if err == nil && change != harbor.Unchanged {
		w.Logger.Info("gave a project the webhook that reports pushes", "repository", p.Name)
	}
	return err
}

// maxNamedProjects is the largest number of projects that the error of Ensure names.
const maxNamedProjects = 10
