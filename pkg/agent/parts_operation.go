package agent

import (
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/seed"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
)

// buildOperation creates the parts that carry out a person's command across sites: pins and seed disks.
//
// The promotion planner also belongs to this layer. But it calls the handlers of an admin server, so each
// admin server creates its own planner in newAdminServer.
func (a *Agent) buildOperation() error {
	a.pins = &pins.Pinner{
		Config:      a.Config,
		Env:         a.env,
		Node:        a.member,
		Registry:    a.registry,
		Store:       a.Store,
		Desired:     a.desired,
		Content:     a.content,
		Sites:       a.sites,
		Publisher:   a.publisher,
		Router:      a.router,
		Pushed:      wait.NewNotifier(),
		CatalogName: a.Names.CatalogName,
		Explainer:   a.explainer,
		Events:      a.Events,
		Logger:      a.Logger,
	}

	a.seed = &seed.Service{
		Overview: a.overview,
		Content:  &source.Server{Sites: a.sites, Desired: a.desired},
		Space:    a.space,
		Events:   a.Events,
	}
	return nil
}
