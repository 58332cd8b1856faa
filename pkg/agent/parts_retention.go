package agent

import (
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/expiry"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/leftovers"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/purge"
)

// buildRetention creates the parts that remove images which are no longer wanted.
func (a *Agent) buildRetention() error {
	a.purger = &purge.Purger{
		Config:    a.Config,
		Env:       a.env,
		Node:      a.Node,
		Registry:  a.registry,
		Store:     a.Store,
		Refs:      a.refs,
		Queue:     a.queue,
		Underway:  a.deliverer.Underway.AddDigests,
		Explainer: a.explainer,
		Changed:   a.reportDue,
		Events:    a.Events,
		Logger:    a.Logger,

		IsStorageShared: a.desired.IsStorageShared,
	}

	a.leftovers = &leftovers.Tracker{
		Config:       a.Config,
		Desired:      a.desired,
		Refs:         a.refs,
		Registry:     a.registry,
		Repositories: a.Store.Store.Repositories,
		Watch:        a.Node.Watch,
		Removed:      wait.NewNotifier(),
		Changed:      a.reportDue,
		Events:       a.Events,
		Logger:       a.Logger,
	}

	a.expiry = &expiry.Collector{
		Config:         a.Config,
		Node:           a.member,
		Refs:           a.refs,
		Registry:       a.registry,
		Store:          a.Store,
		Names:          a.Names,
		Comparing:      a.sweeper.Comparing,
		Router:         a.router,
		Events:         a.Events,
		Logger:         a.Logger,
		Desired:        a.desired,
		Queue:          a.queue,
		ForgetClusters: a.clusters.ForgetSilent,
		OnDemand:       a.onDemand.Noted,
	}
	return nil
}
