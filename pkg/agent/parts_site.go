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

// buildSite creates the parts that manage this machine, its registry and its group.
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

// openRegistry creates the client of the site's registry, and also the registry itself if it is embedded. It
// returns the registry's address, which is empty if the site has no registry.
func (a *Agent) openRegistry() (address string, err error) {
	clientCfg := a.registryClientConfig()

	var clientErr error
	switch a.Config.Registry.Type {
	case "none":
		// The site is a witness.
		return "", nil
	case "embedded":
		if a.Embedded, err = a.embedded.open(); err != nil {
			return "", err
		}
		a.registryCert = a.embedded.access.Cert
		url := cmp.Or(serving.ClientURL(a.Config), a.Embedded.URL())
		_, address, _ = strings.Cut(url, "://")
		a.Registry, clientErr = a.Embedded.Client(clientCfg)
	default:
		address = clientCfg.URL
		a.Registry, clientErr = registry.New(clientCfg)
	}

	a.buildLocalRegistry()
	return address, errors.Join(clientErr, a.registry.LoadSuspects())
}

// registryClientConfig returns the configuration of the client through which the agent uses its registry.
func (a *Agent) registryClientConfig() registry.Config {
	cfg := setup.ConfiguredRegistry(a.Config.Registry)
	if a.Names.Rules != nil {
		cfg.Rename = a.Names.NameHere
	}
	// A new project gets the settings that it has at other sites. Only a.neighbors, which is created later,
	// can ask for them.
	cfg.NewProject = func(ctx context.Context, repo string) (registry.ProjectSettings, error) {
		return a.neighbors.NewProject(ctx, repo)
	}
	cfg.MayWrite = a.mayWrite
	cfg.UserAgent = userAgent(a.Version)
	cfg.HeaderTimeout = cmp.Or(a.opts.RegistryTimeout, registryTimeout)
	cfg.Logger = a.Logger
	cfg.Env = a.env
	cfg.ObeyRateLimit = true
	return cfg
}

// buildLocalRegistry creates a.registry, which wraps the plain client a.Registry with the state that this site
// keeps about its registry.
func (a *Agent) buildLocalRegistry() {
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
		// a.registry detects a damaged blob. The auditor, which is created later, repairs it with content from
		// other sites.
		RepairImages: func(ctx context.Context, digest string) error { return a.auditor.RepairImages(ctx, digest) },
	}
	if a.Embedded != nil {
		a.registry.Embedded = a.Embedded
	}
}

// mayWrite reports whether the agent may change a repository now. All changes are forbidden while headquarters
// is suspended, for example during a restore. The registry client calls mayWrite before each request that
// changes the registry. If ok is true, the client must call done after the request.
func (a *Agent) mayWrite(repository string) (done func(), ok bool) {
	if a.member.Suspended() {
		return nil, false
	}
	return a.desired.MayWrite(repository)
}

// userAgent returns the User-Agent header of the agent's requests to its registry.
func userAgent(version string) string { return "fanoutd/" + version }

// buildEvents creates the event log, and the explainer that turns errors into texts for people. The explainer
// can't be created earlier, because it needs the registry's address, and an embedded registry has an address
// only after it is opened.
func (a *Agent) buildEvents(address string) {
	a.explainer = &causes.Explainer{
		Config:    a.Config,
		Names:     a.Names,
		Missing:   causes.NewMissing(),
		Address:   address,
		Roster:    a.Node.Roster,
		HeldBytes: func(project string) int64 { return a.registry.HeldBytes(a.Node.Catalog(), project) },
	}
	// A configuration that comes from a file prints as the path of that file.
	if file, ok := a.opts.Configuration.(fmt.Stringer); ok {
		a.explainer.ConfigFile = file.String()
	}
	a.Events = telemetry.NewEvents(a.env, a.Config.Site, a.explainer.Summarize)
}

// refTracer returns the tracer with which the parts record the publishing and the delivery of refs.
func (a *Agent) refTracer() telemetry.Tracer {
	return telemetry.Tracer{Tracer: a.Tracer, Catalog: a.Node.Catalog, Explain: a.explainer.Explain}
}

// buildProjects creates the parts that watch Harbor's projects. They do nothing if the registry is not a
// Harbor.
func (a *Agent) buildProjects() {
	// The client of Harbor's API belongs to a.webhooks, which is created later.
	harborClient := func() (*harbor.Client, error) { return a.webhooks.Harbor() }
	// The groups above are asked through the transfer service. Its client belongs to a.neighbors, which is
	// created later.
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
		MadePrivate:  a.projects.Recheck,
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

// openNotifyAndSharing creates the sender of notifications and the detector of a storage that several members
// share. Both load their state from the store: the unsent notifications, and the name of the shared storage.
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

// namesKey is the key under which the store keeps the value that registry.names had at the last start.
const namesKey = "names"

// claimNames prepares the rules of registry.names, which give repositories other names in this site's
// registry. It records an event if the rules have changed since the last start, and then lets the existing
// repositories claim their names.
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
			a.Events.Normal("NamesChanged", "", /* ref */
				"registry.names has changed: images are delivered under their new names; "+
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
	return a.makeFirstClaims(repos)
}

// makeFirstClaims claims the names of the agent's own repositories, and of those in repos that already have tags.
// The rules may map two repositories to the same name, and the first repository to claim that name owns it.
func (a *Agent) makeFirstClaims(repos []string) error {
	ownRepos := []string{registry.MarkerRepository, registry.ScratchRepository, registry.HeldRepository}
	for _, repo := range append(ownRepos, repos...) {
		hasTags, err := a.refs.HasTags(repo)
		if err != nil {
			return err
		}
		if hasTags || desired.IsOwnRepository(repo) {
			a.Names.Claim(repo)
		}
	}
	return nil
}
