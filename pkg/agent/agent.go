package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/bounded"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/textfile"
	"github.com/fanout-io/fanout/pkg/agent/internal/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/deliver"
	"github.com/fanout-io/fanout/pkg/agent/internal/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/keeper"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/readers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
	webpage "github.com/fanout-io/fanout/pkg/web"
)

const (
	// reportEvery is the shortest time between two health reports.
	reportEvery = 200 * time.Millisecond
	// registryTimeout is how long the registry may take to begin an answer, before it counts as hanging.
	registryTimeout = 30 * time.Second
)

// Options are settings that are not in the configuration file.
type Options struct {
	// Version of the software.
	Version string
	// Logger; nil discards.
	Logger *slog.Logger
	// Timeouts of the group; the zero value stands for the defaults.
	Timeouts tree.Timeouts
	// RegistryTimeout is how long the registry may take to begin an answer; 0: 30s.
	RegistryTimeout time.Duration
	// Configuration, if set, reads the configuration again, so that doctor can report that a restart is needed.
	Configuration interface {
		Load() (*config.Config, error)
	}
	// Tracer records what is published and delivered; it may be nil. The caller closes it after Run.
	Tracer *tracing.Tracer
	// Env replaces the network, the disks and the randomness of the machine in tests; nil: the real ones.
	Env *env.Env
}

// Agent runs one site. Make it with New, then call Run once.
type Agent struct {
	*local.Site
	opts Options

	history   *history.History
	source    *source.Finder
	deliverer *deliver.Deliverer
	publisher *publish.Publisher
	auditor   *audit.Auditor
	keeper    *keeper.Keeper
	rollouts  *rollout.Runner
	overview  *overview.Overview
	issuer    *issuer.Issuer
	doctor    *diagnose.Doctor
	admin     *admin.Parts

	transfer         *transfer.Server
	download, upload *rate.Limiter
	page             *webpage.Server
	readers          *readers.Readers // nil: everybody reads the page

	disks    local.Disks                     // free space as it is reported
	httpCert atomic.Pointer[tls.Certificate] // nil: http.listen has no TLS
	trust    tree.Trust                      // the keys for signed records
	// registryCert returns the certificate of registry.tls; nil: none is configured.
	registryCert func() *tls.Certificate
	started      atomic.Bool   // see Agent.starting
	reported     atomic.Bool   // see Agent.hasReported
	serving      chan struct{} // see Agent.Serving
	reloaded     work.Nudge    // wakes watchFaults

	initialAccess *catalogv1.Access // see applyInitialAccess
}

// join connects the parts of an agent. Each one uses the site, and parts before it.
func join(site *local.Site, opts Options) *Agent {
	a := &Agent{Site: site, opts: opts, serving: make(chan struct{}), reloaded: work.NewNudge()}
	site.Env = opts.Env.OrReal()
	if file, ok := opts.Configuration.(fmt.Stringer); ok {
		site.ConfigFile = file.String()
	}
	a.history = history.New(site)
	a.overview = overview.New(site, a.history)
	a.source = source.New(site)
	a.deliverer = deliver.New(site, a.history, a.source)
	a.deliverer.AskProgress = a.overview.ProgressOf
	a.publisher = publish.New(site, a.history, a.source, a.deliverer)
	a.auditor = &audit.Auditor{Site: site, Source: a.source, Deliverer: a.deliverer, Publisher: a.publisher}
	a.keeper = keeper.New(keeper.Keeper{Site: site, History: a.history, Source: a.source, Deliverer: a.deliverer,
		Publisher: a.publisher, Auditor: a.auditor})
	a.issuer = &issuer.Issuer{Site: site}
	a.doctor = &diagnose.Doctor{Site: site, File: opts.Configuration, Overview: a.overview, History: a.history,
		Source: a.source, Publisher: a.publisher, Keeper: a.keeper, Issuer: a.issuer}
	a.admin = &admin.Parts{Issuer: a.issuer,
		Site: site, History: a.history, Source: a.source, Deliverer: a.deliverer, Publisher: a.publisher,
		Auditor: a.auditor, Keeper: a.keeper, Overview: a.overview, Doctor: a.doctor,
	}
	itself := &admin.Server{Parts: a.admin, Local: true}
	a.issuer.Admit, a.issuer.Members = itself.AddMember, itself.Members
	return a
}

// New opens the data directory and creates the parts, but starts nothing. Run must follow, or Close if Run is not
// called.
func New(cfg *config.Config, opts Options) (*Agent, error) {
	logger := opts.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	logger = logger.With("site", cfg.Site, "group", cfg.Group)
	a := join(local.New(cfg, opts.Version, logger, opts.Tracer), opts)
	if err := local.Check(cfg); err != nil { // first, so that a start refuses nothing that --check accepts
		return nil, err
	}
	a.NoteFaults(cfg)
	var err error
	if a.Identity, err = local.LoadIdentity(cfg, a.Logger); err != nil {
		return nil, err
	}
	cert, err := local.LoadHTTPCert(cfg)
	if err != nil {
		return nil, err
	}
	a.httpCert.Store(cert)
	if a.Login, err = local.LoadLogin(a.Env, cfg); err != nil {
		return nil, err
	}
	if a.trust, err = local.LoadTrust(cfg, a.Logger); err != nil {
		return nil, err
	}
	if cfg.Webhook.SecretFile != "" {
		secret, err := bounded.ReadFile(cfg.Webhook.SecretFile)
		if err != nil {
			return nil, fmt.Errorf("reading webhook.secretFile: %w", err)
		}
		a.publisher.WebhookSecret = textfile.Value(secret)
	}
	if a.initialAccess, err = local.LoadInitialAccess(cfg); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.DataDir, 0o750); err != nil {
		return nil, fmt.Errorf("making dataDir: %w", err)
	}
	if a.Wants, err = registry.ParsePlatforms(cfg.Subscribe.Platforms); err != nil {
		return nil, fmt.Errorf("subscribe.platforms: %w", err)
	}
	a.Store.Name = a.Names.Rules.Name
	if a.Store.Store, err = store.Open(store.Config{Dir: filepath.Join(cfg.DataDir, "store"),
		SpoolBytes: int64(cfg.Limits.Spool), Logger: a.Logger, NoSync: a.Env.NoSync}); err != nil {
		return nil, err
	}
	if a.Calls, err = calls.Open(a.Env, filepath.Join(cfg.DataDir, "calls"), a.Logger); err != nil {
		return nil, errors.Join(err, a.Close())
	}
	if err := errors.Join(a.history.LoadMarker(), a.publisher.LoadWebhooks(), a.history.LoadBaseline(),
		a.assemble(), a.LoadNames(), a.LoadRegistryOpen(), a.keeper.LoadRepairs(), a.openRollouts(), a.registerMeasures()); err != nil {
		return nil, errors.Join(err, a.Close())
	}
	page := webpage.Config{Fabric: admin.Page{Server: &admin.Server{Parts: a.admin, Local: true}}, Logger: a.Logger,
		Registerer: a.Metrics}
	if a.Login != nil {
		a.readers = readers.New(a.Login, page.Fabric.(admin.Page), a.guard(guard.Login), cfg)
		page.Readers = a.readers
	}
	if a.page, err = webpage.New(page); err != nil {
		return nil, errors.Join(err, a.Close())
	}
	return a, nil
}

// Close releases what New opened. Run calls it.
func (a *Agent) Close() error {
	a.Queue.Stop()
	a.publisher.Announced.Due.Stop()
	if a.Peers != nil {
		a.Peers.Close()
	}
	if a.Registry != nil {
		a.Registry.CloseIdleConnections()
	}
	if a.Login != nil {
		a.Login.Close()
	}
	var err error
	if a.Embedded != nil {
		err = a.Embedded.Close()
	}
	if a.Calls != nil {
		err = errors.Join(err, a.Calls.Close())
	}
	return errors.Join(err, a.Store.Close())
}

func (a *Agent) assemble() error {
	if err := a.openRegistry(); err != nil {
		return err
	}
	a.Peers = peers.NewPeers(a.Env, a.Identity, a.Config.Group)
	a.Peers.Counted = a.countedTo
	a.download, a.upload = rate.NewLimiter(rate.Inf, 0), rate.NewLimiter(rate.Inf, 0)
	a.setLimits(a.Config.Limits)
	var err error
	a.source.Fetcher, err = transfer.NewFetcher(transfer.FetcherConfig{
		Spool:      a.Store.Spool(),
		Self:       a.source.Caller(),
		Sources:    a.source.Sources,
		Resort:     a.source.FindBelow,
		Dial:       a.source.DialTransfer,
		Download:   a.download,
		Logger:     a.Logger,
		Registerer: a.Metrics,
	})
	if err != nil {
		return err
	}
	server := transfer.ServerConfig{
		Spool: a.Store.Spool(), Self: a.source.Caller(), Flights: a.source.Fetcher.Lookup,
		Manifests: a.source.ServeManifest, Authorize: a.source.Authorize, ReadThrough: a.source.ReadThrough,
		PassOn: a.deliverer.PassOn, Near: a.source.FindNearby, ConfirmMissing: a.source.ConfirmMissing, Project: a.source.DescribeProject,
		Upload: a.upload, Logger: a.Logger, Registerer: a.Metrics,
	}
	if a.Registry != nil {
		server.Local = source.LocalContent{Finder: a.source}
	}
	if a.transfer, err = transfer.NewServer(server); err != nil {
		return err
	}
	a.Node, err = tree.New(a.treeConfig())
	return err
}

func (a *Agent) openRollouts() (err error) {
	c := rollout.Config{
		Group: a.Config.Group, Headquarters: a.Config.Headquarters(),
		Rollouts: a.Config.Rollouts, Notify: a.Config.Notify,
		Node: a.Node, Propose: a.Change, OtherHistory: a.OtherHistory, Manifest: a.Store.Manifest,
		Promotions: &a.Promotions, AskReceipts: a.overview.AskReceipts,
		Values: a.Site, Events: a.Events, Logger: a.Logger, Metrics: a.Metrics, Tracer: a.Tracer, Env: a.Env,
	}
	if a.Config.Trust.Records == "signed" && a.Identity != nil {
		c.VerifySigned = a.Identity.VerifySigned
	}
	a.rollouts, err = rollout.New(c)
	return err
}

func (a *Agent) treeConfig() tree.Config {
	c := a.Config
	tc := local.ConfiguredTree(c)
	tc.Incarnation, tc.Version, tc.Trust = a.Store.Incarnation(), a.Version, a.trust
	tc.Trust.Replaced = a.LogSigningKeys
	tc.Dial, tc.DialTunnel, tc.AuthorizePeer = a.Peers.Conn, a.Peers.Tunnel, a.source.AuthorizePeer
	tc.Manifests = source.Manifests{Finder: a.source}
	tc.OnParent = a.parentChanged
	tc.ServeTunnel, tc.TunnelOptions = a.serveTunnel, a.tunnelOptions()
	tc.Timeouts, tc.Logger, tc.Registerer, tc.Env = a.opts.Timeouts, a.Logger, a.Metrics, a.Env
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

// openRegistry creates the client of the site's registry, and the registry itself if it is embedded.
func (a *Agent) openRegistry() error {
	r := a.Config.Registry
	rc := local.ConfiguredRegistry(r)
	if a.Names.Rules != nil {
		rc.Rename = a.NameHere
	}
	rc.NewProject = a.source.NewProject
	rc.MayWrite, rc.Env = a.MayWrite, a.Env
	rc.UserAgent, rc.HeaderTimeout, rc.Logger = userAgent(a.Version), cmp.Or(a.opts.RegistryTimeout,
		registryTimeout), a.Logger
	switch r.Type {
	case "none":
		return nil
	case "embedded":
		access, err := local.LoadRegistryAccess(a.Config, a.Identity,
			func() *catalogv1.Access { return a.Node.Catalog().Access() }, a.Logger)
		if err != nil {
			return err
		}
		a.registryCert = access.Cert
		a.RefusePushesUntilReplayed(access.Auth)
		a.Embedded, err = registry.NewEmbedded(registry.EmbeddedConfig{
			TLS: access.TLS, Auth: access.Auth, Env: a.Env,
			Dir: r.Data, Listen: r.Listen, Collect: r.GC.Interval, Grace: r.GC.Grace, Platforms: a.Wants,
			Keep: a.keeper.KeepInRegistry, Forget: a.keeper.ForgetCollected,
			Collected: a.keeper.CollectionReporter(),
			Notify: func(ctx context.Context, body []byte) error {
				return a.hooked(ctx, registry.ParseDistribution,
					body)
			}, Logger: a.Logger,
		})
		if err != nil {
			return err
		}
		_, a.Address, _ = strings.Cut(a.Embedded.URL(), "://")
		a.Registry, err = a.Embedded.Client(rc)
		return err
	}
	a.Address = rc.URL
	var err error
	a.Registry, err = registry.New(rc)
	return err
}

func userAgent(version string) string { return "fanoutd/" + version }

// Serving returns a channel that is closed once the agent accepts connections.
func (a *Agent) Serving() <-chan struct{} { return a.serving }

// Run runs the agent until ctx ends or a part fails for good. It returns nil after a clean stop.
func (a *Agent) Run(ctx context.Context) error {
	defer a.Close()
	listeners, err := a.listen()
	if err != nil {
		return err
	}
	// The node stops first, and transfers its leadership. The servers run until that is done.
	g, gctx := errgroup.WithContext(ctx)
	serving, stopServing := context.WithCancel(context.WithoutCancel(ctx))
	defer stopServing()
	a.serve(serving, g, listeners)
	if a.Embedded != nil {
		g.Go(func() error { return a.Embedded.Run(gctx) })
	}
	g.Go(func() error {
		defer stopServing()
		return a.Node.Run(gctx)
	})
	g.Go(func() error { return a.source.Fetcher.Run(gctx) })
	g.Go(func() error { a.runWithCatalog(gctx); return nil })
	g.Go(func() error { a.reportHealth(gctx); return nil })
	g.Go(func() error { a.keeper.FollowRoster(gctx); return nil })
	g.Go(func() error { a.rollouts.Run(gctx); return nil })
	g.Go(func() error { a.reportContacts(gctx); return nil })
	g.Go(func() error { a.applyInitialAccess(gctx); return nil })
	g.Go(func() error { a.watchFaults(gctx); return nil })
	if a.Config.Authority.Dir != "" {
		g.Go(func() error { a.issuer.WatchAuthority(gctx); return nil })
	}
	if a.Identity != nil {
		a.Identity.Refuse(a.issuer.Refuse)
		g.Go(func() error { a.issuer.WatchRevocations(gctx); return nil })
		g.Go(func() error { a.issuer.DeleteVoidTokens(gctx); return nil })
	}
	if a.Config.TLS.Renew {
		g.Go(func() error { a.issuer.KeepCertificate(gctx); return nil })
	}
	if a.Registry != nil {
		g.Go(func() error { a.keeper.CheckRegistry(gctx); return nil })
		g.Go(func() error { a.keeper.SweepForever(gctx); return nil })
		g.Go(func() error { a.history.KeepMarker(gctx); return nil })
		g.Go(func() error { a.keeper.KeepWebhooks(gctx); return nil })
		g.Go(func() error { a.auditor.ScrubForever(gctx); return nil })
	}
	a.Logger.Info("agent started", "registry", a.Address, "fabric", a.Config.Fabric.Listen)
	close(a.serving)
	err = g.Wait()
	if ctx.Err() != nil && (err == nil || errors.Is(err, context.Canceled)) {
		return nil
	}
	return err
}

// runWithCatalog runs the parts that act on the catalog, from when the log is replayed until ctx ends.
func (a *Agent) runWithCatalog(ctx context.Context) {
	if !a.WaitForCatalog(ctx) {
		return
	}
	var parts sync.WaitGroup
	defer parts.Wait()
	parts.Go(func() { a.keeper.FollowCatalog(ctx) })
	if a.Registry == nil {
		return
	}
	parts.Go(func() { a.keeper.FollowMissing(ctx) })
	parts.Go(func() { a.history.CountExisting(ctx) })
	parts.Go(func() { a.keeper.Work(ctx) })
	parts.Go(func() { a.publisher.CheckAnnounced(ctx) })
}
