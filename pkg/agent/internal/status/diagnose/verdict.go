package diagnose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/status"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
	"github.com/fanout-io/fanout/pkg/trust"
	"github.com/fanout-io/fanout/pkg/view"
)

// Judge sets the answer to why: what keeps a ref from a site, and what a person does about it. raw is the record in the
// catalog here, and rec what the site's group should show.
func (w *Why) Judge(resp *adminv1.WhyResponse, raw, rec *catalogv1.Record) {
	resp.Digest, resp.Revision = catalog.TagDigest(rec), raw.GetRevision()
	back := w.Overview.NewestBack(raw)
	for _, h := range resp.GetHops() {
		h.Want = raw.GetRevision()
		h.Trouble = status.CorrectReported(h.GetSite(), h.GetReason(), h.GetTrouble())
		w.addWave(h, raw)
		if w.Config.Headquarters() {
			if len(raw.GetReleases()) > 0 {
				h.Trouble = causes.HeldFor(h.GetTrouble(), catalog.RefOf(raw), back)
			}
			h.Trouble = causes.FrozenBack(h.GetTrouble(), w.Node.Catalog().RolledBack(h.GetDigest()))
		}
	}
	view := w.Node.Health()
	v := verdict{
		response: resp, epoch: w.Node.Catalog().Position().GetEpoch(), deleted: catalog.Tombstone(raw),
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
		v.other[h.GetGroup()] = w.Node.OtherHistory(view.Group(h.GetGroup()))
	}
	w.compareShown(resp, raw)
	if h, last := overview.FindSite(view, resp.GetSite()), v.last(); h != nil && states.Of(last) != states.NoRegistry {
		if at := w.Overview.Fabric(view).At(h, catalog.RefOf(raw), raw); at.Cause == status.Cloned { // whichever agent has answered
			s := at.SiteRef()
			last.State, last.Digest, last.Reason, last.Trouble = s.GetState(), "", s.GetReason(), s.GetTrouble()
		}
	}
	w.addBudget(resp, raw, view.Groups)
	if t := overview.FindSite(view, resp.GetSite()).GetTrouble(); causes.Exact(t) == causes.CauseSubscription {
		resp.Notes = append(resp.Notes, t.GetSummary()+"; "+t.GetMend())
	}
	v.judge()
	if ref, h := catalog.RefOf(raw), overview.FindSite(view, resp.GetSite()); catalog.IsPurge(raw) && h != nil {
		v.purged(w.Overview.SiteRef(w.Node.Health(ref), h, ref, raw), w.Overview.Purge(raw).GetKeptBy())
	}
	v.addUnpublished()
}

// purged replaces the answer about a deleted tag by the state of its purge, as where has it. While the tag is still there,
// the answer already says what the purge waits for.
func (v *verdict) purged(s *adminv1.SiteRef, keptBy []string) {
	r := v.response
	if s.GetPurge() == "" || s.GetPurge() == view.PurgeWaits && states.Of(r) != states.Delivered {
		return
	}
	text := fmt.Sprintf("%s is purged, but still at %s: %s.", r.GetRef(), r.GetSite(),
		cmp.Or(s.GetReason(), "the site has not reported the purge yet"))
	r.State = s.GetState()
	r.Answer, r.Mend = v.because(text, s.GetTrouble())
	switch s.GetPurge() {
	case view.Purged:
		r.Answer = fmt.Sprintf("%s is purged, and nothing of it is left at %s.", r.GetRef(), r.GetSite())
	case view.PurgeAwaitsGC:
		r.Answer = fmt.Sprintf("%s is purged and can't be pulled, but its layers are still at %s.", r.GetRef(), r.GetSite())
		r.Mend = "run the garbage collection of that registry; the embedded registry does so by itself"
	case view.PurgeKept:
		r.Mend = cmp.Or(r.Mend, "purge what has the image, too: "+strings.Join(keptBy, ", "))
	}
}

// compareShown compares what the site itself says that it shows with what headquarters published. A group on the route
// may have changed the record.
func (w *Why) compareShown(resp *adminv1.WhyResponse, raw *catalogv1.Record) {
	last := resp.GetHops()[len(resp.GetHops())-1]
	now, _ := w.Node.Catalog().Get(catalog.RefOf(raw))
	if raw != nil && w.Config.Headquarters() && now.GetRevision() == raw.GetRevision() && last.GetLive() && last.GetReason() == "" &&
		states.Of(last) == states.Delivered && last.GetDigest() != "" && last.GetDigest() != resp.GetDigest() {
		w.showsOther(last, raw)
	}
}

// showsOther sets the state of a site that shows another image than headquarters published. Until it has the record, that
// is the image before.
func (w *Why) showsOther(h *adminv1.WhyHop, raw *catalogv1.Record) {
	if h.GetRevision() < h.GetWant() {
		waitForRecord(h)
		return
	}
	w.confirm(h, raw, catalog.ShownBy(raw, h.GetGroup()), trust.Receipt{Revision: h.GetRevision(), Digest: h.GetDigest()})
}

// addWave adds details of the wave that a group waits for, where the rollout is known: at headquarters.
func (w *Why) addWave(h *adminv1.WhyHop, raw *catalogv1.Record) {
	if h.GetTrouble().GetCause() != causes.CauseWave || len(raw.GetReleases()) == 0 {
		return
	}
	id := raw.GetReleases()[len(raw.GetReleases())-1].GetRollout()
	r := w.Node.Catalog().Rollout(id)
	if r == nil && !w.Config.Headquarters() {
		return
	}
	labels := rollout.Labels(w.Node.Catalog(), w.Node.Health().Group(h.GetGroup()))
	if _, t := rollout.Missed(w.Node.Catalog(), raw, r, h.GetGroup(), labels, w.Overview.Again(raw)); t != nil {
		h.Trouble = t
		return
	}
	for _, g := range r.GetGroups() {
		if g.GetGroup() != h.GetGroup() || int(g.GetWave()) >= len(r.GetWaves()) {
			continue
		}
		open := r.GetWaves()[min(int(r.GetWave()), len(r.GetWaves())-1)]
		text := fmt.Sprintf("it waits for wave %q of rollout %s, which is %s", r.GetWaves()[g.GetWave()].GetName(),
			id, r.GetPhase())
		if open.GetPhase() != "" {
			text += fmt.Sprintf(": wave %q is %s", open.GetName(), open.GetPhase())
		}
		if open.GetPhase() == catalog.WaveAwaitingWindow {
			text += describeWindow(r, w.Env.Now())
		}
		if why := strings.TrimSpace(open.GetReason()); why != "" {
			text += ", " + why
		}
		h.Trouble = causes.New(causes.CauseWave, text+"; its content is there", h.GetTrouble().GetMend())
	}
}

// describeWindow describes the window for which a rollout waits.
func describeWindow(r *catalogv1.Rollout, now time.Time) string {
	window := r.GetPlan().GetWaves()[r.GetWave()].GetWindow()
	text := ": the window " + strings.Join(window.GetAllow(), ", ") + " is closed"
	zone, err := time.LoadLocation(r.GetPlan().GetTimezone())
	if err != nil {
		return text
	}
	if next := plan.Next(window, zone, now); !next.IsZero() {
		text += " until " + next.Format(time.RFC3339)
	}
	return text
}

// verdict finds the hop that keeps a ref from a site, and answers in one sentence.
type verdict struct {
	response *adminv1.WhyResponse
	epoch    string
	deleted  bool
	origin   string          // the site where the ref was pushed
	onlySite string          // the only site with the content, if it does not answer
	other    map[string]bool // groups whose catalog has another history
	// refused returns why the others refuse a site; nil: they don't, as far as is known.
	refused func(site string) *treev1.Trouble
	// recordProblem is Why.recordProblem. It may be nil.
	recordProblem func(*adminv1.WhyHop) *treev1.Trouble
}

// unreachable is the problem of a site that does not answer.
func (v *verdict) unreachable(site string) *treev1.Trouble {
	if v.refused != nil {
		if t := v.refused(site); t != nil {
			return t
		}
	}
	return overview.Unreachable(site)
}

// unreachableGroup is the problem of a group whose root does not answer.
func (v *verdict) unreachableGroup(h *adminv1.WhyHop) *treev1.Trouble {
	if t := v.unreachable(h.GetRoot()); causes.Exact(t) != causes.CauseUnreachable {
		return t
	}
	return causes.New(causes.CauseUnreachable, "",
		"start the agents of "+h.GetGroup()+", or fix the network from them to the group above")
}

// onlySource is the problem of content that only one site has, which does not answer.
func (v *verdict) onlySource(site string) *treev1.Trouble {
	t := overview.OnlySource(site)
	t.Mend = v.unreachable(site).GetMend()
	return t
}

// judge sets the state, the answer and the fix of the response.
func (v *verdict) judge() {
	last := v.last()
	v.response.State = last.GetState()
	v.response.Answer, v.response.Mend = v.answer(last)
}

// last returns the hop of the site itself.
func (v *verdict) last() *adminv1.WhyHop {
	hops := v.response.GetHops()
	return hops[len(hops)-1]
}

// answer returns a sentence and the fix.
func (v *verdict) answer(last *adminv1.WhyHop) (string, string) {
	ref, site, t := v.response.GetRef(), v.response.GetSite(), last.GetTrouble()
	switch states.Of(last) {
	case states.NoRegistry:
		return v.because(fmt.Sprintf("%s is a witness: it has no registry, so nothing is delivered to it.", site), t)
	case states.Unsubscribed, states.Expired:
		return v.because(fmt.Sprintf("%s is not delivered to %s: %s.", ref, site, t.GetSummary()), t)
	case states.Unknown:
		if s, above := v.silentGroup(); s != "" {
			return v.because(fmt.Sprintf("%s: %s.", v.unknown(), s), above)
		}
		return v.because(fmt.Sprintf("%s: %s.", v.unknown(), t.GetSummary()), t)
	}
	if s, cause := v.recordStuck(); s != "" {
		if states.Of(last) == states.Delivered && last.GetRevision() < last.GetWant() {
			waitForRecord(last) // the site has answered about an earlier record
			v.response.State = last.GetState()
		}
		return v.because(fmt.Sprintf("%s: %s.", v.missing(), s), cause)
	}
	switch states.Of(last) {
	case states.Unpublished:
		push := &treev1.PendingRef{Site: site, Digest: last.GetDigest(), Since: last.GetSince(), Trouble: t,
			Reason: last.GetReason()}
		return v.because(overview.DescribePush(push)+v.attempts(last)+".", t)
	case states.Delivered:
		return v.delivered(last)
	case states.Held, states.Drifted, states.Accepted:
		return v.because(fmt.Sprintf("%s: %s.", v.missing(), t.GetSummary()), t)
	case states.Failed:
		if s, above := v.contentStuck(); s != "" && overview.IsSourceProblem(t) {
			return v.because(fmt.Sprintf("%s: %s.", v.missing(), s), above)
		}
		return v.because(fmt.Sprintf("%s: %s%s.", v.missing(), t.GetSummary(), v.attempts(last)), t)
	case states.Delivering:
		return v.delivering(last)
	}
	if s, above := v.silentGroup(); s != "" && t.GetCause() == causes.CauseUnreachable {
		return v.because(fmt.Sprintf("%s: %s.", v.missing(), s), above)
	}
	if t == nil {
		t = causes.New("", "it is queued there", "")
	}
	return v.because(fmt.Sprintf("%s: %s.", v.missing(), t.GetSummary()), t)
}

// because sets the cause of an answer, and returns the answer with the fix.
func (v *verdict) because(answer string, t *treev1.Trouble) (string, string) {
	v.response.Cause, v.response.ExactCause = t.GetCause(), t.GetExactCause()
	return answer, t.GetMend()
}

// missing begins the answer if the site does not show what it should.
func (v *verdict) missing() string {
	if v.deleted {
		return fmt.Sprintf("%s is deleted, but still at %s", v.response.GetRef(), v.response.GetSite())
	}
	return fmt.Sprintf("%s is not at %s", v.response.GetRef(), v.response.GetSite())
}

// unknown begins the answer if the state of the site is not known.
func (v *verdict) unknown() string {
	if v.deleted {
		return fmt.Sprintf("%s is deleted, but it is not known whether it is still at %s", v.response.GetRef(),
			v.response.GetSite())
	}
	return fmt.Sprintf("it is not known whether %s is at %s", v.response.GetRef(), v.response.GetSite())
}

// silentGroup finds the first group above the site that does not answer. Nothing is known of the groups below it.
func (v *verdict) silentGroup() (string, *treev1.Trouble) {
	hops := v.response.GetHops()
	for _, h := range hops[:len(hops)-1] {
		if h.GetAway() == "" || h.GetSiteAway() || h.GetLive() || h.GetGroup() == v.last().GetGroup() {
			continue
		}
		t := v.unreachableGroup(h)
		if h.GetLastContact() == nil {
			silent := overview.NoReport(h.GetGroup(), h.GetReportExpected(), t.GetMend())
			t.Mend = silent.GetMend()
			return silent.GetSummary(), t
		}
		return fmt.Sprintf("%s is unreachable since %s", h.GetGroup(), overview.FormatTime(h.GetLastContact())), t
	}
	return "", nil
}

// recordStuck finds the first group on the route that the record has not reached.
func (v *verdict) recordStuck() (string, *treev1.Trouble) {
	hops := v.response.GetHops()
	for i, h := range hops {
		last := i == len(hops)-1
		behind := h.GetRevision() < h.GetWant()
		foreign := h.GetEpoch() != "" && v.epoch != "" && h.GetEpoch() != v.epoch || v.other[h.GetGroup()]
		if !behind && !foreign || i == 0 && len(hops) > 1 || h.GetSiteAway() && !last {
			continue
		}
		who, t := h.GetGroup(), v.unreachableGroup(h)
		if i > 0 && last && h.GetSite() == v.response.GetSite() && h.GetRoot() != h.GetSite() &&
			hops[i-1].GetGroup() == who {
			who = h.GetSite() // its group has the record
			t = v.unreachable(who)
		}
		switch {
		case h.GetDetachedSince() != nil:
			return detached(h)
		case foreign && h.GetLive():
			t := causes.OtherHistory(who)
			return who + " has the catalog of another epoch", t
		case h.GetAway() != "" && h.GetLastContact() == nil:
			return fmt.Sprintf("it is not known whether its record has reached %s", who), t
		case h.GetAway() != "":
			return fmt.Sprintf("its record has not reached %s, which is unreachable since %s", who,
				overview.FormatTime(h.GetLastContact())), t
		case h.GetTrouble().GetCause() == causes.CauseWithheld:
			return h.GetTrouble().GetSummary(), h.GetTrouble()
		default:
			if v.recordProblem != nil {
				if t := v.recordProblem(h); t != nil {
					return t.GetSummary(), t
				}
			}
			return fmt.Sprintf("its record is on the way to %s, which is at revision %d of %d", who,
					h.GetRevision(), h.GetWant()),
				causes.New(causes.CauseRecord, "", "")
		}
	}
	return "", nil
}

func detached(h *adminv1.WhyHop) (string, *treev1.Trouble) {
	text := fmt.Sprintf("%s is attached to no parent since %s", h.GetGroup(),
		overview.FormatTime(h.GetDetachedSince()))
	return text, causes.New("no-parent", "",
		fmt.Sprintf("start the agents of %s, or fix the network from %s to them", grouppath.Parent(h.GetGroup()),
			h.GetGroup()))
}

// contentStuck finds the group furthest up that keeps content from the site: the others wait for it.
func (v *verdict) contentStuck() (string, *treev1.Trouble) {
	if v.onlySite != "" {
		t := v.onlySource(v.onlySite)
		return t.GetSummary(), t
	}
	hops := v.response.GetHops()
	for i, h := range hops {
		last := i == len(hops)-1
		switch {
		case h.GetDetachedSince() != nil:
			return detached(h)
		case h.GetSiteAway() && states.Of(h).HasContent():
			t := v.onlySource(h.GetSite())
			return t.GetSummary(), t
		case h.GetSiteAway() && !last: // others of the group answer
		case h.GetAway() != "":
			text := h.GetGroup() + " is unreachable"
			if h.GetLastContact() != nil {
				text += " since " + overview.FormatTime(h.GetLastContact())
			}
			return text, v.unreachableGroup(h)
		case !last && states.Of(h) == states.Failed && overview.IsSourceProblem(h.GetTrouble()):
			return h.GetTrouble().GetSummary(), h.GetTrouble()
		}
	}
	return "", nil
}

func (v *verdict) delivered(last *adminv1.WhyHop) (string, string) {
	ref, site, t := v.response.GetRef(), v.response.GetSite(), last.GetTrouble()
	text := fmt.Sprintf("%s is at %s", ref, site)
	switch r := last.GetReceipt(); {
	case v.deleted:
		text = fmt.Sprintf("%s is deleted, and no longer at %s", ref, site)
	case r != nil && r.GetBytes() == 0:
		text += " since " + overview.FormatTime(r.GetAt()) + ": all its content was there already"
	case r != nil:
		text += fmt.Sprintf(" since %s: %s came from %s", overview.FormatTime(r.GetAt()), phrase.Bytes(r.GetBytes()),
			strings.Join(r.GetSources(), ", "))
	case site == v.origin:
		text += ", where it was pushed"
	}
	switch {
	case t.GetCause() == causes.CauseNoPlatform:
		return v.because(fmt.Sprintf("%s has nothing of %s that can be pulled: %s. Nothing is left to do.", site,
			ref, t.GetSummary()), t)
	case t != nil:
		return v.because(fmt.Sprintf("%s, but that can't be checked now: %s.", text, t.GetSummary()), t)
	case !last.GetLive() && last.GetAway() != "":
		return v.because(text+lastReport(last)+".", v.unreachable(site))
	case last.GetReason() != "" && last.GetDigest() != v.response.GetDigest():
		return text + ", but " + last.GetReason() + ".", ""
	case last.GetReason() != "":
		return text + ", and " + last.GetReason() + ".", ""
	}
	return text + ".", ""
}

func (v *verdict) delivering(last *adminv1.WhyHop) (string, string) {
	site, t := v.response.GetSite(), last.GetTrouble()
	text := fmt.Sprintf("%s is on its way to %s", v.response.GetRef(), site)
	if n := last.GetBytesLeft(); n > 0 {
		text += fmt.Sprintf(": %s are left", phrase.Bytes(n))
	}
	switch b := last.GetBlob(); {
	case b.GetRate() > 0:
		text += fmt.Sprintf("; blob %s comes from %s at %s/s", digests.Short(b.GetDigest()), b.GetSource(),
			phrase.Bytes(b.GetRate()))
	case b != nil:
		if s, above := v.contentStuck(); s != "" {
			return v.because(fmt.Sprintf("%s, but nothing arrives: %s.", text, s), above)
		}
		if step := states.DeltaSteps[b.GetDeltaStep()].Text; step != "" {
			text += fmt.Sprintf("; blob %s: %s", digests.Short(b.GetDigest()), step)
		} else if b.GetSource() != "" {
			text += ", requested from " + b.GetSource()
		}
	}
	if last.GetAhead() {
		text += "; " + last.GetReason()
	}
	if last.GetAttempts() > 0 && t != nil {
		text += fmt.Sprintf("; it failed %s before: %s", view.Times(last.GetAttempts()), t.GetSummary())
	}
	switch {
	case !last.GetLive() && last.GetAway() != "":
		return v.because(text+lastReport(last)+".", v.unreachable(site))
	case last.GetLive() && last.GetAttempts() == 0 && t != nil: // a problem of its registry
		return v.because(fmt.Sprintf("%s, but %s.", text, t.GetSummary()), t)
	}
	return text + ".", ""
}

// addUnpublished begins the answer with the newest push that is not published, since that is mostly the one that the
// question is about.
func (v *verdict) addUnpublished() {
	w := v.response
	list := w.GetUnpublished()
	if len(list) == 0 {
		return
	}
	p, t := list[0], list[0].GetTrouble()
	text := overview.DescribePush(p) + v.attempts(&adminv1.WhyHop{Attempts: p.GetAttempts(), Since: p.GetSince(),
		NextAttempt: p.GetNextAttempt()}) + "."
	fixes := []string{t.GetMend(), w.GetMend()}
	switch {
	case p.GetReferrers():
		w.Answer += " But " + text
		slices.Reverse(fixes)
	case p.GetSite() == w.GetSite():
		return // the answer is about it already
	default:
		w.Answer = text + " Of what is published: " + w.GetAnswer()
	}
	w.Mend = strings.Join(slices.DeleteFunc(fixes, func(s string) bool { return s == "" }), "; ")
	if w.GetCause() == "" {
		w.Cause, w.ExactCause = t.GetCause(), t.GetExactCause()
	}
}

// attempts describes the attempts at a site so far, and when the next one begins.
func (v *verdict) attempts(h *adminv1.WhyHop) string {
	if h.GetAttempts() == 0 {
		return ""
	}
	text := fmt.Sprintf("; tried %s since %s", view.Times(h.GetAttempts()), overview.FormatTime(h.GetSince()))
	if next := h.GetNextAttempt(); next != nil {
		if wait := next.AsTime().Sub(v.response.GetAsOf().AsTime()); wait > 0 {
			return text + ", again in " + wait.Round(time.Second).String()
		}
		return text + ", and again now"
	}
	return text
}

// lastReport marks an answer about a site that does not answer now.
func lastReport(h *adminv1.WhyHop) string { return ", by its last report" + atTime(h.GetLastContact()) }

func atTime(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return " at " + overview.FormatTime(t)
}
