package diagnose

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Explain completes a response whose hops are already set. A hop is the state of the ref at one group on the
// route, and the last hop is the site in question. Explain adds the answer, which describes what keeps the ref
// from the site, and what a person should do about it.
//
// record is the ref's record in this agent's catalog, or nil if there is none. During a rollout, it has
// different images for different groups. projected is the same record, reduced to the image that the site's
// group should serve. imageAnswer has the site's answers about the images of a purge, and is nil without a leader.
func (w *Why) Explain(resp *adminv1.WhyResponse, record, projected *catalogv1.Record, imageAnswer status.ImageAnswer) {
	resp.Digest = catalog.TagDigest(projected)
	resp.Revision = record.GetRevision()
	w.refineHops(resp.GetHops(), record)

	ref := catalog.RefOf(record)
	view := w.Node.Health(ref)
	builder := answerBuilder{
		response:        resp,
		epoch:           w.Node.Catalog().Position().GetEpoch(),
		deleted:         catalog.Tombstone(record),
		origin:          projected.GetOrigin(),
		silentSource:    w.Overview.OnlySite(ref, record),
		recordProblem:   w.problemDelayingRecords,
		hasOtherHistory: w.findOtherHistories(view, resp.GetHops()),
		whyRefused:      func(site string) *treev1.Trouble { return w.whyRefused(view, site) },
	}

	// Complete the site's own hop and the notes, before the answer is built from them.
	siteHop := builder.lastHop()
	var final status.Verdict
	if record != nil {
		final = w.applyFinalVerdict(view, siteHop, record, builder.hasOtherHistory[siteHop.GetGroup()], imageAnswer)
	}
	w.addBudget(resp, record, view.Groups)
	w.adviseOnWave(siteHop, record, w.Overview.Fabric(view))
	if t := problem.Condition(overview.FindSite(view, resp.GetSite()), cause.SubscriptionWaits); t != nil {
		resp.Notes = append(resp.Notes, t.GetSummary()+"; "+t.GetMend())
	}

	builder.build()
	if hasPurge := final.Purge != ""; hasPurge {
		builder.setPurgeAnswer(final, w.Overview.DescribePurge(record).GetKeptBy())
	}
	builder.addUnpublished()
}

// refineHops improves the cause (Trouble) that each hop has reported, with the information that this agent has.
// Each step changes only the causes that it is about.
func (w *Why) refineHops(hops []*adminv1.WhyHop, record *catalogv1.Record) {
	explainHeld := w.Overview.HeldTags().Explainer(record)
	for _, h := range hops {
		h.Want = record.GetRevision()
		h.Trouble = status.CorrectReported(h.GetSite(), h.GetReason(), h.GetTrouble()) // for older agents
		w.addWave(h, record)
		h.Trouble = explainHeld(h.GetTrouble())
		if w.Config.Headquarters() {
			h.Trouble = causes.FrozenAfterRollback(h.GetTrouble(), w.Node.Catalog().RolledBack(h.GetDigest()))
		}
	}
}

// findOtherHistories reports for the group of each hop whether its catalog has another history than this agent's.
func (w *Why) findOtherHistories(view tree.HealthView, hops []*adminv1.WhyHop) map[string]bool {
	hasOtherHistory := map[string]bool{}
	for _, h := range hops {
		// A group that has just followed a restore answers with the new epoch, while its last report still has
		// the old epoch. Such a report is outdated, and does not prove that the group has another history.
		reported := view.Group(h.GetGroup())
		isOutdated := h.GetEpoch() != "" && h.GetEpoch() != reported.GetPosition().GetEpoch()
		hasOtherHistory[h.GetGroup()] = !isOutdated && w.Node.HasOtherHistory(reported)
	}
	return hasOtherHistory
}

// whyRefused returns why the other agents refuse a site. It returns nil unless the site is known, and is silent.
func (w *Why) whyRefused(view tree.HealthView, site string) *treev1.Trouble {
	if h := overview.FindSite(view, site); h == nil || !overview.IsSilent(h) {
		return nil
	}
	return w.Overview.ExclusionProblem(site)
}

// applyFinalVerdict decides the state of a record at the site in question, and writes it into last, the hop of that
// site. The verdict combines the hop with the site's latest report.
//
// otherHistory means that the catalog of the site's group has another history than this agent's catalog.
func (w *Why) applyFinalVerdict(
	view tree.HealthView, last *adminv1.WhyHop, record *catalogv1.Record, otherHistory bool, imageAnswer status.ImageAnswer,
) status.Verdict {
	ref := catalog.RefOf(record)
	fabric := w.Overview.Fabric(view)
	// Replace the fabric's own test, which knows only the reports, and these may be outdated.
	fabric.OtherHistory = func(*treev1.GroupHealth) bool { return otherHistory }

	siteReport := overview.FindSite(view, last.GetSite())
	if siteReport == nil {
		siteReport = &treev1.SiteHealth{Site: last.GetSite(), Group: last.GetGroup()}
	}
	report := fabric.ReportOf(siteReport, ref)
	report.Hop = last
	report.ImageAnswer = imageAnswer

	verdict := fabric.AtWithReport(report, ref, record)
	if onlyRepeatsHop := verdict.Cause == status.Relayed; !onlyRepeatsHop {
		mergeVerdict(last, verdict)
	}
	return verdict
}

// mergeVerdict copies a verdict into a hop, but keeps the hop's earlier cause where that is the better one.
func mergeVerdict(hop *adminv1.WhyHop, verdict status.Verdict) {
	stateBefore := states.Of(hop)
	troubleBefore := hop.GetTrouble()
	copyVerdict(hop, verdict)

	switch {
	case verdict.Purge == states.PurgeWaits && hop.GetAway() != "":
		// The site does not answer, so the problem that it last reported for the purge may be over. Prefer
		// the hop's earlier cause.
		hop.Trouble = cmp.Or(troubleBefore, hop.GetTrouble())
	case stateBefore == verdict.State:
		// The state is unchanged, so keep the hop's earlier cause if the verdict has none.
		hop.Trouble = cmp.Or(hop.GetTrouble(), troubleBefore)
	}
}

// addWave adds details to a hop whose group waits for its wave of a rollout: which wave that is, and what the
// rollout is doing now. It needs the rollout, which only the catalog of headquarters contains.
func (w *Why) addWave(hop *adminv1.WhyHop, record *catalogv1.Record) {
	if !waitsForWave(hop, record) {
		return
	}

	id := newestRolloutID(record)
	storedRollout := w.Node.Catalog().Rollout(id)
	if storedRollout == nil && !w.Config.Headquarters() {
		return
	}

	// If the group has missed the rollout, it waits for no wave, so report that instead.
	labels := rollout.Labels(w.Node.Catalog(), w.Node.Health().Group(hop.GetGroup()))
	_, missed := rollout.ExplainMissed(
		w.Node.Catalog(), record, storedRollout, hop.GetGroup(), labels, w.Overview.RepromotionAdvice(record))
	if missed != nil {
		hop.Trouble = missed
		return
	}

	for _, g := range storedRollout.GetGroups() {
		wave := int(g.GetWave())
		if g.GetGroup() == hop.GetGroup() && wave < len(storedRollout.GetWaves()) {
			why := w.describeWaveWait(storedRollout, id, wave)
			hop.Trouble = causes.New(cause.HeldByWave, causes.Staged(why), causes.Fix(hop.GetTrouble()))
		}
	}
}

// describeWaveWait says that a group waits for the wave with the given index of the rollout r, whose ID is id. It
// adds what the current wave is doing.
func (w *Why) describeWaveWait(r *catalogv1.Rollout, id string, awaitedWave int) *sentence.Sentence {
	if awaitedWave < int(r.GetWave()) && r.GetReason() != "" {
		// The group was away during its wave, and the rollout may not start it now.
		why := sentence.New("missed-its-wave", "it has missed its wave of rollout %s, which is %s", id, sentence.State(r.GetPhase()))
		return sentence.Colon(why, sentence.Stored(r.GetReason(), r.GetWhy()))
	}

	waves := r.GetWaves()
	why := sentence.New("waits-for-wave", "it waits for wave %s of rollout %s, which is %s",
		strconv.Quote(waves[awaitedWave].GetName()), id, sentence.State(r.GetPhase()))

	current := waves[min(int(r.GetWave()), len(waves)-1)]
	if current.GetPhase() != "" {
		why = sentence.Colon(why, sentence.New("wave-phase", "wave %s is %s",
			strconv.Quote(current.GetName()), sentence.State(current.GetPhase())))
	}
	if current.GetPhase() == catalog.WaveAwaitingWindow {
		why = sentence.Colon(why, describeWindow(r, w.Env.Now()))
	}
	if reason := strings.TrimSpace(current.GetReason()); reason != "" {
		why = sentence.New("comma", "%s, %s", why, sentence.Stored(reason, current.GetWhy()))
	}
	return why
}

// waitsForWave reports whether a hop's group waits for its wave in a rollout of the record.
func waitsForWave(hop *adminv1.WhyHop, record *catalogv1.Record) bool {
	return hop.GetTrouble().GetCause() == cause.HeldByWave && len(record.GetReleases()) > 0
}

// newestRolloutID returns the rollout of the record's newest release. A release is an image that only some groups
// should serve. The record must have one.
func newestRolloutID(record *catalogv1.Record) string {
	releases := record.GetReleases()
	return releases[len(releases)-1].GetRollout()
}

// adviseOnWave adapts the fix of a site that waits for its wave. Below headquarters, the fix is to ask a
// release manager, since only headquarters has the details of a rollout. If the site's group is frozen, it
// adds the freeze to the summary and to the fix.
func (w *Why) adviseOnWave(hop *adminv1.WhyHop, record *catalogv1.Record, fabric status.Fabric) {
	if !waitsForWave(hop, record) {
		return
	}

	trouble := hop.GetTrouble()
	id := newestRolloutID(record)
	fix := causes.Fix(trouble)
	if !w.Config.Headquarters() {
		fix = sentence.New("fix-ask-release-manager",
			"ask a release manager, who sees what the rollout waits for with fanoutctl rollout show %s at headquarters", id)
	}

	// A rollout releases nothing to a frozen group, so the freeze must end first.
	summary := causes.Summary(trouble)
	if freeze, until := catalog.FrozenBy(fabric.Freezes(hop.GetGroup()), record, w.Env.Now()); freeze != nil {
		frozen := causes.Frozen(freeze, until)
		summary = sentence.Join(summary, causes.Summary(frozen))
		fix = sentence.Join(causes.Fix(frozen), fix)
	}
	hop.Trouble = causes.New(causes.Exact(trouble), summary, fix)
}

// describeWindow describes the closed window for which the current wave of a rollout waits.
func describeWindow(r *catalogv1.Rollout, now time.Time) *sentence.Sentence {
	window := r.GetPlan().GetWaves()[r.GetWave()].GetWindow()
	times := strings.Join(window.GetAllow(), ", ")
	if zone, err := time.LoadLocation(r.GetPlan().GetTimezone()); err == nil {
		if next := plan.Next(window, zone, now); !next.IsZero() {
			return sentence.New("window-closed-until", "the window %s is closed until %s", times, next.Format(time.RFC3339))
		}
	}
	return sentence.New("window-closed", "the window %s is closed", times)
}
