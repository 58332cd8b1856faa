package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/pkg/agent/internal/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/deliver"
	"github.com/fanout-io/fanout/pkg/agent/internal/deltas"
	"github.com/fanout-io/fanout/pkg/agent/internal/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/events"
	"github.com/fanout-io/fanout/pkg/agent/internal/expiry"
	"github.com/fanout-io/fanout/pkg/agent/internal/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/keeper"
	"github.com/fanout-io/fanout/pkg/agent/internal/metrics"
	"github.com/fanout-io/fanout/pkg/agent/internal/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/pins"
	"github.com/fanout-io/fanout/pkg/agent/internal/promoted"
	"github.com/fanout-io/fanout/pkg/agent/internal/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/purge"
	"github.com/fanout-io/fanout/pkg/agent/internal/readers"
	"github.com/fanout-io/fanout/pkg/agent/internal/report"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/seed"
	"github.com/fanout-io/fanout/pkg/agent/internal/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/spans"
	"github.com/fanout-io/fanout/pkg/agent/internal/sweep"
	"github.com/fanout-io/fanout/pkg/agent/internal/upkeep"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
	webpage "github.com/fanout-io/fanout/pkg/web"
)

// build creates the parts of the agent. Each gets what it needs when it is created, and needs only parts before
// it. The methods of Agent that a library gets handle what comes in, which begins with Run.
func (a *Agent) build() error {
	if err := a.openState(); err != nil {
		return err
	}
	neighbors := &source.Neighbors{
		Config: a.Config, Node: a.Node, Names: a.Names.Rules, Dial: a.Peers.Transfer, DialMore: a.Peers.TransferOn, Env: a.env,
	}
	underway, promotions := new(deliver.Underway), new(promoted.Index)
	address, err := a.openRegistry(neighbors, underway)
	if err != nil {
		return err
	}
	a.explainer = &causes.Explainer{Config: a.Config, Names: a.Names, Missing: causes.NewMissing(), Address: address}
	a.explainer.HeldBytes = func(project string) int64 { return a.registry.HeldBytes(a.Node.Catalog(), project) }
	if file, ok := a.opts.Configuration.(fmt.Stringer); ok {
		a.explainer.ConfigFile = file.String()
	}
	a.Events = events.New(a.Config.Site, a.explainer.Summarize)
	if err := errors.Join(a.claimNames(), a.buildSources(neighbors), a.buildHistory()); err != nil {
		return err
	}
	if err := a.buildActions(underway, promotions); err != nil {
		return err
	}
	if err := a.buildLinks(); err != nil {
		return err
	}
	a.buildKeeper()
	a.setReleased()
	return errors.Join(a.buildRollouts(promotions), a.buildAdmin(), a.buildReports())
}

func (a *Agent) spans() spans.Tracer {
	return spans.Tracer{Tracer: a.Tracer, Catalog: a.Node.Catalog, Explain: a.explainer.Explain}
}

func (a *Agent) buildSources(neighbors *source.Neighbors) (err error) {
	a.download, a.upload = rate.NewLimiter(rate.Inf, 0), rate.NewLimiter(rate.Inf, 0)
	a.setLimits(a.Config.Limits)
	a.content = &source.Local{
		Registry: a.registry, Checks: a.Checks, Store: a.Store, Platforms: a.desired.Platforms, Heavy: work.NewHeavy(),
		Logger: a.Logger,
	}
	// A fetch may rebuild its blob from a delta, which is fetched in turn.
	rebuild := func(ctx context.Context, r *transfer.Rebuild) error { return a.deltas.Rebuild(ctx, r) }
	a.sites, err = source.NewSites(neighbors, a.content, a.refs,
		transfer.FetcherConfig{Download: a.download, Rebuild: rebuild, Logger: a.Logger, Registerer: a.Metrics})
	if err != nil {
		return err
	}
	server := &source.Server{Sites: a.sites, Desired: a.desired}
	a.deltas, err = deltas.New(deltas.Deps{
		Config: a.Config, Env: a.env, Content: server, Metrics: a.Metrics, Logger: a.Logger,
		Saved: func(n int64) {
			a.Counts.Saved.WithLabelValues(metrics.SavedDelta).Add(float64(n))
			a.links.Meter.AddSaved(n)
		},
	})
	if err != nil {
		return err
	}
	a.transfer, err = server.Transfer(transfer.ServerConfig{
		Upload: a.upload, Deltas: a.deltas, Logger: a.Logger, Registerer: a.Metrics,
	})
	a.throttle = &budgets.Throttle{
		Config: a.Config, Node: a.member, Fetcher: a.sites.Fetcher, Server: a.transfer, Report: a.report,
		Unpark: a.Queue.Unpark, Logger: a.Logger,
	}
	return err
}

func (a *Agent) buildHistory() (err error) {
	a.history, err = history.Open(history.Deps{
		Config: a.Config, Registry: a.registry, Store: a.Store, Desired: a.desired, Refs: a.refs, Watch: a.Node.Watch,
		NoteMissing: a.explainer.NoteMissing, Report: a.report, Events: a.Events, Logger: a.Logger,
	})
	a.overview = overview.New(overview.Deps{
		Config: a.Config, Identity: a.Identity, Node: a.member, Desired: a.desired, Refs: a.refs, Registry: a.registry,
		History: a.history, Manifest: a.Store.Manifest, Dial: a.Peers.Conn, Explain: a.explainer.Explain,
		Compare: func(ref catalog.Ref) { a.Queue.AddUnlessWaiting(work.KeyOf(ref)) },
	})
	return err
}

// buildActions creates the parts that change the registry and the catalog.
func (a *Agent) buildActions(underway *deliver.Underway, promotions *promoted.Index) (err error) {
	a.deliverer = &deliver.Deliverer{
		Config: a.Config, Registry: a.registry, Store: a.Store, Desired: a.desired, Refs: a.refs, Node: a.Node,
		Source: source.Chain{a.content, a.sites}, Queue: a.Queue, MergeInput: a.history.MergeInput,
		Has: a.content.HasAll, AskProgress: a.overview.ProgressOf, Heavy: a.content.Heavy, Underway: underway,
		Counts: a.Counts, Events: a.Events, Tracer: a.spans(), Logger: a.Logger,
	}
	a.auditor = &audit.Auditor{
		Config: a.Config, Env: a.env, Registry: a.registry, Embedded: a.Embedded, Store: a.Store, Desired: a.desired,
		Refs: a.refs, Content: a.content, Sites: a.sites, HoldContent: a.deliverer.HoldContent,
		Failures: a.Queue.Failures, FirstSweep: a.Checks.FirstSweep(),
		Summarize: a.explainer.Summarize, Scrub: a.Counts.Scrub, Events: a.Events, Logger: a.Logger,
	}
	a.purger = &purge.Purger{
		Config: a.Config, Env: a.env, Node: a.Node, Registry: a.registry, Store: a.Store, Refs: a.refs, Queue: a.Queue,
		Underway: underway.AddDigests, Explainer: a.explainer, Changed: a.report, Events: a.Events, Logger: a.Logger,
	}
	a.publisher, err = publish.Open(publish.Deps{
		Config: a.Config, Registry: a.registry, Checks: a.Checks, Content: a.content, Store: a.Store, Desired: a.desired,
		Refs: a.refs, Node: a.member, History: a.history, Deliverer: a.deliverer, Queue: a.Queue,
		Policies: a.faults.Policies, Promotions: promotions, HasRemoved: a.purger.HasRemoved,
		Counts: a.Counts, Events: a.Events, Tracer: a.spans(), Logger: a.Logger,
	})
	return err
}

// buildKeeper creates the workers, and the parts that find work for them.
func (a *Agent) buildKeeper() {
	a.monitor = &upkeep.Monitor{
		Ping: a.Registry.Ping, CheckMarker: a.history.CheckMarker, Recheck: work.NewNudge(), Address: a.explainer.Address,
		Back:   func() { a.refs.Rejoin(); a.Queue.Hurry(); a.history.Stale.Set() },
		Checks: a.Checks, Env: a.env, Report: a.report, Events: a.Events, Logger: a.Logger,
	}
	a.missing = &upkeep.Missing{Registry: a.registry, Desired: a.desired, Refs: a.refs, Explainer: a.explainer, Queue: a.Queue}
	a.webhooks = &upkeep.Webhooks{Config: a.Config, Registry: a.registry, Secret: a.webhookSecret, Logger: a.Logger}
	reporter := &keeper.Reporter{
		Config: a.Config, Env: a.env, Refs: a.refs, Explainer: a.explainer, DiskError: a.Node.DiskTrouble,
		Recheck: a.monitor.Recheck, Counts: a.Counts, Events: a.Events, Logger: a.Logger,
	}
	a.keeper = &keeper.Keeper{
		Config: a.Config, Env: a.env, Desired: a.desired, Refs: a.refs, Queue: a.Queue, Node: a.Node,
		Registry: a.registry, Content: a.content, History: a.history, Announced: a.publisher.Announced,
		Deliverer: a.deliverer, Publisher: a.publisher, RepairHolds: a.auditor.RepairHolds,
		Failed: reporter.Failed, ExplainDrift: a.explainer.ExplainDrift, Events: a.Events, Logger: a.Logger,
	}
	a.follower = &keeper.Follower{
		Config: a.Config, Node: a.Node, Desired: a.desired, Refs: a.refs, Names: a.Names, Queue: a.Queue,
		Store: a.Store, Checks: a.Checks, Env: a.env,
		SweptBefore: a.history.SweptBefore, Stale: a.history.Stale, Report: a.report, Events: a.Events, Logger: a.Logger,
	}
	a.sweeper = sweep.New(sweep.Deps{
		Config: a.Config, Env: a.env, Registry: a.registry, Checks: a.Checks, Content: a.content, Store: a.Store,
		Names: a.Names, Desired: a.desired, Refs: a.refs, Baseline: a.history, Node: a.member, Judge: a.keeper,
		Publisher: a.publisher, Queue: a.Queue, CheckMarker: a.history.CheckMarker, Stale: a.history.Stale,
		Report: a.report, Explainer: a.explainer, Counts: a.Counts, Events: a.Events, Logger: a.Logger,
	})
}

func (a *Agent) buildRollouts(promotions *promoted.Index) (err error) {
	c := rollout.Config{
		Group: a.Config.Group, Headquarters: a.Config.Headquarters(),
		Rollouts: a.Config.Rollouts, Notify: a.Config.Notify,
		Node: a.Node, Propose: a.member.Change, OtherHistory: a.member.OtherHistory, Manifest: a.Store.Manifest,
		Promotions: promotions, AskReceipts: a.overview.AskReceipts,
		Values: a.Store, Events: a.Events, Logger: a.Logger, Metrics: a.Metrics, Tracer: a.Tracer, Env: a.env,
	}
	if a.Config.Trust.Records == "signed" && a.Identity != nil {
		c.VerifySigned = a.Identity.VerifySigned
	}
	a.rollouts, err = rollout.New(c)
	return err
}

// buildAdmin creates the parts that answer people and other agents.
func (a *Agent) buildAdmin() (err error) {
	authority := &issuer.Issuer{
		Config: a.Config, Identity: a.Identity, Node: a.member, Peers: a.Peers, Calls: a.Calls, Events: a.Events, Logger: a.Logger,
	}
	a.doctor = &diagnose.Doctor{
		Config: a.Config, File: a.opts.Configuration, Env: a.env, Identity: a.Identity, Login: a.Login, Node: a.member,
		Peers: a.Peers, Issuer: authority, Sites: a.overview, Desired: a.desired, Refs: a.refs, Spool: a.Store.Spool(),
		Explainer: a.explainer, Faults: a.faults.All, LinkRate: a.sites.Fetcher.LinkRate,
		Registry: a.registry, Checks: a.Checks, Webhooks: a.webhooks, Notifications: &a.publisher.Webhooks,
		PolledAt: a.publisher.PolledAt, SearchMissing: a.missing.Search, Existing: a.history.Existing.Images.Load,
		Unpublished: a.refs.AllUnpublished,
	}
	why := &diagnose.Why{
		Config: a.Config, Node: a.member, Overview: a.overview, Registry: a.registry, Checks: a.Checks, Desired: a.desired,
		Refs: a.refs, Explainer: a.explainer, ReadManifest: a.content.ReadManifest, Fetches: a.sites.Fetcher.Active,
		Compare: func(ref catalog.Ref) { a.Queue.Add(work.KeyOf(ref)) },
	}
	a.expiry = &expiry.Collector{
		Config: a.Config, Node: a.member, Refs: a.refs, Registry: a.registry, Store: a.Store, Names: a.Names,
		Comparing: a.sweeper.Comparing, Reach: a.overview.Reach, Events: a.Events, Logger: a.Logger,
		Desired: a.desired, Queue: a.Queue,
	}
	a.pins = &pins.Pinner{
		Config: a.Config, Env: a.env, Node: a.member, Registry: a.registry, Store: a.Store, Desired: a.desired,
		Content: a.content, Sites: a.sites, Publisher: a.publisher, Reach: a.overview.Reach, Pushed: work.NewNudge(),
		CatalogName: a.Names.CatalogName, Explainer: a.explainer, Events: a.Events, Logger: a.Logger,
	}
	a.admin = &admin.Parts{
		Version: a.Version, Config: a.Config, Env: a.env, Identity: a.Identity, Node: a.member,
		Registry: a.registry, Desired: a.desired, Content: a.content, Sites: a.sites,
		Dial: a.Peers.Conn, Calls: a.Calls.Calls, Policies: a.faults.Policies, CatalogName: a.Names.CatalogName,
		Stored: a.refs.Stored, Reserve: a.Queue.Reserve, Expiry: a.expiry, Pins: a.pins,
		Links:   a.links,
		Auditor: a.auditor, Doctor: a.doctor, Why: why, History: a.history, Issuer: authority, Overview: a.overview,
		Publisher: a.publisher, Explainer: a.explainer, Events: a.Events, Tracer: a.spans(), Logger: a.Logger,
	}
	a.admin.Budgets = &budgets.Commands{Version: a.Version, Config: a.Config, Node: a.member, Events: a.Events, Logger: a.Logger}
	a.seed = &seed.Service{Overview: a.overview, Content: &source.Server{Sites: a.sites, Desired: a.desired}, Events: a.Events}
	itself := &admin.Server{Parts: a.admin, Local: true}
	a.issuer = &issuer.Service{Issuer: authority, Groups: itself}
	page := webpage.Config{Fabric: admin.Page{Server: itself}, Logger: a.Logger, Registerer: a.Metrics}
	if a.Login != nil {
		a.readers = readers.New(a.Login, admin.Page{Server: itself}, a.guard(guard.Login), a.Config)
		page.Readers = a.readers
	}
	a.page, err = webpage.New(page)
	return err
}

// buildReports creates the parts that say how this site is.
func (a *Agent) buildReports() error {
	a.health = &report.Health{
		Version: a.Version, Incarnation: a.Store.Incarnation(), OpenSince: a.RegistryOpenSince, Config: a.Config, Env: a.env,
		Identity: a.Identity, Node: a.member, Fetcher: a.sites.Fetcher, Publisher: a.publisher, Desired: a.desired,
		Refs: a.refs, Checks: a.Checks, Existing: &a.history.Existing, Explainer: a.explainer, Changed: a.report,
		Comparing: a.sweeper.Comparing, Faults: a.faults.All, RenewalProblem: a.issuer.Problem, Purges: a.purger.Report,
		Sending: a.throttle.Sending,
	}
	measures := &report.Measures{
		Version: a.Version, Config: a.Config, Env: a.env, Identity: a.Identity, Node: a.member, Refs: a.refs,
		Checks: a.Checks, Spool: a.Store.Spool(), Existing: a.history.Existing.Images.Load, Spans: a.Tracer.Counts,
		Lag:          a.overview.Overdue,
		Certificates: map[string]func() *tls.Certificate{"http": a.httpCert.Load, "registry": a.registryCert},
	}
	return measures.Register(a.Metrics, a.Counts)
}
