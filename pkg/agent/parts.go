package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"golang.org/x/time/rate"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/episodes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/report"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/deliver"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/deltas"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/holds"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/keeper"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/ondemand"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/leftovers"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/purge"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/boot"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/clusters"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/projects"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/remote"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/sharing"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// build creates the parts of the agent. Each gets what it needs when it is created, and needs only parts before
// it. The methods of Agent that a library gets handle what comes in, which begins with Run.
func (a *Agent) build() error {
	a.balancer = newBalancerReadiness()
	if err := a.openState(); err != nil {
		return err
	}
	neighbors := &source.Neighbors{
		Config: a.Config, Node: a.Node, Names: a.Names.Rules, Dial: a.Peers.Transfer, DialMore: a.Peers.TransferOn, Env: a.env,
	}
	underway, promotions := new(deliver.Underway), new(desired.Promotions)
	address, err := a.openRegistry(neighbors, underway)
	if err != nil {
		return err
	}
	a.explainer = &causes.Explainer{
		Config: a.Config, Names: a.Names, Missing: causes.NewMissing(), Address: address, Roster: a.Node.Roster,
		HeldBytes: func(project string) int64 { return a.registry.HeldBytes(a.Node.Catalog(), project) },
	}
	if file, ok := a.opts.Configuration.(fmt.Stringer); ok {
		a.explainer.ConfigFile = file.String()
	}
	a.Events = telemetry.NewEvents(a.env, a.Config.Site, a.explainer.Summarize)
	a.loader = &boot.Loader{State: a.boot, Env: a.env, Node: a.member, Events: a.Events, Logger: a.Logger}
	if err := errors.Join(a.claimNames(), a.buildSources(neighbors), a.buildHistory()); err != nil {
		return err
	}
	a.buildHarbor(neighbors)
	if err := a.buildActions(underway, promotions); err != nil {
		return err
	}
	if err := a.buildLinks(); err != nil {
		return err
	}
	a.buildKeeper()
	a.setReleased()
	a.Queue = &releasedQueue{a.queue, func() int { return a.queue.Waiting(queue.OlderTags) }}
	return errors.Join(a.buildRollouts(promotions), a.buildAdmin(), a.buildReports())
}

func (a *Agent) spans() telemetry.Tracer {
	return telemetry.Tracer{Tracer: a.Tracer, Catalog: a.Node.Catalog, Explain: a.explainer.Explain}
}

func (a *Agent) buildSources(neighbors *source.Neighbors) (err error) {
	a.download, a.upload = rate.NewLimiter(rate.Inf, 0), rate.NewLimiter(rate.Inf, 0)
	a.setLimits(a.Config.Limits)
	a.content = &source.Local{
		Registry: a.registry, Checks: a.Checks, Store: a.Store, Platforms: a.desired.Platforms, Heavy: source.NewHeavy(),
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
	a.onDemand = ondemand.New(ondemand.Deps{
		Config: a.Config, Env: a.env, Node: a.member, Desired: a.desired, Names: a.Names, Content: server, Disk: a.space,
		Queue:  func(snap *catalog.Snapshot, record *catalogv1.Record) { a.follower.QueueRecord(snap, record) },
		Report: a.report, Logger: a.Logger,
	})
	if a.Embedded != nil {
		if err := a.onDemand.Register(a.Metrics); err != nil {
			return err
		}
	}
	a.sites.OnDemand, a.space.EndPulls = a.onDemand, a.onDemand.GiveWay
	a.deltas, err = deltas.New(deltas.Deps{
		Config: a.Config, Content: server, Metrics: a.Metrics, Logger: a.Logger,
		DiskFull: func() bool { return a.space.DataRoom() < 0 },
		Saved: func(n int64) {
			a.Counts.Saved.WithLabelValues(telemetry.SavedDelta).Add(float64(n))
			a.meter.AddSaved(n)
		},
	})
	if err != nil {
		return err
	}
	a.transfer, err = server.Transfer(transfer.ServerConfig{
		Upload: a.upload, Deltas: a.deltas, Logger: a.Logger, Registerer: a.Metrics,
	})
	a.throttle = &budgets.Throttle{
		Config: a.Config, Env: a.env, Node: a.member, Fetcher: a.sites.Fetcher, Server: a.transfer, Report: a.report,
		Queue: a.queue, Logger: a.Logger,
	}
	return err
}

func (a *Agent) buildHistory() (err error) {
	a.notify, err = notify.New(a.Config, a.env, a.Store, a.Logger, a.Metrics)
	if err != nil {
		return err
	}
	a.sharing, err = sharing.Open(sharing.Deps{
		Config: a.Config, Node: a.member, Router: a.router, Registry: a.registry, Checks: a.Checks, Store: a.Store,
		Desired: a.desired, Logger: a.Logger,
	})
	if err != nil {
		return err
	}
	a.history, err = history.Open(history.Deps{
		Config: a.Config, Env: a.env, Registry: a.registry, Store: a.Store, Desired: a.desired, Refs: a.refs, Watch: a.Node.Watch,
		Suspended:   a.member.Suspended,
		NoteMissing: a.explainer.NoteMissing, Lost: a.registryMayHaveChanged, Report: a.report, Events: a.Events, Logger: a.Logger,
	})
	a.remote = &remote.Registries{
		Config: a.Config, Env: a.env, Node: a.member, Desired: a.desired, Router: a.router,
	}
	a.clusters = &clusters.Reports{
		Config: a.Config, Env: a.env, Identity: a.Identity, Node: a.member, Router: a.router, Store: a.Store, Names: a.Names,
		RegistryFailedAt: func() time.Time { return a.Checks.State().FailedAt },
	}
	a.overview = overview.New(overview.Deps{
		Config: a.Config, Env: a.env, Identity: a.Identity, Node: a.member, Desired: a.desired, Refs: a.refs, Registry: a.registry,
		History: a.history, Store: a.Store, Router: a.router, Explainer: a.explainer, Clusters: a.clusters,
		Compare: func(ref catalog.Ref) { a.queue.AddUnlessWaiting(queue.KeyOf(ref)) },
	})
	a.recorder = &episodes.Recorder{
		Config: a.Config, Env: a.env, Node: a.Node, Overview: a.overview, Events: a.Events, Logger: a.Logger, RanUntil: a.ranUntil,
		Notify: a.notify, Muted: a.member.Unofficial,
	}
	return err
}

// buildHarbor creates the parts that use Harbor's own API. They do nothing beside another registry.
func (a *Agent) buildHarbor(neighbors *source.Neighbors) {
	a.webhooks = &keeper.Webhooks{Config: a.Config, Registry: a.registry, Secret: a.webhookSecret, Logger: a.Logger}
	a.projects = &projects.Watcher{
		Config: a.Config, Node: a.member, Checks: a.Checks, Harbor: a.webhooks.Harbor, Again: wait.NewNotifier(),
		Report: a.report, Logger: a.Logger,
	}
	a.harborGuard = &projects.Guard{
		Config: a.Config, Node: a.member, Checks: a.Checks, Registry: a.registry, Names: a.Names, Harbor: a.webhooks.Harbor,
		PrivateAbove: neighbors.PrivateAbove, Closed: a.projects.Again, Report: a.report, Events: a.Events, Logger: a.Logger,
	}
}

// buildActions creates the parts that change the registry and the catalog.
func (a *Agent) buildActions(underway *deliver.Underway, promotions *desired.Promotions) (err error) {
	a.deliverer = &deliver.Deliverer{
		Config: a.Config, Env: a.env, Registry: a.registry, Store: a.Store, Desired: a.desired, Refs: a.refs, Node: a.Node,
		Source: source.Chain{a.content, a.sites}, Queue: a.queue, MergeInput: a.history.MergeInput,
		Has: a.content.HasAll, Heavy: a.content.Heavy, Underway: underway, Deltas: a.deltas,
		RecheckSharing: a.sharing.Recheck, Counts: a.Counts, Events: a.Events, Tracer: a.spans(), Logger: a.Logger,
		Disk: a.space, Window: a.sites.Window, Reorder: a.sites.Fetcher.Reorder, CloseProject: a.harborGuard.BeforeDelivery,
		Remote: a.remote,
		Dates: &holds.Dates{
			Config: a.Config, Env: a.env, Registry: a.registry, Content: a.content, Desired: a.desired, Refs: a.refs,
			Due: queue.NewQueue(), Logger: a.Logger,
		},
	}
	a.auditor = &audit.Auditor{
		Config: a.Config, Env: a.env, Registry: a.registry, Store: a.Store, Desired: a.desired,
		Refs: a.refs, Content: a.content, Sites: a.sites, HoldContent: a.deliverer.HoldContent,
		Failures: a.queue.Failures, FirstSweep: a.Checks.FirstSweep(),
		Summarize: a.explainer.Summarize, Scrub: a.Counts.Scrub, Events: a.Events, Logger: a.Logger,
	}
	a.purger = &purge.Purger{
		Config: a.Config, Env: a.env, Node: a.Node, Registry: a.registry, Store: a.Store, Refs: a.refs, Queue: a.queue,
		Underway: underway.AddDigests, Explainer: a.explainer, Changed: a.report, Events: a.Events, Logger: a.Logger,
	}
	a.leftovers = &leftovers.Tracker{
		Config: a.Config, Desired: a.desired, Refs: a.refs, Registry: a.registry, Repositories: a.Store.Store.Repositories,
		Watch: a.Node.Watch, Removed: wait.NewNotifier(), Changed: a.report, Events: a.Events, Logger: a.Logger,
	}
	a.publisher, err = publish.Open(publish.Deps{
		Config: a.Config, Env: a.env, Registry: a.registry, Checks: a.Checks, Content: a.content, Store: a.Store, Desired: a.desired,
		Refs: a.refs, Node: a.member, History: a.history, Deliverer: a.deliverer, Queue: a.queue,
		Policies: a.faults.Policies, Promotions: promotions, HasRemoved: a.purger.HasRemoved, Published: a.deltas.Published,
		CheckProject: a.projects.BeforePublish, Counts: a.Counts, Events: a.Events, Tracer: a.spans(), Logger: a.Logger,
	})
	return errors.Join(err, a.deliverer.LoadSkipped())
}

// buildKeeper creates the workers, and the parts that find work for them.
func (a *Agent) buildKeeper() {
	a.monitor = &keeper.Monitor{
		Ping: a.Registry.Ping, CheckMarker: a.history.CheckMarker, Recheck: wait.NewNotifier(), Address: a.explainer.Address,
		Embedded: a.Embedded != nil, Back: a.registryIsBack,
		Checks: a.Checks, Env: a.env, Report: a.report, Events: a.Events, Logger: a.Logger,
	}
	a.missing = &keeper.Missing{Registry: a.registry, Desired: a.desired, Refs: a.refs, Explainer: a.explainer, Queue: a.queue}
	a.refused = wait.NewNotifier()
	reporter := &keeper.Reporter{
		Config: a.Config, Env: a.env, Refs: a.refs, Explainer: a.explainer, DiskError: a.Node.DiskTrouble,
		Recheck: a.monitor.Recheck, Refused: a.refused, Counts: a.Counts, Events: a.Events, Logger: a.Logger,
	}
	a.keeper = &keeper.Keeper{
		Config: a.Config, Env: a.env, Desired: a.desired, Refs: a.refs, Queue: a.queue, Checks: a.Checks, Node: a.Node,
		Registry: a.registry, Content: a.content, History: a.history, Sharing: a.sharing, Announced: a.publisher.Announced,
		Deliverer: a.deliverer, Publisher: a.publisher, RepairHolds: a.auditor.RepairHolds,
		Failed: reporter.Failed, ExplainDrift: a.explainer.ExplainDrift, Events: a.Events, Logger: a.Logger,
	}
	a.follower = &keeper.Follower{
		Config: a.Config, Node: a.Node, Desired: a.desired, Refs: a.refs, Names: a.Names, Queue: a.queue,
		Store: a.Store, Checks: a.Checks, Env: a.env, Own: a.publisher,
		SweptBefore: a.history.SweptBefore, Stale: a.history.Stale, Report: a.report, Events: a.Events, Logger: a.Logger,
	}
	reconciler := &holds.Reconciler{
		Config: a.Config, Env: a.env, Node: a.member, Registry: a.registry, Desired: a.desired, Refs: a.refs,
		Names: a.Names, Queue: a.queue, Explainer: a.explainer, Events: a.Events, Logger: a.Logger,
	}
	if a.Registry != nil {
		a.follower.FollowClusters = reconciler.FollowClusters
	}
	if a.Embedded != nil {
		a.space.Registry = a.Embedded
	}
	a.space.Spool, a.space.Holds = a.Store.Spool(), reconciler
	a.space.Resumable, a.space.LogError = a.isResumable, a.Node.DiskTrouble
	a.sweeper = sweep.New(sweep.Deps{
		Config: a.Config, Env: a.env, Registry: a.registry, Checks: a.Checks, Content: a.content, Store: a.Store,
		Names: a.Names, Desired: a.desired, Refs: a.refs, Baseline: a.history, Node: a.member, Judge: a.keeper,
		Publisher: a.publisher, Queue: a.queue, CheckMarker: a.history.CheckMarker, Stale: a.history.Stale,
		Report: a.report, Explainer: a.explainer, Counts: a.Counts, Events: a.Events, Logger: a.Logger,
		Holds: reconciler,
	})
}

// isResumable reports whether an upload in the embedded registry is that of a blob which this site still wants. In doubt it is.
func (a *Agent) isResumable(repo, id string) bool {
	digest, err := a.deliverer.BlobOfUpload(id)
	if digest == "" {
		return err != nil
	}
	wanted, err := a.collection.Keep(repo)
	return err != nil || wanted[digest]
}

// registryMayHaveChanged discards what was concluded from the registry's content before an outage or a loss.
func (a *Agent) registryMayHaveChanged() {
	a.sharing.Forget()
	a.balancer.noteAbsence()
}

// registryIsBack resumes the work after an outage, in which the registry may have changed in any way.
func (a *Agent) registryIsBack() {
	a.registryMayHaveChanged()
	a.refs.Rejoin()
	a.queue.Hurry()
	a.queue.Wake(queue.Registry)
	a.history.Stale.Set()
}

// buildReports creates the parts that say how this site is.
func (a *Agent) buildReports() error {
	certificates := map[string]func() *tls.Certificate{"http": a.httpCert.Load, "registry": a.registryCert}
	a.health = &report.Health{
		Version: a.Version, Incarnation: a.Store.Incarnation(), OpenSince: a.RegistryOpenSince, Config: a.Config, Env: a.env,
		Identity: a.Identity, Node: a.member, Fetcher: a.sites.Fetcher, Publisher: a.publisher, Desired: a.desired,
		Refs: a.refs, Checks: a.Checks, Existing: &a.history.Existing, Explainer: a.explainer, Changed: a.report,
		Boot: a.loader, Sweeper: a.sweeper, Faults: a.faults, Issuer: a.issuer, Purger: a.purger, Throttle: a.throttle,
		Expiring: report.Expiring{Certificates: certificates, Harbor: a.webhooks.Harbor, NoteRobot: a.harborGuard.NoteOwnRobot},
		Projects: a.projects.Last, Pull: a.pullState, CatchingUp: a.balancer.catchingUp, Leftovers: a.leftovers.Report,
		NoClients: a.whyNoClients, Notify: a.notify, Logger: a.Logger,
	}
	measures := &report.Measures{
		Version: a.Version, Config: a.Config, Env: a.env, Identity: a.Identity, Node: a.member, Refs: a.refs,
		Checks: a.Checks, Spool: a.Store.Spool(), Existing: &a.history.Existing, Tracer: a.Tracer, Overview: a.overview,
		Certificates: certificates,
	}
	return measures.Register(a.Metrics, a.Counts)
}
