package report

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
)

// A condition is something that is wrong at this site now. Each condition has its own cause, and is detected
// independently of the others. Nothing is stored: after a restart, the site detects its conditions again.
// DESIGN.md of package status explains how to add a condition.
//
// In a report, a condition is a treev1.Trouble, which has a cause, a summary and a fix. Some conditions come
// from pending refs, which are refs that differ from the catalog or whose push is not published yet.

// maxConditions limits the number of conditions in a report. Leaders do not keep more than that.
const maxConditions = 8

// conditions is the list of a site's conditions. It contains each cause once, and begins with the most basic
// cause.
type conditions []condition

// condition is an entry in that list.
type condition struct {
	*treev1.Trouble
	reason *sentence.Sentence // the summary with details, such as the ref and the next attempt
}

// add adds a condition whose reason is the summary of t. It does nothing if t is nil.
func (c *conditions) add(t *treev1.Trouble) { c.addDetailed(t, causes.Summary(t)) }

// addDetailed adds a condition with the given reason. It does nothing if t is nil, or if its cause is already
// listed.
func (c *conditions) addDetailed(t *treev1.Trouble, reason *sentence.Sentence) {
	if t == nil {
		return
	}
	isListed := slices.ContainsFunc(*c, func(x condition) bool { return causes.Exact(x.Trouble) == causes.Exact(t) })
	if !isListed {
		*c = append(*c, condition{proto.CloneOf(t), reason}) // other parts of the agent may also use t
	}
}

// addRef adds the condition of a pending ref. If the ref's report names no cause, the cause is "degraded".
func (c *conditions) addRef(p *treev1.PendingRef, reason *sentence.Sentence) {
	fallback := causes.New(string(states.Degraded), reason, nil /* fix */)
	c.addDetailed(cmp.Or(causes.PendingProblem(p), fallback), reason)
}

// conditions detects the conditions of this site. h is the report that is being built, and pending counts the
// site's pending refs. The order of the checks matters: the first error in the list sets the site's state.
func (r *Health) conditions(h *treev1.SiteHealth, pending *Tally) (c conditions) {
	r.addMembership(&c)
	r.addStorage(&c)
	r.addDeliveries(&c, h, pending)
	r.addVerifierFailure(&c)
	r.addUploadFailure(&c)
	r.addSurroundings(&c)
	c.add(r.Upgrader.Condition())
	for _, t := range r.Boot.Notices() {
		c.add(t)
	}
	return c
}

// addDeliveries adds the conditions that concern what the site delivers and publishes.
func (r *Health) addDeliveries(c *conditions, h *treev1.SiteHealth, pending *Tally) {
	// A site of headquarters is "unofficial" while headquarters is suspended, or after a restore until a group
	// follows it. Like a witness, such a site skips these checks.
	if r.Config.Witness() || r.Node.Unofficial() {
		return
	}
	// While the site is starting, its catalog may be out of date, so the checks that depend on it are skipped.
	if h.GetStarting() {
		r.addFailures(c, h, pending)
		return
	}

	r.addSettings(c)
	r.addFailures(c, h, pending)
	r.addDecisions(c, pending)
}

// addVerifierFailure adds a condition if a verifier does not work, also while no push waits for it.
func (r *Health) addVerifierFailure(c *conditions) {
	if err := r.Admission.Failure(); err != nil {
		c.add(r.Explainer.ExplainWithError(err))
	}
}

// addSurroundings adds the conditions that concern the load balancer, the clock, the notifications and the backups.
func (r *Health) addSurroundings(c *conditions) {
	if why := r.NoClients(); why != nil {
		c.add(causes.New(cause.NoClients, sentence.New("no-clients", "the load balancer sends it no clients: %s", why),
			sentence.New("fix-no-clients", "remove that reason; the master then gets clients again by itself")))
	}
	if clockError := r.Env.ClockDoubt(); clockError != nil {
		c.add(causes.Clock(r.Config.Site, clockError))
	}
	if failures := r.Notify.Failures(); failures != nil {
		c.add(causes.New(cause.NotifyFails, failures, notify.FailureFix))
	}
	if why := r.backupFailure.Load(); why != nil && *why != "" {
		c.add(causes.New(cause.BackupFails, sentence.New("backup-fails", "its backups keep failing: %s", sentence.Quote(*why)),
			sentence.New("fix-backup-fails", "fix that, and make a backup there; journalctl -u fanout-backup has the timer's output")))
	}
}

// canFindAllConditions reports whether the site can run all its checks now. Otherwise it may have conditions
// that it does not list.
func (r *Health) canFindAllConditions(h *treev1.SiteHealth) bool {
	return !h.GetStarting() && !r.Node.Unofficial() && r.Checks.State().Err == nil
}

// addMembership adds the conditions that keep this site from taking its part in its group.
func (r *Health) addMembership(c *conditions) {
	if r.Node.Removed() {
		c.add(causes.New(cause.NotMember, sentence.Quote(r.Node.RemovedReason()),
			sentence.New("fix-removed", "run fanoutctl member add %s %s at a member", r.Config.Site, r.Config.Raft.Advertise)))
	}
	// "Estranged" means that the group on this leader's disk is not the configured group.
	if why := r.Node.Estranged(); why != "" {
		c.add(causes.New(cause.NotMember, sentence.Quote(why),
			sentence.New("fix-estranged", "check raft.members in the configuration of all members")))
	}

	c.add(r.Boot.Problem())
	if r.Config.Raft.Standby && r.Issuer.StandbyProblem() != nil {
		c.add(causes.New(cause.StandbyNotReady, r.Issuer.StandbyProblem(), nil /* fix */))
	}
}

// addStorage adds a condition if the registry fails, and another if the raft log can't be written.
func (r *Health) addStorage(c *conditions) {
	if err := r.Checks.State().Err; err != nil && !r.Config.Witness() {
		t := r.Explainer.ExplainWithError(err)
		retry := sentence.New("asked-each-second", "asked again every second")
		if e, ok := errors.AsType[*registry.Error](err); ok && !e.NextLogin.IsZero() {
			retry = sentence.New("next-login", "next try at %s", formatClock(e.NextLogin))
		}
		c.addDetailed(t, sentence.Join(causes.Summary(t), retry))
	}

	if err := r.Node.DiskTrouble(); err != nil {
		t := r.Explainer.ExplainWithError(err)
		c.addDetailed(t, sentence.New("raft-log-fails", "raft log: %s; written again every second", causes.Summary(t)))
	}
}

// addUploadFailure adds a condition if the registry can't store anything, which makes the site count as
// offline. It adds nothing if another condition covers the failure.
func (r *Health) addUploadFailure(c *conditions) {
	checked := r.Checks.State()
	if checked.UploadErr == nil {
		return
	}
	if checked.Err != nil || r.NoClients() != nil {
		return // the whole registry fails, or the site gets no clients: each of these is a condition already
	}
	isExplained := slices.ContainsFunc(*c, func(x condition) bool { return causes.SuggestsNoStorage(x.Trouble) })
	if !isExplained {
		c.add(r.Explainer.ExplainWithError(checked.UploadErr))
	}
}

// addSettings adds the conditions that concern differences between this site's configuration and the settings
// of its group.
func (r *Health) addSettings(c *conditions) {
	if site := setup.MemberIgnoringTags(r.Config, r.Desired); site != "" {
		c.add(causes.New(cause.ConfigurationDiffers, sentence.New("tags-ignored", "subscribe.tags is set, but the agent of %s "+
			"is too old for it, so the group may get all tags; upgrade that agent", site), causes.Upgrade(site)))
	}

	awaitsApproval := causes.SubscriptionWaits(r.Desired.SubscriptionLoss())
	c.add(awaitsApproval)

	// Do not report the same difference twice: a subscription that waits for approval is also a setting that
	// differs.
	key := setup.DifferentSetting(r.Config, r.Desired)
	if key != "" && awaitsApproval == nil {
		c.add(causes.New(cause.ConfigurationDiffers,
			sentence.New("setting-differs", "the configuration differs from the group's settings in %s", key),
			sentence.New("fix-setting-differs", "set %s to the same in the configuration of all members, and restart them", key)))
	}
}

// addFailures adds a condition for each cause of failing purges, deliveries, pushes or sweeps.
func (r *Health) addFailures(c *conditions, h *treev1.SiteHealth, pending *Tally) {
	// While the whole registry fails, report only the failures that are independent of the registry's failure.
	// Such a failure, for example a full quota, blocks one image until a person acts.
	checked := r.Checks.State()
	registryWorks := checked.Err == nil
	isIndependent := func(t *treev1.Trouble) bool { return registryWorks || causes.LastsForImage(t) }

	for _, p := range h.GetPurges().GetOpen() {
		// PurgeKept is no failure: a site must keep the content that a published tag needs.
		t := p.GetTrouble()
		if p.GetState() != states.PurgeKept && isIndependent(t) {
			c.addDetailed(t, sentence.New("purged-image-stays", "a purged image is still here: %s", causes.Summary(t)))
		}
	}

	// Each entry has all refs that fail with one cause. The first ref serves as the example.
	for _, refs := range pending.failed.sorted() {
		ref, p, _ := refs.Min()
		switch {
		case !isIndependent(p.GetTrouble()):
			// The condition of the registry covers this failure.
		case states.Of(p) == states.Unpublished:
			c.addRef(p, describeUnpublished(ref, p, refs.Len()))
		case r.Config.Headquarters() && cause.IsContentLost(causes.Exact(p.GetTrouble())):
			c.add(causes.ImagesLost(causes.Exact(p.GetTrouble()), refs.Keys()))
		default:
			c.addRef(p, describeFailure(ref, p, refs.Len()))
		}
	}

	if err := checked.SweepErr; err != nil && registryWorks {
		c.addDetailed(r.Explainer.ExplainWithError(err),
			sentence.New("sweep-fails", "sweep: %s; next attempt at %s", r.Explainer.Describe(err), formatClock(checked.NextSweep)))
	}
}

// addDecisions adds the conditions that last until a person makes a decision.
func (r *Health) addDecisions(c *conditions, pending *Tally) {
	if n := r.Publisher.HeldDeletions(); n > 0 {
		c.add(causes.New(cause.DeletionWaits, sentence.New("deletions-wait",
			"deletions here that wait for approval: %s; see 'fanoutctl deletions list' and publish.deleteLimit", n),
			nil /* fix */))
	}
	if n := r.countLostPushes(); n > 0 {
		c.add(causes.New(cause.Conflict, describeLost(n), nil /* fix */))
	}
	c.add(causes.Undecided(r.Node.Catalog()))

	for _, refs := range pending.drifted.sorted() {
		ref, p, _ := refs.Min()
		c.addRef(p, describeDrift(ref, p, refs.Len()))
	}

	c.add(causes.NewerSettings(r.Node.Catalog(), r.Config.Group))
}

// fill writes the first maxConditions conditions into a report. The first condition whose severity is Error
// becomes h.Trouble and determines the site's state. All others are listed in h.OtherTroubles.
//
// complete is the result of canFindAllConditions. h.AllTroubles is set if the report lists every condition of
// the site.
func (c conditions) fill(h *treev1.SiteHealth, complete bool) {
	h.AllTroubles = complete && len(c) <= maxConditions

	for _, x := range c[:min(len(c), maxConditions)] {
		exact := causes.Exact(x.Trouble)
		isFirstError := h.Trouble == nil && problem.KindOf(exact).Severity == problem.Error
		if !isFirstError {
			h.OtherTroubles = append(h.OtherTroubles, causes.New(exact, x.reason, causes.Fix(x.Trouble)))
			continue
		}

		h.Trouble = x.Trouble
		setState(h, states.Degraded, x.reason)
		if exact == cause.Conflict {
			h.State = string(states.Conflict)
		}
	}
}

// conditionStarts maps each cause in the last report to the time at which it began. The time of the site's
// state is not enough, because a site can stay degraded while its causes change.
type conditionStarts map[string]*timestamppb.Timestamp

// setSince sets the start time of each condition in a report, and returns the start times to use for the next
// report.
func (earlier conditionStarts) setSince(h *treev1.SiteHealth, now time.Time) conditionStarts {
	current := conditionStarts{}
	for _, t := range append([]*treev1.Trouble{h.GetTrouble()}, h.GetOtherTroubles()...) {
		if t != nil {
			t.Since = cmp.Or(earlier[causes.Exact(t)], timestamppb.New(now))
			current[causes.Exact(t)] = t.GetSince()
		}
	}
	return current
}
