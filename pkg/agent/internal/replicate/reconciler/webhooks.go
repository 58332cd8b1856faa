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
	// webhookCheckTTL is how long the webhook of a project is taken to be right, so that a large Harbor gets few requests.
	webhookCheckTTL = time.Hour
	// maxConcurrentProjects is how many projects are checked at the same time.
	maxConcurrentProjects = 8
)

// Webhooks gives the projects of a Harbor their webhook. It remembers which of them had the right one, and when.
// One check runs at a time.
type Webhooks struct {
	Config   *config.Config
	Registry *local.Registry // nil at a witness
	Secret   string
	Logger   *slog.Logger

	mu          wait.Lock
	checkedAt   map[int64]time.Time
	lastProblem string // the last one that was logged
}

// Harbor returns a client for the API of this site's Harbor; nil: the registry is another one.
func (w *Webhooks) Harbor() (*harbor.Client, error) {
	r := w.Config.Registry
	if w.Registry == nil || r.Type != registry.TypeHarbor {
		return nil, nil
	}
	return harbor.New(harbor.Config{URL: r.URL, Username: r.Username, Transport: w.Registry.HarborAPI()})
}

// Run gives each project the webhook that reports pushes to this agent, also later ones.
func (w *Webhooks) Run(ctx context.Context) {
	if w.Config.Webhook.URL == "" || w.Config.Mode == config.ModeShadow {
		return
	}
	for {
		err := w.Ensure(ctx, false)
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

// Ensure gives each project the webhook that it should have. With all, it also checks the projects that were right
// lately. The error names the projects that have none.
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
	checkedBefore := w.checkedAt
	now := time.Now()
	w.checkedAt = map[int64]time.Time{}
	hook := harbor.Webhook{Name: harbor.WebhookName(w.Config.Site), Address: w.Config.Webhook.URL, Secret: w.Secret}
	errs := make([]error, len(projects))
	var g errgroup.Group
	g.SetLimit(maxConcurrentProjects)
	for i, project := range projects {
		if at := checkedBefore[project.ID]; !recheckAll && now.Sub(at) < webhookCheckTTL {
			w.checkedAt[project.ID] = at
			continue
		}
		w.checkedAt[project.ID] = now
		g.Go(func() error {
			errs[i] = w.ensureWebhook(ctx, client, project, hook)
			return nil
		})
	}
	_ = g.Wait() // the errors are in errs
	var failedProjects []string
	var firstErr error
	for i, project := range projects {
		if errs[i] != nil {
			delete(w.checkedAt, project.ID)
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

func (w *Webhooks) ensureWebhook(ctx context.Context, client *harbor.Client, p harbor.Project, hook harbor.Webhook) error {
	change, err := client.EnsureWebhook(ctx, p, hook, false)
	if errors.Is(err, registry.ErrShadow) {
		return errors.New("the agent creates none in shadow mode")
	}
	if err == nil && change != harbor.Unchanged {
		w.Logger.Info("gave a project the webhook that reports pushes", "repository", p.Name)
	}
	return err
}

// maxNamedProjects is how many projects a message names.
const maxNamedProjects = 10
