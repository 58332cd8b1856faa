package agent

import (
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
)

// build creates the parts of the agent, from the lowest layer to the highest. It starts nothing.
//
// A part gets what it needs when it is created, so it can only be given parts that exist already. A method value such
// as a.history.CheckMarker binds its receiver at once, even if that is still nil. There are two exceptions. A callback
// to a later part is a closure, which looks the part up when it is called and has a comment with its reason. A field
// that holds a later part is set in connectCycles.
func (a *Agent) build() error {
	steps := []func() error{
		a.openNode,
		a.buildModel,
		a.buildRPC,
		a.buildSite,
		a.buildReplicate,
		a.buildRetention,
		a.buildRollout,
		a.buildObserve,
		a.buildOperation,
		a.buildAPI,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	a.connectCycles()

	// The deprecated fields of Agent refer to the parts.
	a.setReleasedFields()
	a.Queue = &releasedQueue{a.queue, func() int { return a.queue.Waiting(queue.OlderTags) }}
	return nil
}

// connectCycles sets the fields through which a part uses another one that is created after it.
func (a *Agent) connectCycles() {
	// The store asks the disk for room, so the disk exists before all parts. But it needs them to measure and free space.
	a.space.Spool = a.Store.Spool()
	a.space.Holds = a.holds
	a.space.EndPulls = a.onDemand.GiveWay
	a.space.Resumable = a.isResumable
	a.space.LogError = a.Node.DiskTrouble
	if a.Embedded != nil { // a nil pointer in the interface would count as a registry
		a.space.Registry = a.Embedded
	}

	// Pulls on demand fetch through the sources, and the sources must know what is pulled on demand.
	a.sites.OnDemand = a.onDemand

	// A join changes groups through the admin service, which uses the issuer in turn.
	a.issuer.Groups = a.admin
}

// buildModel creates what all parts talk about: the member, the desired state, and the names of repositories.
func (a *Agent) buildModel() (err error) {
	a.member = member.New(a.Node, a.Config)
	a.member.Boot = a.boot

	a.faults = &faults.Known{Config: a.Config, Catalog: a.Node.Catalog}
	a.faults.SetConfig(setup.Faults(a.Config))

	a.desired, err = desired.New(a.Config, a.Node.Catalog)
	if err != nil {
		return err
	}
	a.desired.Env = a.env
	a.desired.Few = env.Bound(a.env, a.desired.Few)
	a.queue.Backlog = env.Bound(a.env, a.queue.Backlog)
	a.promotions = new(desired.Promotions)

	rules := naming.RenameRules(a.Config.Registry.Names.List())
	a.Store.Name = rules.Name // before any part gets its copy of a.Store
	a.Names = &naming.Names{
		Rules: rules,
		// Only the table of refs knows which repositories are in use.
		InUse: func(repo string) (bool, error) { return a.refs.IsRepositoryInUse(repo) },
	}
	return nil
}

// buildRPC creates the router for calls to other agents. The connections are older, since the node dials through them.
func (a *Agent) buildRPC() error {
	a.router = &route.Router{Config: a.Config, Node: a.member, Peers: a.Peers}
	return nil
}
