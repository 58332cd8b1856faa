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

// Judge sets the answer to why: what keeps a ref from a site, and what a person does about it. raw is the record in the
// catalog here, and rec what the site's group should show.
func (w *Why) Judge(resp *adminv1.WhyResponse, raw, rec *catalogv1.Record) {
	resp.Digest = catalog.TagDigest(rec)
	resp.Revision = raw.GetRevision()
	explainHeld := w.Overview.HeldTags().Explainer(raw)
	for _, h := range resp.GetHops() {
		h.Want = raw.GetRevision()
		h.Trouble = status.CorrectReported(h.GetSite(), h.GetReason(), h.GetTrouble())
		w.addWave(h, raw)
		h.Trouble = explainHeld(h.GetTrouble())
		if w.Config.Headquarters() {
			h.Trouble = causes.FrozenBack(h.GetTrouble(), w.Node.Catalog().RolledBack(h.GetDigest()))
		}
	}
	view := w.Node.Health(catalog.RefOf(raw))
	v := verdict{
		response:      resp,
		epoch:         w.Node.Catalog().Position().GetEpoch(),
		deleted:       catalog.Tombstone(raw),
		origin:        rec.GetOrigin(),
		onlySite:      w.Overview.OnlySite(catalog.RefOf(raw), raw),
		recordProblem: w.recordProblem,
		other:         map[string]bool{},
		refused: func(site string) *treev1.Trouble {
			if h := overview.FindSite(view, site); h == nil || !overview.IsSilent(h) {
				return nil
			}
			return w.Overview.Refused(site)
		},
	}
	for _, h := range resp.GetHops() {
		// A group that has just followed a restore answers with the new epoch, while its last report has the old one.
		reported := view.Group(h.GetGroup())
		isOutdated := h.GetEpoch() != "" && h.GetEpoch() != reported.GetPosition().GetEpoch()
		v.other[h.GetGroup()] = !isOutdated && w.Node.OtherHistory(reported)
	}
	var final status.Verdict
	if last := v.last(); raw != nil {
		final = w.decide(view, last, raw, v.other[last.GetGroup()])
	}
	w.addBudget(resp, raw, view.Groups)
	w.adviseOnWave(v.last(), raw, w.Overview.Fabric(view))
	if t := problem.Condition(overview.FindSite(view, resp.GetSite()), cause.Subscription); t != nil {
		resp.Notes = append(resp.Notes, t.GetSummary()+"; "+t.GetMend())
	}
	v.judge()
	if final.Purge != "" {
		v.purged(final, w.Overview.Purge(raw).GetKeptBy())
	}
	v.addUnpublished()
}

// decide returns the final state of a record at a site, and gives it to the site's hop.
func (w *Why) decide(view tree.HealthView, last *adminv1.WhyHop, raw *catalogv1.Record, otherHistory bool) status.Verdict {
	ref := catalog.RefOf(raw)
	fabric := w.Overview.Fabric(view)
	fabric.OtherHistory = func(*treev1.GroupHealth) bool { return otherHistory }
	unreported := &treev1.SiteHealth{Site: last.GetSite(), Group: last.GetGroup()}
	report := fabric.ReportOf(cmp.Or(overview.FindSite(view, last.GetSite()), unreported), ref)
	report.Hop = last
	v := fabric.AtWithReport(report, ref, raw)
	if v.Cause != status.Relayed {
		before := states.Of(last)
		explained := last.GetTrouble()
		copyVerdict(last, v)
		switch {
		case v.Purge == states.PurgeWaits && last.GetAway() != "": // the purge's own problem may be over
			last.Trouble = cmp.Or(explained, last.GetTrouble())
		case before == v.State:
			last.Trouble = cmp.Or(last.GetTrouble(), explained)
		}
	}
	return v
}

// addWave adds details of the wave that a group waits for, where the rollout is known: at headquarters.
func (w *Why) addWave(h *adminv1.WhyHop, raw *catalogv1.Record) {
	if h.GetTrouble().GetCause() != cause.Wave || len(raw.GetReleases()) == 0 {
		return
	}
	id := raw.GetReleases()[len(raw.GetReleases())-1].GetRollout()
	r := w.Node.Catalog().Rollout(id)
	if r == nil && !w.Config.Headquarters() {
		return
	}
	labels := rollout.Labels(w.Node.Catalog(), w.Node.Health().Group(h.GetGroup()))
	if _, t := rollout.ExplainMissed(w.Node.Catalog(), raw, r, h.GetGroup(), labels, w.Overview.Again(raw)); t != nil {
		h.Trouble = t
		return
	}
	for _, g := range r.GetGroups() {
		if g.GetGroup() != h.GetGroup() || int(g.GetWave()) >= len(r.GetWaves()) {
			continue
		}
		open := r.GetWaves()[min(int(r.GetWave()), len(r.GetWaves())-1)]
		why := sentence.New("waits-for-wave", "it waits for wave %s of rollout %s, which is %s",
			strconv.Quote(r.GetWaves()[g.GetWave()].GetName()), id, sentence.State(r.GetPhase()))
		if open.GetPhase() != "" {
			why = sentence.Colon(why,
				sentence.New("wave-phase", "wave %s is %s", strconv.Quote(open.GetName()), sentence.State(open.GetPhase())))
		}
		if open.GetPhase() == catalog.WaveAwaitingWindow {
			why = sentence.Colon(why, describeWindow(r, w.Env.Now()))
		}
		if reason := strings.TrimSpace(open.GetReason()); reason != "" {
			why = sentence.New("comma", "%s, %s", why, sentence.Stored(reason, open.GetWhy()))
		}
		h.Trouble = causes.New(cause.Wave, causes.Staged(why), causes.Fix(h.GetTrouble()))
	}
}

// adviseOnWave gives a site that waits for its wave the advice that a regional operator can follow. A rollout releases
// nothing to a frozen group, and only headquarters knows more about a rollout.
func (w *Why) adviseOnWave(h *adminv1.WhyHop, raw *catalogv1.Record, fabric status.Fabric) {
	t := h.GetTrouble()
	if t.GetCause() != cause.Wave || len(raw.GetReleases()) == 0 {
		return
	}
	id := raw.GetReleases()[len(raw.GetReleases())-1].GetRollout()
	fix := causes.Fix(t)
	if !w.Config.Headquarters() {
		fix = sentence.New("fix-ask-release-manager",
			"ask a release manager, who sees what the rollout waits for with fanoutctl rollout show %s at headquarters", id)
	}
	summary := causes.Summary(t)
	if freeze, until := catalog.FrozenBy(fabric.Freezes(h.GetGroup()), raw, w.Env.Now()); freeze != nil {
		frozen := causes.Frozen(freeze, until)
		summary = sentence.Join(summary, causes.Summary(frozen))
		fix = sentence.Join(causes.Fix(frozen), fix)
	}
	h.Trouble = causes.New(causes.Exact(t), summary, fix)
}

// describeWindow describes the window for which a rollout waits.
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
