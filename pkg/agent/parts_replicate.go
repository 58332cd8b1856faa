package agent

import (
	"context"
	"errors"

	"golang.org/x/time/rate"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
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
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// buildReplicate creates the parts of the main path, which keeps the registry equal to the catalog.
func (a *Agent) buildReplicate() error {
	if err := errors.Join(a.buildSources(), a.openHistory()); err != nil {
		return err
	}

	a.buildDeliverer()
	a.buildAuditor()
	a.buildHolds()
	a.buildAdmission()
	if err := errors.Join(a.openPublisher(), a.deliverer.LoadSkipped()); err != nil {
		return err
	}

	a.buildReconciler()
	a.buildWorkFinders()
	return nil
}

// buildSources creates the parts that fetch content and serve it to other sites.
func (a *Agent) buildSources() (err error) {
	a.download = rate.NewLimiter(rate.Inf, 0)
	a.upload = rate.NewLimiter(rate.Inf, 0)
	a.setLimits(a.Config.Limits)

	a.neighbors = &source.Neighbors{
		Config:   a.Config,
		Node:     a.Node,
		Names:    a.Names.Rules,
		Dial:     a.Peers.Transfer,
		DialMore: a.Peers.TransferOn,
		Env:      a.env,
	}
	a.content = &source.Local{
		Registry:        a.registry,
		Checks:          a.Checks,
		Store:           a.Store,
		CatalogName:     a.Names.CatalogName,
		Platforms:       a.desired.Platforms,
		ManifestLimiter: source.NewManifestLimiter(),
		Logger:          a.Logger,
	}
	a.sites, err = source.NewSites(a.neighbors, a.content, a.refs, transfer.FetcherConfig{
		Download: a.download,
		// A fetch may rebuild its blob from a delta. a.deltas is created later, because it needs the fetcher
		// to fetch the delta.
		Rebuild:    func(ctx context.Context, r *transfer.Rebuild) error { return a.deltas.Rebuild(ctx, r) },
		Logger:     a.Logger,
		Registerer: a.Metrics,
	})
	if err != nil {
		return err
	}

	server := &source.Server{Sites: a.sites, Desired: a.desired}
	if err := a.buildOnDemand(server); err != nil {
		return err
	}
	if err := a.buildTransferServer(server); err != nil {
		return err
	}
	a.buildUpgrader(server)
	a.buildThrottle()
	return nil
}

// buildOnDemand creates the part that serves pulls of images which this site does not keep, by fetching them
// on demand.
func (a *Agent) buildOnDemand(server *source.Server) error {
	a.onDemand = ondemand.New(ondemand.Deps{
		Config:  a.Config,
		Env:     a.env,
		Node:    a.member,
		Desired: a.desired,
		Names:   a.Names,
		Content: server,
		Disk:    a.space,
		// The follower is created later, because it needs the publisher, which needs the sources.
		Queue:  func(snap *catalog.Snapshot, record *catalogv1.Record) { a.follower.QueueRecord(snap, record) },
		Report: a.reportDue,
		Logger: a.Logger,
	})

	if a.Embedded == nil {
		return nil
	}
	return a.onDemand.Register(a.Metrics)
}

// buildTransferServer creates the server that sends blobs and deltas to other sites.
func (a *Agent) buildTransferServer(server *source.Server) (err error) {
	a.deltas, err = deltas.New(deltas.Deps{
		Config:   a.Config,
		Content:  server,
		Metrics:  a.Metrics,
		Logger:   a.Logger,
		DiskFull: func() bool { return a.space.DataRoom() < 0 },
		// a.meter counts the traffic of this site. openPeers has created it already.
		Saved: func(n int64) {
			a.Counts.Saved.WithLabelValues(telemetry.SavedDelta).Add(float64(n))
			a.meter.AddSaved(n)
		},
	})
	if err != nil {
		return err
	}

	a.transfer, err = server.Transfer(transfer.ServerConfig{
		Upload:     a.upload,
		Deltas:     a.deltas,
		Logger:     a.Logger,
		Registerer: a.Metrics,
	})
	return err
}

// buildThrottle creates the throttle that applies the bandwidth budgets. It belongs with the parts of buildSite,
// but it is created here because it controls the fetcher and the transfer server.
func (a *Agent) buildThrottle() {
	a.throttle = &budgets.Throttle{
		Config:  a.Config,
		Env:     a.env,
		Node:    a.member,
		Fetcher: a.sites.Fetcher,
		Server:  a.transfer,
		Report:  a.reportDue,
		Queue:   a.queue,
		Logger:  a.Logger,
	}
}

// openHistory loads the stored facts about the earlier content of this site's registry.
func (a *Agent) openHistory() (err error) {
	a.history, err = history.Open(history.Deps{
		Config:      a.Config,
		Env:         a.env,
		Registry:    a.registry,
		Store:       a.Store,
		Desired:     a.desired,
		Refs:        a.refs,
		Watch:       a.Node.Watch,
		Suspended:   a.member.Suspended,
		NoteMissing: a.explainer.NoteMissing,
		OnLost:      a.registryMayHaveChanged,
		Report:      a.reportDue,
		Events:      a.Events,
		Logger:      a.Logger,
	})
	return err
}

// buildDeliverer creates the deliverer, which writes images to the registry.
func (a *Agent) buildDeliverer() {
	a.deliverer = &deliver.Deliverer{
		Config:           a.Config,
		Env:              a.env,
		Registry:         a.registry,
		Store:            a.Store,
		Desired:          a.desired,
		Refs:             a.refs,
		Node:             a.Node,
		Source:           source.Chain{a.content, a.sites},
		Queue:            a.queue,
		MergeInput:       a.history.MergeInput,
		HasImage:         a.content.HasAll,
		ManifestLimiter:  a.content.ManifestLimiter,
		Underway:         new(deliver.Underway),
		Deltas:           a.deltas,
		RecheckSharing:   a.sharing.Recheck,
		Counts:           a.Counts,
		Events:           a.Events,
		Tracer:           a.refTracer(),
		Logger:           a.Logger,
		Disk:             a.space,
		Window:           a.sites.Window,
		IsCachedOnDemand: a.sites.IsCachedOnDemand,
		Reorder:          a.sites.Fetcher.Reorder,
		CloseProject:     a.harborGuard.BeforeDelivery,
		Remote:           a.remote,
		Dates: &holds.Dates{
			Config:   a.Config,
			Env:      a.env,
			Registry: a.registry,
			Content:  a.content,
			Desired:  a.desired,
			Refs:     a.refs,
			Due:      queue.NewQueue(),
			Logger:   a.Logger,
		},
	}
}

// buildAuditor creates the auditor, which checks and repairs the registry's content.
func (a *Agent) buildAuditor() {
	a.auditor = &audit.Auditor{
		Config:       a.Config,
		Env:          a.env,
		Registry:     a.registry,
		Store:        a.Store,
		Desired:      a.desired,
		Refs:         a.refs,
		Content:      a.content,
		Sites:        a.sites,
		HoldContent:  a.deliverer.HoldContent,
		Failures:     a.queue.Failures,
		FirstSweep:   a.Checks.FirstSweep(),
		Summarize:    a.explainer.Summarize,
		ScrubMetrics: a.Counts.Scrub,
		Events:       a.Events,
		Logger:       a.Logger,
	}
}

// buildHolds creates the parts that protect images from garbage collection.
func (a *Agent) buildHolds() {
	a.holds = &holds.Reconciler{
		Config:    a.Config,
		Env:       a.env,
		Node:      a.member,
		Registry:  a.registry,
		Desired:   a.desired,
		Refs:      a.refs,
		Names:     a.Names,
		Queue:     a.queue,
		Explainer: a.explainer,
		Events:    a.Events,
		Logger:    a.Logger,
	}
	if a.Embedded == nil {
		return
	}

	a.countCollection = holds.CollectionReporter(a.Metrics)
	a.collection = &holds.Collection{
		Desired:  a.desired,
		Refs:     a.refs,
		Names:    a.Names,
		Store:    a.Store.Store,
		Checks:   a.Checks,
		Underway: a.deliverer.Underway.AddDigests,
		Holds:    a.registry.Holds,
	}
}

// buildAdmission creates the part that runs the verifiers.
func (a *Agent) buildAdmission() {
	sharing := func() (sites []string) {
		for _, peer := range a.member.Roster().Sharing {
			sites = append(sites, peer.Site)
		}
		return sites
	}

	deps := admission.Deps{
		Config:  a.Config,
		Env:     a.env,
		Node:    a.member,
		Members: admission.Members{Registries: a.desired.Registries, Sharing: sharing, Ask: a.router.FirstPublishAnswer},
		Wake:    a.queue.Add,
		Report:  a.reportDue,
		Events:  a.Events,
		Logger:  a.Logger,
	}
	// The field is an interface, so a nil pointer in it would not equal nil.
	if a.registry != nil {
		deps.Registry = a.registry
	}
	a.admission = admission.New(deps)
}

// openPublisher creates the publisher, which writes the changes of the registry to the catalog.
func (a *Agent) openPublisher() (err error) {
	a.publisher, err = publish.Open(publish.Deps{
		Config:     a.Config,
		Env:        a.env,
		Registry:   a.registry,
		Checks:     a.Checks,
		Content:    a.content,
		Store:      a.Store,
		Desired:    a.desired,
		Refs:       a.refs,
		Node:       a.member,
		History:    a.history,
		Deliverer:  a.deliverer,
		Queue:      a.queue,
		Policies:   a.faults.Policies,
		Admission:  a.admission,
		Promotions: a.promotions,
		// The publisher must distinguish a copy that awaits its purge from a new push of the same image. Only
		// the purger, which is created later, knows whether it has already removed the image at this site.
		HasRemoved:   func(repo, digest string) (bool, error) { return a.purger.HasRemoved(repo, digest) },
		Published:    a.deltas.Published,
		CheckProject: a.projects.BeforePublish,
		Counts:       a.Counts,
		Events:       a.Events,
		Tracer:       a.refTracer(),
		Logger:       a.Logger,
	})
	return err
}

// buildReconciler creates the reconciler, whose workers process the queue, and the parts that monitor the
// registry.
func (a *Agent) buildReconciler() {
	a.monitor = &reconciler.Monitor{
		Ping:        a.Registry.Ping,
		CheckMarker: a.history.CheckMarker,
		Recheck:     wait.NewNotifier(),
		Address:     a.explainer.Address,
		Embedded:    a.Embedded != nil,
		OnRecovery:  a.registryIsBack,
		Checks:      a.Checks,
		Env:         a.env,
		Report:      a.reportDue,
		Events:      a.Events,
		Logger:      a.Logger,
	}
	a.missing = &reconciler.Missing{
		Registry:  a.registry,
		Desired:   a.desired,
		Refs:      a.refs,
		Explainer: a.explainer,
		Queue:     a.queue,
	}

	a.deliveryRefused = wait.NewNotifier()
	reporter := &reconciler.Reporter{
		Config:    a.Config,
		Env:       a.env,
		Refs:      a.refs,
		Explainer: a.explainer,
		DiskError: a.Node.DiskTrouble,
		Recheck:   a.monitor.Recheck,
		Refused:   a.deliveryRefused,
		Counts:    a.Counts,
		Events:    a.Events,
		Logger:    a.Logger,
	}
	a.reconciler = &reconciler.Reconciler{
		Config:       a.Config,
		Env:          a.env,
		Desired:      a.desired,
		Refs:         a.refs,
		Queue:        a.queue,
		Checks:       a.Checks,
		Node:         a.Node,
		Registry:     a.registry,
		Content:      a.content,
		History:      a.history,
		Sharing:      a.sharing,
		Announced:    a.publisher.Announced,
		Deliverer:    a.deliverer,
		Publisher:    a.publisher,
		RepairHolds:  a.auditor.RepairHolds,
		Failed:       reporter.Failed,
		ExplainDrift: a.explainer.ExplainDrift,
		Events:       a.Events,
		Logger:       a.Logger,
	}
}

// buildWorkFinders creates the parts that find work for the reconciler. The work comes from webhooks, from
// changes of the catalog, and from sweeps of the registry.
func (a *Agent) buildWorkFinders() {
	a.webhooks = &reconciler.Webhooks{Config: a.Config, Registry: a.registry, Secret: a.webhookSecret, Logger: a.Logger}

	a.follower = &reconciler.Follower{
		Config:      a.Config,
		Node:        a.Node,
		Desired:     a.desired,
		Refs:        a.refs,
		Names:       a.Names,
		Queue:       a.queue,
		Store:       a.Store,
		Checks:      a.Checks,
		Env:         a.env,
		Own:         a.publisher,
		SweptBefore: a.history.SweptBefore,
		Stale:       a.history.Stale,
		Report:      a.reportDue,
		Events:      a.Events,
		Logger:      a.Logger,
	}
	if a.Registry != nil {
		a.follower.FollowClusters = a.holds.FollowClusters
	}

	a.sweeper = sweep.New(sweep.Deps{
		Config:      a.Config,
		Env:         a.env,
		Registry:    a.registry,
		Checks:      a.Checks,
		Content:     a.content,
		Store:       a.Store,
		Names:       a.Names,
		Desired:     a.desired,
		Refs:        a.refs,
		Baseline:    a.history,
		Node:        a.member,
		Reconciler:  a.reconciler,
		Publisher:   a.publisher,
		Queue:       a.queue,
		CheckMarker: a.history.CheckMarker,
		Stale:       a.history.Stale,
		Report:      a.reportDue,
		Explainer:   a.explainer,
		Counts:      a.Counts,
		Events:      a.Events,
		Logger:      a.Logger,
		Holds:       a.holds,
	})
}

// isResumable reports whether the upload with the given ID in the embedded registry belongs to a blob that
// this site still needs. If an error prevents the answer, it returns true, so that the upload is kept.
func (a *Agent) isResumable(repo, id string) bool {
	digest, err := a.deliverer.BlobOfUpload(id)
	// Without a digest, either the upload is unknown (not resumable) or the lookup has failed (keep the
	// upload).
	if digest == "" {
		return err != nil
	}
	return a.needsBlob(repo, digest)
}

// needsBlob reports whether a repository of the embedded registry should have a blob. If an error prevents the answer,
// it returns true.
func (a *Agent) needsBlob(repo, digest string) bool {
	wanted, err := a.collection.Keep(repo)
	return err != nil || wanted[digest]
}

// lacksBlob reports whether a repository of the embedded registry should have a blob that no repository has yet.
func (a *Agent) lacksBlob(repo, digest string) bool {
	repos, _ := a.Store.BlobRepositories(digest)
	return len(repos) == 0 && a.needsBlob(repo, digest)
}

// registryMayHaveChanged is called after an outage of the registry or a loss of its data. It discards the
// conclusions that were drawn from the registry's earlier content.
func (a *Agent) registryMayHaveChanged() {
	a.sharing.Forget()
	a.balancer.noteAbsence()
}

// registryIsBack resumes the work after an outage of the registry. The registry may have changed in any way
// meanwhile, so it also requests a sweep.
func (a *Agent) registryIsBack() {
	a.registryMayHaveChanged()
	// Refs that have failed take their places again in the order in which tags are put. Then all waiting refs
	// are retried at once.
	a.refs.RejoinOrder()
	a.queue.Hurry()
	a.queue.Wake(queue.Registry)
	// Setting Stale requests the sweep.
	a.history.Stale.Set()
}
