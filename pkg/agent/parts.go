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
// A part receives its dependencies when it is created, so it can only receive parts that already exist. Note
// that a method value such as a.history.CheckMarker binds its receiver immediately, even if the receiver is
// still nil.
//
// A part can use a later part in two ways:
//   - Through a closure, which looks up the later part when it is called. A comment gives the reason for each.
//   - Through a field that connectCycles sets at the end.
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
	a.setDeprecatedFields()
	a.Queue = &releasedQueue{
		Queue:  a.queue,
		InLine: func() int { return a.queue.Waiting(queue.OlderTags) },
	}
	return nil
}

// connectCycles sets the fields through which a part uses another part that is created after it.
func (a *Agent) connectCycles() {
	// The store asks a.space for free disk space, so a.space is created before all other parts. But a.space
	// needs some of those parts to measure and to free space.
	a.space.Spool = a.Store.Spool()
	a.space.Holds = a.holds
	a.space.EndPulls = a.onDemand.GiveWay
	a.space.Resumable = a.isResumable
	a.space.Lacks = a.lacksBlob
	a.space.LogError = a.Node.DiskTrouble
	// The field is an interface, so it is set only if there is a registry. A nil pointer in it would not equal
	// nil.
	if a.Embedded != nil {
		a.space.Registry = a.Embedded
	}

	// Pulls on demand fetch their content through a.sites, which in turn must look up what is being pulled on
	// demand.
	a.sites.OnDemand = a.onDemand

	// When a site joins, the issuer changes groups through the admin service, which in turn uses the issuer.
	a.issuer.Groups = a.admin
}

// buildModel creates the model that all parts share: this member of the group, the desired state, and the
// names of repositories.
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
	// env.Bound lets tests shrink these limits. In production, it changes nothing.
	a.desired.BatchSize = env.Bound(a.env, a.desired.BatchSize)
	a.queue.Backlog = env.Bound(a.env, a.queue.Backlog)
	a.promotions = new(desired.Promotions)

	rules := naming.RenameRules(a.Config.Registry.Names.List())
	// a.Store is copied by value, so this must happen before any part gets its copy.
	a.Store.Name = rules.Name
	a.Names = &naming.Names{
		Rules: rules,
		// Only the table of refs, which is created later, can report which repositories are in use.
		InUse: func(repo string) (bool, error) { return a.refs.IsRepositoryInUse(repo) },
	}
	return nil
}

// buildRPC creates the router for calls to other agents. The connections in a.Peers exist already, because the
// node needs them to dial.
func (a *Agent) buildRPC() error {
	a.router = &route.Router{Config: a.Config, Node: a.member, Peers: a.Peers}
	return nil
}
