// Package history tracks the past of a site's registry. That past decides what a difference between the
// registry and the catalog means: a push, a deletion, an image from before the agent was installed, or a
// registry that was wiped or restored from a backup.
//
// The package uses these terms:
//
//   - A registry is lost if it was wiped or restored from a backup (loss.go).
//   - The marker is a small image with a counter, by which the agent notices a loss (marker.go).
//   - An old tag was in a registry of headquarters before the agent was installed, so it is not a push (old_tags.go).
//   - The baseline is the list of the old tags (baseline.go).
package history

import (
	"log/slog"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
)

// NotificationDelay is how long the notification of a push may take after the registry serves the pushed
// image.
const NotificationDelay = 2 * time.Second

// maxDeletions is the number of notified deletions that a History remembers.
const maxDeletions = 10_000

// Deps contains the dependencies of a History.
type Deps struct {
	Config *config.Config
	Env    *env.Env
	// Registry is nil at a witness, which has no registry.
	Registry *local.Registry
	Store    naming.Store
	Desired  *desired.View
	Refs     *refs.Table

	// Watch subscribes to changes of the catalog, until stop is called.
	Watch func() (changed <-chan struct{}, stop func())
	// Suspended reports whether this headquarters must change nothing but its own catalog, for example during
	// a restore: see member.Member.Suspended. If it is nil, the site is never suspended.
	Suspended func() bool
	// NoteMissing is called when the put of the marker has failed, since a person may have to create its
	// repository.
	NoteMissing func(repo string, err error)
	// OnLost is called when the registry was found wiped or restored.
	OnLost func()

	// Report is set when the site has something new to report.
	Report wait.Notifier
	Events *telemetry.Events
	Logger *slog.Logger
}

// History owns the marker of the registry, the time of its last loss (a wipe or a restore from a backup), and
// the baseline of the tags that it had before the agent.
type History struct {
	Deps
	Existing Existing
	// Stale is set when the registry must be swept, because its content may have changed without
	// notifications.
	Stale wait.Notifier

	// deletions has the last notified deletion for each "repository:tag" and "repository@digest".
	deletions lru.Cache[string, refs.Push]
	marker    Marker
	baseline  Baseline
}

// Open returns the history of a site's registry, and loads the state that an earlier process has stored.
func Open(deps Deps) (*History, error) {
	h := &History{Deps: deps, Stale: wait.NewNotifier()}
	h.deletions = lru.New[string, refs.Push](maxDeletions)
	if err := h.Store.ReadValue(LossKey, &h.marker.lastLoss); err != nil {
		return nil, err
	}
	return h, h.loadBaseline()
}
