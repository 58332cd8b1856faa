package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/readers"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/bugreport"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/episodes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/report"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/traffic"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/seed"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/deliver"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/deltas"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/holds"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/ondemand"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/reconciler"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/upgrader"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/expiry"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/leftovers"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/purge"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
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
	"github.com/fanout-io/fanout/pkg/agent/internal/site/space"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
	webpage "github.com/fanout-io/fanout/pkg/web"
)

// registryTimeout is the default of Options.RegistryTimeout.
const registryTimeout = 30 * time.Second

// Options are settings that are not in the configuration file.
type Options struct {
	// Version is the version of the software.
	Version string
	// Logger receives the agent's log. If it is nil, the log is discarded.
	Logger *slog.Logger
	// Timeouts are the timeouts of the group. The zero value selects the defaults.
	Timeouts tree.Timeouts
	// RegistryTimeout is how long the registry may take to begin a response before it is treated as hanging.
	// Zero means 30 seconds.
	RegistryTimeout time.Duration
	// Configuration reads the configuration file again, so that 'fanoutctl doctor' can report that a restart
	// is needed. It may be nil.
	Configuration interface {
		Load() (*config.Config, error)
	}
	// Tracer records what is published and delivered. It may be nil. The caller closes it after Run has
	// returned.
	Tracer *tracing.Tracer
	// Env lets tests replace the network, the disks and the randomness of the machine. If it is nil, the agent
	// uses the real ones.
	Env *env.Env
	// ProfileCPU allows bug reports to use the CPU profiler. A process has only one such profiler.
	ProfileCPU bool
}

// Agent runs one site, which is a registry and the agent beside it. Create it with New, then call Run once.
// Callers must not change its fields.
//
// Most fields are parts: objects from the packages below internal, each with one job. Agent only creates them
// (parts.go), starts their loops (loops.go) and closes them. A Supervisor can take the place of New and Run.
// It starts one Agent after another, and keeps the embedded registry serving between them.
type Agent struct {
	Config   *config.Config
	Version  string // the version of the software
	Logger   *slog.Logger
	Metrics  *prometheus.Registry
	Tracer   *tracing.Tracer
	Identity *identity.Source // nil without TLS
	Node     *tree.Node
	Registry *registry.Client   // nil at a witness, which is a site without a registry
	Embedded *registry.Embedded // nil unless the registry is embedded

	// Deprecated: Site is the agent itself.
	Site *Agent
	deprecatedFields
	// Deprecated: Queue is internal to the agent.
	Queue *releasedQueue

	// These fields come from the options, the configuration and the data directory. See emptyAgent and open.
	opts          Options
	env           *env.Env
	recentLog     *bugreport.Log                  // the latest lines of Logger, for bug reports
	lastReload    atomic.Pointer[config.Config]   // the configuration of the last Reload, or nil
	Login         *login.Provider                 // nil unless people can log in with OIDC
	httpCert      atomic.Pointer[tls.Certificate] // nil if http.listen has no TLS
	trust         tree.Trust                      // the keys for signed records
	webhookSecret string                          // the Authorization header that webhooks must send, if any
	initialAccess *catalogv1.Access               // the table from the file access.initial, or nil
	boot          *boot.State
	versions      *upgrade.Dir // nil without a launcher
	Store         naming.Store
	Calls         *calls.Log
	// RegistryOpenSince is the time since which everybody can push to the embedded registry. It is zero if a
	// push needs a login.
	RegistryOpenSince time.Time

	// These parts own the state that all other parts share. See openNode, buildModel and buildSite.
	Peers   *peers.Peers
	member  *member.Member
	router  *route.Router
	meter   *traffic.Meter
	desired *desired.View
	faults  *faults.Known
	queue   *queue.Queue
	refs    *refs.Table
	Names   *naming.Names
	Checks  *local.Checks
	// registry wraps the client in Registry with the state that this site keeps about it. It is nil at a
	// witness.
	registry *local.Registry
	// embedded connects the embedded registry to this agent. It is never nil, even if the registry is not
	// embedded.
	embedded     *hostedRegistry
	space        *space.Disk
	supervised   bool                    // true if a Supervisor runs and closes the embedded registry
	registryCert func() *tls.Certificate // nil if registry.tls is not configured
	explainer    *causes.Explainer
	Events       *telemetry.Events
	Counts       *telemetry.Counts
	reportDue    wait.Notifier // set when the site has something new to report

	// The parts below do the work. They are grouped by the file that creates them. See build in parts.go.

	// The site: this machine, its registry and its group (parts_site.go).
	loader         *boot.Loader
	balancer       *balancerReadiness
	projects       *projects.Watcher
	harborGuard    *projects.Guard
	remote         *remote.Registries
	clusters       *clusters.Reports
	budgetCommands *budgets.Commands
	issuer         *issuer.Service
	notify         *notify.Targets
	sharing        *sharing.Detector

	// Fetching and serving content (parts_replicate.go).
	download, upload *rate.Limiter
	neighbors        *source.Neighbors
	content          *source.Local
	sites            *source.Sites
	onDemand         *ondemand.Site
	deltas           *deltas.Site
	transfer         *transfer.Server
	throttle         *budgets.Throttle

	// Keeping the registry equal to the catalog (parts_replicate.go).
	history         *history.History
	deliverer       *deliver.Deliverer
	auditor         *audit.Auditor
	holds           *holds.Reconciler
	collection      *holds.Collection
	countCollection func(*telemetry.Events, registry.Collection, error)
	admission       *admission.Checker
	publisher       *publish.Publisher
	monitor         *reconciler.Monitor
	missing         *reconciler.Missing
	deliveryRefused wait.Notifier // set when a failed delivery suggests that the registry can store nothing
	reconciler      *reconciler.Reconciler
	webhooks        *reconciler.Webhooks
	follower        *reconciler.Follower
	sweeper         *sweep.Sweeper

	// upgrader is nil without a launcher (parts_upgrade.go).
	upgrader *upgrader.Upgrader

	// Removing images (parts_retention.go).
	purger    *purge.Purger
	leftovers *leftovers.Tracker
	expiry    *expiry.Collector

	// Rollouts and other operations across sites (parts.go, parts_rollout.go and parts_operation.go).
	promotions *desired.Promotions
	rollouts   *rollout.Runner
	pins       *pins.Pinner
	seed       *seed.Service

	// Observing and explaining (parts_observe.go).
	overview  *overview.Overview
	recorder  *episodes.Recorder
	links     *traffic.Site
	health    *report.Health
	doctor    *diagnose.Doctor
	diagnosis *diagnose.Why

	// The API (parts_api.go).
	// admin serves calls from the agent itself, for which no roles are checked.
	admin         *admin.Server
	listenerAdmin *admin.Server // serves calls that arrive at the listeners
	tunnelAdmin   *admin.Server // serves calls from the groups above
	page          *webpage.Server
	readers       *readers.Readers // nil if reading the web page needs no login

	// The state of this run.
	ranUntil        time.Time     // when the agent last ran before this start, or zero if that is unknown
	firstReportDone atomic.Bool   // caches the result of hasReported
	reloaded        wait.Notifier // set by Reload
	serving         chan struct{} // closed once the agent accepts connections
}

// New opens the data directory and creates the parts of an agent, but starts nothing. The caller must then
// call either Run or Close. New does not repair a damaged data directory, and does not wait for a failing
// disk. Use a Supervisor for that.
func New(cfg *config.Config, opts Options) (*Agent, error) {
	// This is the check of 'fanoutd --check'. The site's certificate must be valid now.
	const acceptExpired = false
	if err := setup.Check(cfg, acceptExpired); err != nil {
		return nil, err
	}

	a := emptyAgent(cfg, opts, new(bugreport.Log))
	id, err := setup.LoadIdentity(a.env, cfg, acceptExpired, a.Logger)
	if err != nil {
		return nil, err
	}
	a.Identity = id

	// Without a Supervisor, the running agent is always this one.
	runningAgent := func() *Agent { return a }
	a.embedded = newHostedRegistry(cfg, opts, id, a.Logger, runningAgent)

	if err := a.open("" /* keep the stored incarnation */); err != nil {
		return nil, err
	}
	return a, nil
}

// siteLogger returns a logger that adds the site and the group to each line, and also copies each line to log.
func siteLogger(cfg *config.Config, opts Options, log *bugreport.Log) *slog.Logger {
	logger := cmp.Or(opts.Logger, slog.New(slog.DiscardHandler))
	return log.Tee(logger.With("site", cfg.Site, "group", cfg.Group))
}

// emptyAgent returns an agent that has not opened its data directory and has not created its parts.
func emptyAgent(cfg *config.Config, opts Options, log *bugreport.Log) *Agent {
	return &Agent{
		Config:    cfg,
		Version:   opts.Version,
		Logger:    siteLogger(cfg, opts, log),
		Metrics:   prometheus.NewRegistry(),
		Tracer:    opts.Tracer,
		opts:      opts,
		env:       opts.Env.OrReal(),
		Counts:    telemetry.NewCounts(),
		queue:     queue.NewQueue(),
		Checks:    local.NewChecks(),
		reportDue: wait.NewNotifier(),
		reloaded:  wait.NewNotifier(),
		serving:   make(chan struct{}),
		recentLog: log,
	}
}

// open opens the data directory and creates the parts. If incarnation is not empty, it replaces the stored
// incarnation, which is the random ID of this member's data.
func (a *Agent) open(incarnation string) error {
	if err := a.loadFiles(); err != nil {
		return err
	}
	if err := a.openDataDir(incarnation); err != nil {
		return err
	}
	if err := a.build(); err != nil {
		return errors.Join(err, a.Close())
	}
	return nil
}

// loadFiles reads the files that the configuration refers to.
func (a *Agent) loadFiles() error {
	cfg := a.Config
	cert, err := setup.LoadHTTPCert(cfg)
	if err != nil {
		return err
	}
	a.httpCert.Store(cert)

	if a.Login, err = setup.LoadLogin(a.env, cfg); err != nil {
		return err
	}
	if a.trust, err = setup.LoadTrust(cfg, a.Logger); err != nil {
		return err
	}
	if err := setup.CheckReporterToken(cfg); err != nil {
		return err
	}

	if cfg.Webhook.SecretFile != "" {
		secret, err := files.ReadFile(cfg.Webhook.SecretFile)
		if err != nil {
			return fmt.Errorf("reading webhook.secretFile: %w", err)
		}
		a.webhookSecret = textfile.Value(secret)
	}
	a.initialAccess, err = setup.LoadInitialAccess(cfg)
	return err
}

// openDataDir creates the data directory if necessary, and opens the store in it. incarnation is as for open.
func (a *Agent) openDataDir(incarnation string) (err error) {
	cfg := a.Config
	if err := os.MkdirAll(cfg.DataDir, 0o750); err != nil {
		return fmt.Errorf("making dataDir: %w", err)
	}

	a.boot = boot.Inspect(cfg)
	a.space = &space.Disk{Config: cfg, Env: a.env, Logger: a.Logger, Started: time.Now(), LowSpace: wait.NewNotifier()}

	storeCfg := store.Config{
		Dir:             filepath.Join(cfg.DataDir, "store"),
		Incarnation:     incarnation,
		SpoolBytes:      int64(cfg.Limits.Spool),
		Room:            a.space.DataRoom,
		LeastSpoolBytes: a.space.MinSpoolBytes(),
		Logger:          a.Logger,
		NoSync:          a.env.NoSync,
		Fault:           a.env.DiskFault,
	}
	if a.space.MovesBlobs() {
		storeCfg.Claimed = a.space.IsClaimedToMove
		storeCfg.Admit = a.space.AdmitToSpool
	}
	a.Store.Store, err = store.Open(storeCfg)
	return err
}

// Close releases the resources that New has opened. Run calls it before it returns. So does a New that fails
// while it creates the parts, which is why some of them may be nil here.
func (a *Agent) Close() error {
	a.queue.Stop()
	if a.publisher != nil {
		a.publisher.Announced.Due.Stop()
	}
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
	if !a.supervised {
		err = a.embedded.close()
	}
	if a.Calls != nil {
		err = errors.Join(err, a.Calls.Close())
	}
	return errors.Join(err, a.Store.Close())
}

// Serving returns a channel that is closed once the agent accepts connections.
func (a *Agent) Serving() <-chan struct{} { return a.serving }

// Run runs the agent until ctx ends or a part fails permanently. It returns nil after a clean stop.
func (a *Agent) Run(ctx context.Context) error { return a.run(ctx, func() {}) }

// run implements Run. It calls onStarted once the agent accepts connections.
func (a *Agent) run(ctx context.Context, onStarted func()) error {
	defer a.Close()
	listeners, err := a.listen()
	if err != nil {
		return err
	}

	group, groupCtx := errgroup.WithContext(ctx)
	// When ctx ends, the node first transfers its leadership, and the servers must run until it has done so.
	// They therefore get their own context, which ends when the node has stopped.
	serveCtx, stopServing := context.WithCancel(context.WithoutCancel(ctx))
	defer stopServing()
	defer a.deltas.Close()
	defer a.admission.Close()

	// No content may be transferred until the throttle has read the bandwidth budgets.
	a.throttle.Hold()
	group.Go(func() error {
		a.throttle.Run(groupCtx)
		return nil
	})

	a.serve(serveCtx, group, listeners)
	if a.Embedded != nil && !a.supervised {
		group.Go(func() error { return a.Embedded.Run(groupCtx) })
	}
	group.Go(func() error {
		defer stopServing()
		return a.Node.Run(groupCtx)
	})
	group.Go(func() error { return a.sites.Fetcher.Run(groupCtx) })

	if a.Identity != nil {
		// From now on, the connections of revoked certificates are rejected.
		checkRevoked := a.issuer.Refuse
		a.Identity.Refuse(checkRevoked)
	}
	for _, run := range a.loops() {
		group.Go(func() error {
			run(groupCtx)
			return nil
		})
	}

	a.Logger.Info("agent started", "registry", a.explainer.Address, "fabric", a.Config.Fabric.Listen)
	close(a.serving)
	onStarted()

	err = group.Wait()
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil // The caller has stopped the agent.
	}
	return err
}
