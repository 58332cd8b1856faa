package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"

	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/deliver"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/holds"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// openState opens the node, and what this site knows of the catalog and of its refs.
func (a *Agent) openState() (err error) {
	cfg := a.Config
	if a.Calls, err = calls.Open(a.env, filepath.Join(cfg.DataDir, "calls"), a.Logger); err != nil {
		return err
	}
	if a.RegistryOpenSince, err = setup.RegistryOpenSince(cfg, a.Store); err != nil {
		return err
	}
	if err := a.boot.Open(a.Store, a.env.Now()); err != nil {
		return err
	}
	if err := a.openPeers(); err != nil {
		return err
	}
	if a.Node, err = tree.New(a.treeConfig()); err != nil {
		return err
	}
	a.member = member.New(a.Node, cfg)
	a.member.Boot = a.boot
	a.router = &route.Router{Config: cfg, Node: a.member, Peers: a.Peers}
	a.faults = &faults.Known{Config: cfg, Catalog: a.Node.Catalog}
	a.faults.SetConfig(setup.Faults(cfg))
	if a.desired, err = desired.New(cfg, a.Node.Catalog); err != nil {
		return err
	}
	a.desired.Env = a.env
	a.desired.Few, a.queue.Backlog = env.Bound(a.env, a.desired.Few), env.Bound(a.env, a.queue.Backlog)
	rules := naming.RenameRules(cfg.Registry.Names.List())
	a.Store.Name = rules.Name
	a.refs, err = refs.Open(refs.Deps{
		Site: cfg.Site, Store: a.Store.Store, Desired: a.desired, Names: rules, Queue: a.queue, Report: a.report,
		Env: a.env, Group: cfg.Group, Embedded: cfg.Registry.Type == "embedded", Headquarters: cfg.Headquarters(),
	})
	a.Names = &naming.Names{Rules: rules, InUse: a.refs.InUse}
	return err
}

func (a *Agent) treeConfig() tree.Config {
	c := a.Config
	tc := setup.ConfiguredTree(c)
	tc.Incarnation, tc.Version, tc.Trust = a.Store.Incarnation(), a.Version, a.trust
	tc.Trust.Replaced = func(s *trust.Signer, d *trust.Document) { setup.LogSigningKeys(a.Calls, c, s, d) }
	tc.RegistryURLs = serving.URLs(c)
	tc.Dial, tc.DialTunnel = a.Peers.Conn, a.Peers.Tunnel
	tc.AuthorizePeer = func(ctx context.Context, group, site string) error {
		return source.AuthorizePeer(ctx, a.Identity != nil, group, site)
	}
	tc.Manifests = source.Manifests{Store: a.Store.Store}
	tc.Referrers = func(ctx context.Context, ref catalog.Ref, digest string) ([]*catalogv1.Descriptor, error) {
		return a.publisher.FormerReferrers(ctx, ref, digest)
	}
	tc.Unlisted = func(snap *catalog.Snapshot, limit int) ([]catalog.Ref, error) { return a.refs.Unlisted(snap, limit) }
	tc.HoldsSubscription = func(snap *catalog.Snapshot) bool { return a.desired.HoldsSubscription(snap) }
	tc.AwaitsRestore = a.boot.AwaitsRestore
	tc.OnParent = a.parentChanged
	tc.ServeTunnel, tc.TunnelOptions = a.serveTunnel, a.tunnelOptions()
	tc.Timeouts, tc.Logger, tc.Registerer, tc.Env = a.opts.Timeouts, a.Logger, a.Metrics, a.env
	if a.Identity != nil {
		isMember := func(id identity.ID) error {
			if id.Group != c.Group || id.Site == "" {
				return fmt.Errorf("%s is not a member of group %s", id, c.Group)
			}
			return nil
		}
		tc.RaftServerTLS, tc.RaftClientTLS = a.Identity.ServerTLS(), a.Identity.ClientTLS(isMember)
		tc.WatchConn = func(c *tls.Conn) net.Conn { return a.Identity.Watch(c, c.NetConn(), c.ConnectionState(), isMember) }
	}
	return tc
}

// openRegistry creates the client of the site's registry, and the registry itself if it is embedded. It returns
// the registry's address.
func (a *Agent) openRegistry(neighbors *source.Neighbors, underway *deliver.Underway) (address string, err error) {
	r := a.Config.Registry
	rc := setup.ConfiguredRegistry(r)
	if a.Names.Rules != nil {
		rc.Rename = a.Names.NameHere
	}
	rc.NewProject, rc.MayWrite = neighbors.NewProject, a.mayWrite
	rc.UserAgent, rc.HeaderTimeout = userAgent(a.Version), cmp.Or(a.opts.RegistryTimeout, registryTimeout)
	rc.Logger, rc.Env, rc.ObeyRateLimit = a.Logger, a.env, true
	switch r.Type {
	case "none":
		return "", nil
	case "embedded":
		if err := a.openEmbedded(underway); err != nil {
			return "", err
		}
		_, address, _ = strings.Cut(cmp.Or(serving.ClientURL(a.Config), a.Embedded.URL()), "://")
		a.Registry, err = a.Embedded.Client(rc)
	default:
		address = rc.URL
		a.Registry, err = registry.New(rc)
	}
	a.registry = &local.Registry{
		Client: a.Registry, Headquarters: a.Config.Headquarters(), Store: a.Store, Stored: a.refs.Stored, Logger: a.Logger,
		Tenant: a.Names.Tenant, WantsPrivate: a.refs.HoldsPrivately, Platforms: a.desired.Platforms,
		NeedsPrivate: a.refs.MustStayPrivate,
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

func (a *Agent) openEmbedded(underway *deliver.Underway) (err error) {
	if a.Embedded, err = a.embedded.open(); err != nil {
		return err
	}
	a.registryCert, a.countCollection = a.embedded.access.Cert, holds.CollectionReporter(a.Metrics)
	a.collection = &holds.Collection{
		Desired: a.desired, Refs: a.refs, Names: a.Names, Store: a.Store.Store, Checks: a.Checks, Underway: underway.AddDigests,
		Holds: func(private bool) (map[string]local.HoldState, error) { return a.registry.Holds(private) },
	}
	return nil
}

func userAgent(version string) string { return "fanoutd/" + version }

// namesKey is the key in the store of registry.names as they were at the last start.
const namesKey = "names"

// claimNames finds out which repositories have names in the registry already, and reports if the rules have
// changed.
func (a *Agent) claimNames() error {
	if a.Registry == nil {
		return nil
	}
	before, err := a.Store.Value(namesKey)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return err
	}
	repos, err := a.Store.Repositories()
	if err != nil {
		return err
	}
	if rules := string(a.Config.Registry.Names); string(before) != rules {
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
		if has, err := a.refs.Shows(repo); err != nil {
			return err
		} else if has || desired.OwnRepository(repo) {
			a.Names.Claim(repo)
		}
	}
	return nil
}
