package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/boot"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/clusters"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/projects"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/remote"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/sharing"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// buildSite creates the parts that know this machine, its registry and its group.
func (a *Agent) buildSite() (err error) {
	a.balancer = newBalancerReadiness()
	a.refs, err = refs.Open(refs.Deps{
		Site:         a.Config.Site,
		Store:        a.Store.Store,
		Desired:      a.desired,
		Names:        a.Names.Rules,
		Queue:        a.queue,
		Report:       a.reportDue,
		Env:          a.env,
		Group:        a.Config.Group,
		Embedded:     a.Config.Registry.Type == "embedded",
		Headquarters: a.Config.Headquarters(),
	})
	if err != nil {
		return err
	}

	address, err := a.openRegistry()
	if err != nil {
		return err
	}
	a.buildEvents(address)
	a.buildProjects()
	a.buildGroupParts()
	a.loader = &boot.Loader{
		State:  a.boot,
		Env:    a.env,
		Node:   a.member,
		Events: a.Events,
		Logger: a.Logger,
	}
	return errors.Join(a.claimNames(), a.openNotifyAndSharing())
}

// openRegistry creates the client of the site's registry, and the registry itself if it is embedded. It returns
// the registry's address.
func (a *Agent) openRegistry() (address string, err error) {
	settings := a.Config.Registry
	clientCfg := setup.ConfiguredRegistry(settings)
	if a.Names.Rules != nil {
		clientCfg.Rename = a.Names.NameHere
	}
	// A new project gets the settings that it has at other sites, which only the sources can ask for.
	clientCfg.NewProject = func(ctx context.Context, repo string) (registry.ProjectSettings, error) {
		return a.neighbors.NewProject(ctx, repo)
	}
	clientCfg.MayWrite = a.mayWrite
	clientCfg.UserAgent = userAgent(a.Version)
	clientCfg.HeaderTimeout = cmp.Or(a.opts.RegistryTimeout, registryTimeout)
	clientCfg.Logger = a.Logger
	clientCfg.Env = a.env
	clientCfg.ObeyRateLimit = true

	switch settings.Type {
	case "none":
		return "", nil
	case "embedded":
		if a.Embedded, err = a.embedded.open(); err != nil {
			return "", err
		}
		a.registryCert = a.embedded.access.Cert
		_, address, _ = strings.Cut(cmp.Or(serving.ClientURL(a.Config), a.Embedded.URL()), "://")
		a.Registry, err = a.Embedded.Client(clientCfg)
	default:
		address = clientCfg.URL
		a.Registry, err = registry.New(clientCfg)
	}

	a.registry = &local.Registry{
		Client:       a.Registry,
		Headquarters: a.Config.Headquarters(),
		Store:        a.Store,
		Stored:       a.refs.Stored,
		Logger:       a.Logger,
		Tenant:       a.Names.Tenant,
		WantsPrivate: a.refs.HoldsPrivately,
		Platforms:    a.desired.Platforms,
		NeedsPrivate: a.refs.MustStayPrivate,
		// The registry notices a damaged blob, but the repair needs content from other sites.
		RepairImages: func(ctx context.Context, digest string) error { return a.auditor.RepairImages(ctx, digest) },
	}
	if a.Embedded != nil {
		a.registry.Embedded = a.Embedded
	}
	return address, errors.Join(err, a.registry.LoadSuspects())
}

// mayWrite is asked before each request that changes the registry.
func (a *Agent) mayWrite(repository string) (done func(), ok bool) {
	if a.member.Suspended() {
		return nil, false
	}
	return a.desired.MayWrite(repository)
}

func userAgent(version string) string { return "fanoutd/" + version }

// buildEvents creates the log of events, and the explainer that words its errors. The explainer belongs to the model,
// but needs the address of the registry, which an embedded one has only when it is open.
func (a *Agent) buildEvents(address string) {
	a.explainer = &causes.Explainer{
		Config:    a.Config,
		Names:     a.Names,
		Missing:   causes.NewMissing(),
		Address:   address,
		Roster:    a.Node.Roster,
		HeldBytes: func(project string) int64 { return a.registry.HeldBytes(a.Node.Catalog(), project) },
	}
	if file, ok := a.opts.Configuration.(fmt.Stringer); ok {
		a.explainer.ConfigFile = file.String()
	}
	a.Events = telemetry.NewEvents(a.env, a.Config.Site, a.explainer.Summarize)
}

func (a *Agent) refTracer() telemetry.Tracer {
	return telemetry.Tracer{Tracer: a.Tracer, Catalog: a.Node.Catalog, Explain: a.explainer.Explain}
}

// buildProjects creates the parts that watch Harbor's projects. They do nothing beside another registry.
func (a *Agent) buildProjects() {
	// The client of Harbor's API belongs to the part that installs the webhooks.
	harborClient := func() (*harbor.Client, error) { return a.webhooks.Harbor() }
	// The groups above are asked through the transfer service, which belongs to the sources.
	privateAbove := func(ctx context.Context, repo string) (bool, error) { return a.neighbors.PrivateAbove(ctx, repo) }

	a.projects = &projects.Watcher{
		Config:  a.Config,
		Node:    a.member,
		Checks:  a.Checks,
		Harbor:  harborClient,
		Recheck: wait.NewNotifier(),
		Report:  a.reportDue,
		Logger:  a.Logger,
	}
	a.harborGuard = &projects.Guard{
		Config:       a.Config,
		Node:         a.member,
		Checks:       a.Checks,
		Registry:     a.registry,
		Names:        a.Names,
		Harbor:       harborClient,
		PrivateAbove: privateAbove,
		Closed:       a.projects.Recheck,
		Report:       a.reportDue,
		Events:       a.Events,
		Logger:       a.Logger,
	}
}

// buildGroupParts creates the parts that deal with the other members, with clusters, and with the group's settings.
func (a *Agent) buildGroupParts() {
	a.remote = &remote.Registries{
		Config:  a.Config,
		Env:     a.env,
		Node:    a.member,
		Desired: a.desired,
		Router:  a.router,
	}
	a.clusters = &clusters.Reports{
		Config:           a.Config,
		Env:              a.env,
		Identity:         a.Identity,
		Node:             a.member,
		Router:           a.router,
		Store:            a.Store,
		Names:            a.Names,
		RegistryFailedAt: func() time.Time { return a.Checks.State().FailedAt },
	}
	a.budgetCommands = &budgets.Commands{
		Version: a.Version,
		Config:  a.Config,
		Node:    a.member,
		Events:  a.Events,
		Logger:  a.Logger,
	}

	authority := &issuer.Issuer{
		Config:   a.Config,
		Env:      a.env,
		Identity: a.Identity,
		Node:     a.member,
		Peers:    a.Peers,
		Calls:    a.Calls,
		Events:   a.Events,
		Logger:   a.Logger,
	}
	a.issuer = &issuer.Service{Issuer: authority}
}

// openNotifyAndSharing loads the notifications that wait, and the name of a shared storage.
func (a *Agent) openNotifyAndSharing() (err error) {
	a.notify, err = notify.New(a.Config, a.env, a.Store, a.Logger, a.Metrics)
	if err != nil {
		return err
	}

	a.sharing, err = sharing.Open(sharing.Deps{
		Config:   a.Config,
		Node:     a.member,
		Router:   a.router,
		Registry: a.registry,
		Checks:   a.Checks,
		Store:    a.Store,
		Desired:  a.desired,
		Logger:   a.Logger,
	})
	return err
}

// namesKey is the key in the store of registry.names as they were at the last start.
const namesKey = "names"

// claimNames finds out which repositories have names in the registry already, and reports if the rules have
// changed.
func (a *Agent) claimNames() error {
	if a.Registry == nil {
		return nil
	}
	previousRules, err := a.Store.Value(namesKey)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	repos, err := a.Store.Repositories()
	if err != nil {
		return err
	}
	if rules := string(a.Config.Registry.Names); string(previousRules) != rules {
		if len(repos) > 0 {
			a.Events.Normal("NamesChanged", "", "registry.names has changed: images are delivered under their new names; "+
				"what is under the old ones stays, and can be deleted in the registry")
			a.Logger.Info("registry.names has changed; images under old names stay in the registry")
		}
		if err := a.Store.PutValue(namesKey, []byte(rules)); err != nil {
			return err
		}
	}
	if a.Names.Rules == nil {
		return nil
	}
	for _, repo := range append([]string{registry.MarkerRepository, registry.ScratchRepository, registry.HeldRepository}, repos...) {
		if has, err := a.refs.HasTags(repo); err != nil {
			return err
		} else if has || desired.OwnRepository(repo) {
			a.Names.Claim(repo)
		}
	}
	return nil
}
