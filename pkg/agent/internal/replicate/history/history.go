// Package history knows the past of the registry. From that follows what a difference between the registry
// and the catalog means: a push, a deletion, an image from before the agent, or a registry that was wiped or
// restored.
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

// NotificationDelay is how long the notification of a push may come after the registry shows it.
const NotificationDelay = 2 * time.Second

// maxDeletions bounds the deletions that are remembered.
const maxDeletions = 10_000

// Deps is what a History needs.
type Deps struct {
	Config   *config.Config
	Env      *env.Env
	Registry *local.Registry // nil at a witness
	Store    naming.Store
	Desired  *desired.View
	Refs     *refs.Table
	// Watch reports changes of the catalog.
	Watch func() (changed <-chan struct{}, stop func())
	// Suspended is member.Member.Suspended; nil: never.
	Suspended func() bool
	// NoteMissing is told of a push that failed, since a person may have to create its repository.
	NoteMissing func(repo string, err error)
	OnLost      func()        // called when the registry was wiped or restored
	Report      wait.Notifier // set when the site has something new to report
	Events      *telemetry.Events
	Logger      *slog.Logger
}

// History owns the marker of the registry, when the registry was last lost, and which repositories it had before
// the agent. A registry is lost if it was wiped, or restored from a backup.
type History struct {
	Deps
	Existing Existing
	Stale    wait.Notifier // the registry's content may have changed without notifications, so it must be swept

	deletions lru.Cache[string, refs.Push] // the last reported deletion of a tag, or of "repository@digest"
	marker    Marker
	baseline  Baseline
}

// Open returns the history of a site's registry, with what an earlier process stored.
func Open(deps Deps) (*History, error) {
	h := &History{Deps: deps, Stale: wait.NewNotifier()}
	h.deletions = lru.New[string, refs.Push](maxDeletions)
	if err := h.Store.ReadValue(LossKey, &h.marker.lastLoss); err != nil {
		return nil, err
	}
	return h, h.loadBaseline()
}
