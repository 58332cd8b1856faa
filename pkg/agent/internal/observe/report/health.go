// Package report publishes the state of this site: to its group in a health report, and to Prometheus as
// metrics. It only reads the other parts of the agent.
package report

import (
	"context"
	"crypto/x509"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/publish"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/upgrader"
	"github.com/fanout-io/fanout/pkg/agent/internal/retention/purge"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/boot"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// minReportInterval is the shortest time between two health reports.
	minReportInterval = 200 * time.Millisecond
	// pauseFactor is the minimum pause after a report, as a multiple of the time that it took to build the report.
	pauseFactor = 4
	// repeatInterval is the time after which a report is sent again although it has not changed.
	repeatInterval = 5 * time.Second
	// diskInterval is the time between two measurements of the free space.
	diskInterval = 10 * time.Second
)

// Health reports the state of this site to its group.
//
// A report has two parts. The SiteHealth describes the whole site, including its conditions, and Describe
// builds it again for each report. The ledger lists the pending refs, which are refs that differ from the
// catalog or whose push is not published yet. There can be very many, so Run only applies their changes.
type Health struct {
	// Version is the version of the software.
	Version string
	// Incarnation is the ID of this site's data directory.
	Incarnation string
	// OpenSince is the time since which everybody can push to the embedded registry. It is zero if a push needs a
	// login.
	OpenSince time.Time

	Config    *config.Config
	Env       *env.Env
	Identity  *identity.Source // nil without TLS
	Node      *member.Member
	Boot      *boot.Loader
	Fetcher   *transfer.Fetcher
	Publisher *publish.Publisher
	Admission *admission.Checker
	Desired   *desired.View
	Refs      *refs.Table
	Checks    *local.Checks
	Existing  *history.Existing
	Sweeper   *sweep.Sweeper
	Faults    *faults.Known
	Purger    *purge.Purger
	Throttle  *budgets.Throttle
	Upgrader  *upgrader.Upgrader // nil without a launcher
	Issuer    *issuer.Service
	Explainer *causes.Explainer
	Notify    *notify.Targets
	Expiring  Expiring

	// These functions return values for the report:
	//
	//   - Projects: the projects of the site's Harbor.
	//   - Pull: which of the settings for pulls the site has applied.
	//   - CatchingUp: whether the site was away, and may still lack images that were published meanwhile.
	//   - Leftovers: the tags that the site still serves, although its group no longer wants them.
	Projects   func() *treev1.HarborProjects
	Pull       func() *treev1.PullState
	CatchingUp func() bool
	Leftovers  func() *treev1.Leftovers

	// NoClients returns why a load balancer sends no clients to this site, or nil if there is no such reason.
	NoClients func() *sentence.Sentence

	Logger *slog.Logger
	// Changed is notified when the site has something new to report.
	Changed wait.Notifier

	started atomic.Bool
	// backupFailure is the reason why backups keep failing, if they do. It is updated when the disks are measured.
	backupFailure atomic.Pointer[string]

	// Only Run uses the remaining fields.

	// measuredAt is when the next three fields were last read.
	measuredAt             time.Time
	dataDisk, registryDisk *treev1.Disk
	// safekeeping has the time of the last backup, and checksums of what all members of headquarters must
	// share.
	safekeeping *treev1.Safekeeping

	// issuers caches the key IDs of the authorities behind the certificate issuedLeaf.
	issuedLeaf *x509.Certificate
	issuers    []uint32

	// state is the site's state in the last report, and stateSince is when that state began.
	state      string
	stateSince *timestamppb.Timestamp
	// starts has the time at which each condition of the last report began.
	starts         conditionStarts
	last           sentReport
	detailThrottle detailThrottle

	// ledger contains the pending refs as they are reported, and tally counts them.
	ledger *tree.Ledger
	tally  Tally
	// fetching contains the refs for which a blob was being fetched at the last report.
	fetching []catalog.Ref
}

// sentReport is a report, with the catalog and the time at which it was sent.
type sentReport struct {
	health  *treev1.SiteHealth
	catalog *catalog.Snapshot
	at      time.Time
}

// isOutdated reports whether a new report must be sent, given the current health and catalog.
func (s sentReport) isOutdated(health *treev1.SiteHealth, snap *catalog.Snapshot) bool {
	return snap != s.catalog || time.Since(s.at) >= repeatInterval || !proto.Equal(health, s.health)
}

// Started reports whether this site has processed the records that it had before it was started.
func (r *Health) Started() bool { return r.started.Load() }

// Run reports the state of this site to the group whenever it changes, until ctx ends.
func (r *Health) Run(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	r.detailThrottle = detailThrottle{isInRollout: r.inRollout}
	r.ledger = tree.NewLedger(r.Config.Group)
	r.state = ""
	r.stateSince = timestamppb.New(r.Env.Now())

	for {
		began := time.Now()
		r.sendIfChanged()

		// Pause for longer if the report took long to build, which happens with very many changes.
		notBefore := time.Now().Add(max(minReportInterval, pauseFactor*time.Since(began)))
		select {
		case <-ctx.Done():
			return
		case <-r.Changed:
		case <-tick.C:
		}
		if early := time.Until(notBefore); early > 0 && !wait.Sleep(ctx, early) {
			return
		}
	}
}

// sendIfChanged builds a report, and sends it unless the last report is still up to date.
func (r *Health) sendIfChanged() {
	// These facts describe the pending refs, so they must be read before the refs.
	starting := r.isStarting()
	comparing := r.Sweeper.Comparing()
	coverage := r.Refs.Coverage()
	probeRef := r.Refs.LinkProbe()

	pending, revision := r.takeChanges()
	dropLinkProbe(pending, probeRef)
	rate := r.rate()
	if !r.Config.Headquarters() {
		// The report crosses a link, so delay the changes that concern only details, such as progress.
		rate = r.detailThrottle.holdBack(pending, rate)
	}

	snap := r.Node.Catalog()
	refsChanged := r.updateLedger(snap, pending)

	health := r.Describe(&r.tally, revision, starting)
	health.Rate = rate
	r.addCoverage(health, coverage, comparing)
	r.addStartTimes(health)
	r.addResources(health)

	if refsChanged || r.last.isOutdated(health, snap) {
		r.last = sentReport{health, snap, time.Now()}
		r.Node.ReportLedger(health, r.ledger)
	}
}

// dropLinkProbe removes from pending the attempt that only tests whether a budget still stops the link, as long as
// no byte has arrived. The ref will probably wait again at once. Its start and its end would then send two reports
// over the stopped link.
func dropLinkProbe(pending changes, probeRef catalog.Ref) {
	if p := pending[probeRef]; p.GetState() == refs.Delivering && p.GetBlob().GetHave() == 0 {
		delete(pending, probeRef)
	}
}

// updateLedger applies the changes of refs to the ledger and to the tally. It reports whether the ledger has changed.
func (r *Health) updateLedger(snap *catalog.Snapshot, pending changes) (changed bool) {
	r.ledger.Update(snap, pending, func(previous, current *treev1.PendingRef) {
		r.tally.replace(previous, current)
		changed = true
	})
	return changed
}

// addCoverage adds to a report how far it covers the catalog. A site that has no pending work is still not synced
// while records are missing, or while the sweep is comparing the registry with the catalog.
func (r *Health) addCoverage(health, coverage *treev1.SiteHealth, comparing bool) {
	health.Deferred = coverage.GetDeferred()           // the records that the site has put off
	health.EpochChecksum = coverage.GetEpochChecksum() // the epoch to which the revision belongs
	health.Received = coverage.GetReceived()           // the repositories whose records it has received

	if states.OfSite(health) != states.Synced {
		return
	}
	switch {
	case r.Node.ExpectsMore(health.Received):
		setState(health, states.Behind, sentence.New("subscription-grows",
			"the group subscribes to more repositories, and has not received all their records yet"))
	case comparing:
		setState(health, states.Syncing, sentence.New("comparing", "the registry is being compared with the catalog"))
	}
}

// addStartTimes adds to a report when its state began, and when each of its conditions began.
func (r *Health) addStartTimes(health *treev1.SiteHealth) {
	if health.GetState() != r.state {
		r.state = health.GetState()
		r.stateSince = timestamppb.New(r.Env.Now())
	}
	health.StateSince = r.stateSince
	r.starts = r.starts.setSince(health, r.Env.Now())
}

// inRollout reports whether a rollout may be waiting for a ref. That is the case if the ref's record has
// releases. A release is an entry of a record that gives some groups another image.
func (r *Health) inRollout(p *treev1.PendingRef) bool {
	rec, _ := r.Node.Catalog().Get(catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()})
	return len(rec.GetReleases()) > 0
}

// rate returns the bytes per second at which this site receives content.
func (r *Health) rate() int64 {
	if len(r.Fetcher.Active()) == 0 {
		return 0 // the fetcher's rate is an average of the last seconds, so it may not be 0 yet
	}
	return r.Fetcher.Rate()
}

// takeChanges returns the reports of the refs that may have changed since the last call, and the revision up
// to which every record is either delivered or pending. It adds to each delivery the progress of the blob that
// it is waiting for.
func (r *Health) takeChanges() (changes, uint64) {
	transfers := source.Transfers(r.Fetcher.Active())
	fetchingBefore := r.fetching
	r.fetching = nil
	for _, f := range transfers {
		r.fetching = append(r.fetching, catalog.Ref{Repository: f.Request.Repository, Tag: f.Request.Tag})
	}

	// Include the refs that are being fetched, or were at the last call, since their progress may have
	// changed.
	pending, revision := r.Refs.TakeChanges(append(fetchingBefore, r.fetching...)...)

	// r.fetching[i] is the ref of transfers[i]. If a ref has several transfers, the first one counts.
	for i, ref := range r.fetching {
		p := pending[ref]
		if p == nil || p.GetBlob() != nil || !states.Of(p).Is(states.Delivering, states.Waiting) {
			continue
		}
		p = proto.CloneOf(p) // other goroutines read the original
		p.Blob = source.BlobProgress(transfers[i])
		pending[ref] = p
	}
	return pending, revision
}

// isStarting reports whether this site is still processing the records that it had before it was started. The
// first time that the answer is false, it sets r.started. From then on, the answer stays false.
func (r *Health) isStarting() bool {
	if r.started.Load() {
		return false
	}
	if !r.Node.Replayed() {
		return true
	}

	// Get the catalog only now, after the raft log was replayed. The site is starting until it has processed
	// all records of that catalog, with two exceptions: the group is receiving its catalog again (a resync),
	// or the site has put off records because there are too many.
	snap := r.Node.Catalog()
	hasUnprocessedRecords := snap.Resyncing() == "" && r.Refs.Reached() < snap.Position().GetRevision()
	if hasUnprocessedRecords && !r.Refs.HasDeferred() {
		return true
	}

	r.started.Store(true)
	return false
}

// Describe builds a report of this site. pending counts its pending refs, revision is the revision that it has
// reached, and starting is the result of isStarting.
func (r *Health) Describe(pending *Tally, revision uint64, starting bool) *treev1.SiteHealth {
	checked := r.Checks.State()
	health := &treev1.SiteHealth{
		Site:               r.Config.Site,
		Group:              r.Config.Group,
		Registry:           r.Explainer.Address,
		RegistryType:       r.Config.Registry.Type,
		RegistryOk:         !r.Config.Witness() && checked.Err == nil,
		Revision:           revision,
		Rate:               r.rate(),
		FabricAddress:      r.Config.Fabric.Advertise,
		Version:            r.Version,
		Incarnation:        r.Incarnation,
		Starting:           starting,
		RegistryOpen:       r.Config.OpenRegistry(),
		RegistryOpenSince:  wording.Timestamp(r.OpenSince),
		ExistingImages:     uint64(r.Existing.Images.Load()),
		ExistingSince:      wording.Timestamp(r.Existing.Since()),
		Platforms:          strings.Fields(r.Desired.Platforms.String()),
		SharesRegistryWith: r.Desired.SharingMembers(),
		Compared:           wording.Timestamp(r.Publisher.PolledAt()),
		Shadow:             r.Desired.ShadowReport(),
	}
	if checked.Err != nil {
		health.RegistryFailingSince = wording.Timestamp(checked.Since)
	}

	health.Purges = r.Purger.Report()
	health.Upgrade = r.Upgrader.Report()
	health.Sending = r.Throttle.Sending()
	health.Projects = r.Projects()
	health.PullNeedsLogin = r.Config.Registry.Auth.Enabled() && !r.Config.Registry.Auth.AnonymousPull
	health.Pull = r.Pull()
	health.Leftovers = r.Leftovers()
	health.HasClusters = len(r.Node.Catalog().Clusters()) > 0
	health.CatchingUp = r.CatchingUp()
	health.ReadOnlySince = wording.Timestamp(checked.ReadOnlySince)
	r.Publisher.ReportWebhooks(health)
	AddNames(health, r.Config)
	for _, f := range r.Faults.All() {
		health.Faults = append(health.Faults, f.Text)
	}

	health.BytesLeft = pending.bytesLeft
	health.Unpublished = uint64(pending.unpublished)
	health.AcceptedMissing = uint64(pending.acceptedMissing)
	health.AcceptedChanged = uint64(pending.acceptedChanged)

	// A condition with the severity of an error sets the state. Otherwise the progress of the deliveries does.
	found := r.conditions(health, pending)
	found.fill(health, r.canFindAllConditions(health))
	if health.GetState() == "" {
		r.setProgress(health, pending)
	}
	return health
}

// Conditions returns a report with the site's current conditions, except for the conditions of its pending
// refs. The report's revision and its counts of refs are 0.
func (r *Health) Conditions() problem.Report {
	starting := !r.Node.Replayed()
	return r.Describe(&Tally{}, 0 /* revision */, starting)
}

// AddNames adds to a report the rules by which the site renames repositories in its registry (registry.names).
func AddNames(h *treev1.SiteHealth, cfg *config.Config) {
	for _, r := range cfg.Registry.Names.List() {
		h.RegistryNames = append(h.RegistryNames, &treev1.RegistryName{Match: r.Match, As: r.As})
	}
}
