package keeper

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry"
)

const (
	// hookMemory is how long the webhook of a project is taken to be right, so that a large Harbor gets few requests.
	hookMemory = time.Hour
	// hooksAtOnce is how many projects are checked at the same time.
	hooksAtOnce = 8
)

// webhooks remembers which projects of a Harbor had the right webhook, and when. One check runs at a time.
type webhooks struct {
	mu      wait.Lock
	right   map[int64]time.Time
	problem string // the last one that was logged
}

// Harbor returns a client for the API of this site's Harbor; nil: the registry is another one.
func (k *Keeper) Harbor() (*harbor.Client, error) {
	r := k.Config.Registry
	if k.Registry == nil || r.Type != registry.TypeHarbor {
		return nil, nil
	}
	return harbor.New(harbor.Config{URL: r.URL, Username: r.Username, Transport: k.Registry.HarborAPI()})
}

// KeepWebhooks gives each project the webhook that reports pushes to this agent, also later ones.
func (k *Keeper) KeepWebhooks(ctx context.Context) {
	if k.Config.Webhook.URL == "" || k.Shadows("") {
		return
	}
	for {
		err := k.EnsureWebhooks(ctx, false)
		if ctx.Err() != nil {
			return
		}
		problem := ""
		if err != nil {
			problem = err.Error()
		}
		if problem != "" && problem != k.webhooks.problem {
			k.Logger.Warn("projects without a webhook: the sweep finds their pushes", "error", err)
		}
		k.webhooks.problem = problem
		if !work.Sleep(ctx, k.Config.Sweep.Interval) {
			return
		}
	}
}

// EnsureWebhooks gives each project the webhook that it should have. With all, it also checks the projects that were right
// lately. The error names the projects that have none.
func (k *Keeper) EnsureWebhooks(ctx context.Context, all bool) error {
	w := k.webhooks
	if err := w.mu.Lock(ctx); err != nil {
		return err
	}
	defer w.mu.Unlock()
	client, err := k.Harbor()
	if err != nil || client == nil {
		return err
	}
	projects, err := client.Projects(ctx)
	if err != nil {
		return err
	}
	before, now := w.right, time.Now()
	w.right = map[int64]time.Time{}
	hook := harbor.Webhook{Name: harbor.WebhookName(k.Config.Site), Address: k.Config.Webhook.URL, Secret: k.Publisher.WebhookSecret}
	errs := make([]error, len(projects))
	var g errgroup.Group
	g.SetLimit(hooksAtOnce)
	for i, p := range projects {
		if at := before[p.ID]; !all && now.Sub(at) < hookMemory {
			w.right[p.ID] = at
			continue
		}
		w.right[p.ID] = now
		g.Go(func() error {
			errs[i] = k.ensureWebhook(ctx, client, p, hook)
			return nil
		})
	}
	_ = g.Wait() // the errors are in errs
	var without []string
	var first error
	for i, p := range projects {
		if errs[i] != nil {
			delete(w.right, p.ID)
			without, first = append(without, p.Name), cmp.Or(first, errs[i])
		}
	}
	switch {
	case first == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	}
	return fmt.Errorf("%s: %w", NameSome(without), first)
}

func (k *Keeper) ensureWebhook(ctx context.Context, client *harbor.Client, p harbor.Project, hook harbor.Webhook) error {
	change, err := client.EnsureWebhook(ctx, p, hook, false)
	if errors.Is(err, registry.ErrShadow) {
		return errors.New("the agent creates none in shadow mode")
	}
	if err == nil && change != harbor.Unchanged {
		k.Logger.Info("gave a project the webhook that reports pushes", "repository", p.Name)
	}
	return err
}

// maxNamed is how many projects a message names.
const maxNamed = 10

// NameSome joins names, and counts those that are too many.
func NameSome(names []string) string {
	if more := len(names) - maxNamed; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), more)
	}
	return strings.Join(names, ", ")
}
