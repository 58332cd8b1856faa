package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

// Why finds out what keeps a ref from a site, for "fanoutctl why".
//
// The result is a list of hops. A hop describes the state of the ref at one step of the route. There is a hop
// for each group from this agent's group down to the site, and a last hop for the site itself: for example hq,
// hq/gd, and then the site gd-b. A caller proceeds in three steps:
//
//  1. Route lists the groups.
//  2. LocalHop creates the hop of a site that can be asked now, at that site. Such a hop is Live. ReportedHop
//     creates a hop from the last reports instead. If the hop does not answer, its field Away has the reason.
//  3. Explain summarizes the hops in one sentence.
//
// The state in a hop comes from a verdict, which package status derives from the ref's record and a site's
// report. The hop's Trouble is the cause of that state, with a summary and a fix. Its Root is the group's
// leader.
type Why struct {
	Config    *config.Config
	Env       *env.Env
	Node      *member.Member
	Overview  *overview.Overview
	Registry  *local.Registry // nil at a witness
	Checks    *local.Checks
	Desired   *desired.View
	Refs      *refs.Table
	Content   *source.Local
	Fetcher   *transfer.Fetcher
	Explainer *causes.Explainer

	// Compare queues a ref for the reconciler, after its tag in the registry was found to differ from the
	// catalog.
	Compare func(catalog.Ref)
}

const (
	// registryTimeout limits the request to this site's registry.
	registryTimeout = 5 * time.Second
	// maxRoute limits the number of groups on a route.
	maxRoute = 64
)

// Route returns the reports of the groups from this site's group down to the given group. It follows the
// parents to which the groups are attached now. If the parent of a group is not known, it follows the group's
// path.
func (w *Why) Route(view tree.HealthView, group string) []*treev1.GroupHealth {
	byPath := map[string]*treev1.GroupHealth{}
	for _, g := range view.Groups {
		byPath[g.GetGroup()] = g
	}

	// Walk up from the given group, and reverse the result.
	var out []*treev1.GroupHealth
	for current := group; current != "" && len(out) < maxRoute; {
		g := byPath[current]
		if g == nil {
			g = &treev1.GroupHealth{Group: current, State: string(states.SiteUnknown), Reason: "no report yet"}
		}
		out = append(out, g)
		if current == w.Config.Group {
			break
		}

		if attachedTo := g.GetParent(); attachedTo != "" && grouppath.Below(current, attachedTo) {
			current = attachedTo
		} else {
			current = grouppath.Parent(current)
		}
	}

	slices.Reverse(out)
	return out
}

// LocalHop returns the hop of this site for a ref. If the ref should be in the registry, it asks the registry
// now.
func (w *Why) LocalHop(ctx context.Context, ref catalog.Ref) *adminv1.WhyHop {
	snap := w.Node.Catalog()
	roster := w.Node.Roster()
	hop := &adminv1.WhyHop{
		Group:       w.Config.Group,
		Root:        roster.Root,
		Carrier:     roster.Carrier,
		Site:        w.Config.Site,
		Registry:    w.Explainer.Address,
		Revision:    snap.Position().GetRevision(),
		Epoch:       snap.Position().GetEpoch(),
		Live:        true,
		LastContact: timestamppb.New(w.Env.Now()),
	}
	// A group without a leader is attached to no parent, whatever its last leader reported.
	if roster.Root != "" {
		hop.Parent = roster.Parent
	}

	if w.Registry == nil {
		hop.State = string(states.NoRegistry)
		hop.Trouble = causes.Witness()
		return hop
	}

	record, _ := w.Desired.Record(ref)
	verdict := w.setLocalState(hop, ref, record, nil /* answer */)
	switch {
	case verdict.Pending != nil:
		// The site still works on the ref, so add the progress of its first running transfer.
		for _, f := range source.Transfers(w.Fetcher.Active()) {
			if hop.Blob == nil && f.Request.Repository == ref.Repository && f.Request.Tag == ref.Tag {
				hop.Blob = source.BlobProgress(f)
			}
		}
		w.addRegistryProblem(hop, ref)
	case verdict.IsConfirmable():
		// The registry should serve the ref, so check whether it does.
		w.compareRegistry(ctx, hop, ref, record, verdict)
	}
	return hop
}

// setLocalState writes the state of a tag at this site into hop, and returns the verdict behind that state. The
// verdict follows from the report that the site would send now, and from answer.
//
// answer describes what the site's registry serves, and is nil if the registry was not asked. record is nil if
// the catalog has no record of the ref.
//
// It ignores purges. The agent that the user asked adds the state of a purge.
func (w *Why) setLocalState(
	hop *adminv1.WhyHop, ref catalog.Ref, record *catalogv1.Record, answer *trust.Receipt,
) status.Verdict {
	if record == nil {
		hop.State = string(states.Waiting)
		w.explainMissingRecord(hop)
		return status.Verdict{}
	}

	report := status.Report{Site: w.reportAbout(ref, record), Pending: w.Refs.NextWork(ref), Answer: answer, TagOnly: true}
	verdict := w.Overview.Fabric(w.Node.Health(ref)).AtWithReport(report, ref, record)
	copyVerdict(hop, verdict)
	switch {
	case verdict.Pending != nil, verdict.Cause == status.Answered:
		// copyVerdict has already set the explanation.
	case verdict.State == states.Unsubscribed:
		hop.Trouble = w.whyNotKept(w.Config.Group, ref)
	case verdict.State == states.Held:
		hop.Trouble = causes.Held(record)
	case verdict.State.Is(states.Waiting, states.Unknown):
		w.explainMissingRecord(hop)
	}
	return verdict
}

// reportAbout returns the report that this site would send now, as far as it matters for one record.
func (w *Why) reportAbout(ref catalog.Ref, record *catalogv1.Record) *treev1.SiteHealth {
	// A report normally has the revision up to which the site has processed all records. The other records do not
	// matter here. So if the site has applied this one, report the catalog's newest revision.
	report := w.Refs.Coverage()
	if w.hasApplied(ref, record) {
		report = &treev1.SiteHealth{Revision: w.Node.Catalog().Position().GetRevision()}
	}

	report.Site = w.Config.Site
	report.Group = w.Config.Group
	report.State = string(states.Synced)
	return report
}

// hasApplied reports whether this site is known to have applied a ref's record to its registry.
func (w *Why) hasApplied(ref catalog.Ref, record *catalogv1.Record) bool {
	stored, err := w.Refs.Stored(ref)
	if err != nil || !stored.Known {
		return false
	}
	lastApplied := stored.InEpochOf(w.Node.Catalog()).BaseRevision
	return lastApplied >= record.GetRevision()
}

// copyVerdict copies the state of a verdict and its explanation into a hop.
func copyVerdict(hop *adminv1.WhyHop, verdict status.Verdict) {
	siteRef := verdict.SiteRef()
	hop.State = siteRef.GetState()
	hop.Digest = siteRef.GetDigest()
	hop.Trouble = cmp.Or(siteRef.GetTrouble(), verdict.OnDemandReason())

	switch verdict.Cause {
	case status.Listed: // the site's report lists the ref as pending
		setPending(hop, verdict.Pending)
	case status.NotReceived:
		hop.Trouble = missingRecordCause(hop.GetGroup())
	case status.Cloned, status.Purging:
		copyReason(hop, siteRef)
	case status.Answered: // the registry's answer contradicts the site's report
		if hop.Trouble != nil {
			return // that already explains the state
		}
		if verdict.State == states.Waiting {
			hop.Trouble = withoutCause(causes.ReasonField(siteRef))
		} else {
			copyReason(hop, siteRef)
		}
	}
}

func copyReason(hop *adminv1.WhyHop, siteRef *adminv1.SiteRef) {
	hop.Reason = siteRef.GetReason()
	hop.ReasonSentence = siteRef.GetReasonSentence()
}

// compareRegistry asks the registry for a ref that this site should serve, and updates the hop with the
// answer. verdict is the state of the ref without that answer. If the registry serves something else, the ref
// is queued for the reconciler.
func (w *Why) compareRegistry(
	ctx context.Context, hop *adminv1.WhyHop, ref catalog.Ref, record *catalogv1.Record, verdict status.Verdict,
) {
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()

	served, refusal, err := w.Registry.LookWithPlatforms(ctx, ref, verdict.Want)
	if err != nil {
		hop.Trouble = w.Explainer.Explain(ref, err)
		hop.Reason = wording.Error(err)
	} else {
		w.applyRegistryAnswer(hop, ref, record, verdict, served, refusal)
		differs := served != verdict.Want || refusal != nil
		if differs && states.Of(hop) != states.Expired {
			w.Compare(ref)
		}
	}

	if states.Of(hop) != states.Delivered {
		return
	}
	w.addReceipt(hop, ref, verdict.Want)

	// A delivered image may still have no platform that this site can serve.
	if served != "" && served == verdict.Want {
		hop.Trouble = overview.NoPlatform(w.Config.Site, w.Desired.Platforms, func() (store.Manifest, error) {
			return w.Content.ReadManifest(ctx, ref.Repository, served)
		})
	}
}

// applyRegistryAnswer computes the hop's state again, now with the answer of the registry. served is the digest
// that the registry has for the ref. refusal is the error with which it refuses to serve the image, or nil.
func (w *Why) applyRegistryAnswer(
	hop *adminv1.WhyHop, ref catalog.Ref, record *catalogv1.Record, verdict status.Verdict, served string, refusal error,
) {
	// Digest is the image that the registry should serve, and Shown is the image that it does serve.
	answer := trust.Receipt{Revision: record.GetRevision(), Digest: verdict.Want, Asked: true, Shown: served}
	refusesDeliveredImage := refusal != nil && verdict.State == states.Delivered
	if !refusesDeliveredImage {
		w.setLocalState(hop, ref, record, &answer)
		return
	}

	refusalCause := w.Explainer.Explain(ref, refusal)
	answer.Shown = ""
	answer.Refusal = refusalCause.GetSummary()
	answer.Fix = refusalCause.GetMend()
	w.setLocalState(hop, ref, record, &answer)

	// A trust.Receipt carries only plain texts, so restore the sentences that can be translated.
	if refusalCause != nil && causes.IsPullRule(hop.GetTrouble()) {
		hop.Trouble = causes.New(causes.Exact(hop.GetTrouble()), causes.Summary(refusalCause), causes.Fix(refusalCause))
	}
}

// addReceipt adds to a hop when and from where the image with the given digest was delivered, if the site has
// noted that.
func (w *Why) addReceipt(hop *adminv1.WhyHop, ref catalog.Ref, digest string) {
	stored, err := w.Refs.Stored(ref)
	if err != nil || stored.Receipt == nil || stored.Receipt.Digest != digest {
		return
	}
	hop.Receipt = &adminv1.Receipt{
		At:         wording.Timestamp(stored.Receipt.At),
		Bytes:      stored.Receipt.Bytes,
		BytesSaved: stored.Receipt.Saved,
		Sources:    stored.Receipt.Sources,
	}
}

// addRegistryProblem adds the error of the last regular check of this site's registry to the hop of a ref that
// has no failed attempt yet. If the registry hangs, an attempt takes half a minute to fail, and the ref has no
// cause of its own until then.
func (w *Why) addRegistryProblem(hop *adminv1.WhyHop, ref catalog.Ref) {
	isUnexplainedWait := states.Of(hop) == states.Waiting && hop.GetTrouble() == nil
	isFirstAttempt := states.Of(hop) == states.Delivering && hop.GetAttempts() == 0
	if !isUnexplainedWait && !isFirstAttempt {
		return
	}
	if isFirstAttempt {
		hop.Trouble = nil // this described what the ref waited for before its delivery began
	}

	err := w.Checks.State().Err
	if err == nil {
		return
	}

	hop.Reason = cmp.Or(hop.GetReason(), wording.Error(err))
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: %w", causes.ErrSilent, err)
	}
	hop.Trouble = w.Explainer.Explain(ref, err)
}

// withoutCause returns an explanation that has only a summary, and neither the name of a cause nor a fix.
func withoutCause(summary *sentence.Sentence) *treev1.Trouble {
	return causes.New("" /* cause */, summary, nil /* fix */)
}

// missingRecordCause returns the cause for a group that has not received a ref's record.
func missingRecordCause(group string) *treev1.Trouble {
	return causes.New(cause.RecordNotReceived,
		sentence.New("record-not-received", "%s has not received the record yet", group), nil /* fix */)
}

// explainMissingRecord sets the cause of a hop whose record this site's group has not received. If the parent
// is known to hold back new records, that is the cause.
func (w *Why) explainMissingRecord(hop *adminv1.WhyHop) {
	hop.Trouble = missingRecordCause(hop.GetGroup())
	if why := w.Node.Withheld(); why != "" {
		hop.Reason = why
		hop.Trouble = causes.Withheld(w.Node.Roster().Parent)
	}
}

// whyNotKept returns the cause for a group that does not serve a tag of a repository to which it subscribes.
// The cause names the responsible setting, subscribe.tags or subscribe.keep.
func (w *Why) whyNotKept(group string, ref catalog.Ref) *treev1.Trouble {
	switch {
	case !w.Desired.IsSelectedAt(group, ref):
		return causes.New(cause.Unsubscribed, causes.NotSelected(group, ref.Tag),
			sentence.New("fix-not-selected", "change subscribe.tags in the Group document for %s, or, if the "+
				"configuration of its agents sets it, change that and restart them", group))
	case catalog.SignedDigest(ref.Tag) != "":
		return causes.New(cause.NotKept,
			sentence.New("signed-not-kept", "%s does not keep the image that this tag signs", group),
			sentence.New("fix-signed-not-kept", "pin the image, or change subscribe.keep or subscribe.tags of %s", group))
	}
	return notKeptCause(group)
}

// notKeptCause returns the cause for a group that does not serve a tag because the tag is too old for
// subscribe.keep.
func notKeptCause(group string) *treev1.Trouble {
	return causes.New(cause.NotKept,
		sentence.New("newer-tags-kept", "%s keeps only the newest tags of the repository, and this is not one of them", group),
		sentence.New("fix-newer-tags-kept", "pin or promote the image, or raise subscribe.keep of %s; a site that has the "+
			"tag serves it until newer ones have arrived", group))
}

// setPending copies the details of a pending ref into a hop.
func setPending(hop *adminv1.WhyHop, pending *treev1.PendingRef) {
	hop.Reason = pending.GetReason()
	hop.ReasonSentence = pending.GetReasonSentence()
	hop.Since = pending.GetSince()
	hop.Trouble = pending.GetTrouble()
	hop.Blob = pending.GetBlob()
	hop.BytesLeft = pending.GetBytesLeft()
	hop.Attempts = pending.GetAttempts()
	hop.NextAttempt = pending.GetNextAttempt()
	hop.Ahead = pending.GetAhead()
}

// RefreshHop updates the hop of the leader's own group with this site's current state, since the group's last
// report may be a few tenths of a second old. It must be called at the leader.
func (w *Why) RefreshHop(hop *adminv1.WhyHop, ref catalog.Ref) {
	pos := w.Node.Catalog().Position()
	hop.Revision = pos.GetRevision()
	hop.Epoch = pos.GetEpoch()

	record, _ := w.Desired.Record(ref)
	if w.Registry == nil || record == nil {
		return
	}

	// Compute this site's state in a separate hop first, because it may not replace the reported one.
	own := &adminv1.WhyHop{Group: hop.GetGroup()}
	verdict := w.setLocalState(own, ref, record, nil /* answer */)
	if !verdict.State.HasContent() && hop.GetSite() != w.Config.Site {
		return // the hop describes another member, which has the content or fetches it
	}

	hop.Site = w.Config.Site
	hop.Registry = w.Explainer.Address
	hop.State = own.State
	hop.Digest = own.Digest
	hop.Reason = own.Reason
	hop.ReasonSentence = own.ReasonSentence
	hop.Since = own.Since
	hop.Trouble = own.Trouble
	hop.Blob = own.Blob
	hop.BytesLeft = own.BytesLeft
	hop.Attempts = own.Attempts
	hop.NextAttempt = own.NextAttempt
	hop.Ahead = own.Ahead

	hop.Live = true
	hop.Away = ""
	hop.ReportExpected = false
	hop.LastContact = timestamppb.New(w.Env.Now())
}

// ReportedHop returns the hop of a group from its last reports, without asking the group. If site is set, the
// hop describes that member. Otherwise it describes the member from which the groups below can get the ref
// first. record is nil if the catalog has no record of the ref.
func (w *Why) ReportedHop(
	view tree.HealthView, group *treev1.GroupHealth, site string, ref catalog.Ref, record *catalogv1.Record,
) *adminv1.WhyHop {
	hop := &adminv1.WhyHop{
		Group:         group.GetGroup(),
		Root:          group.GetRoot(),
		Parent:        group.GetParent(),
		DetachedSince: group.GetDetachedSince(),
		Carrier:       group.GetCarrier(),
		Revision:      group.GetPosition().GetRevision(),
		Epoch:         group.GetPosition().GetEpoch(),
		LastContact:   group.GetLastContact(),
		Live:          group.GetGroup() == w.Config.Group && site == "",
	}
	if group.GetDetachedSince() != nil {
		hop.Link = group.GetReason()
	}
	// Use the reason in the group's report as Away only if the group is out of contact (Lost) or has no
	// leader. The reason of a detached group was stored in Link above. Any other reason is about a single
	// member.
	if group.GetLost() || group.GetRoot() == "" {
		hop.Away = group.GetReason()
		hop.ReportExpected = overview.IsReportExpected(group.GetState(), group.GetLastContact())
	}

	if record == nil {
		hop.Site = group.GetCarrier()
		hop.State = string(states.Waiting)
		hop.Trouble = missingRecordCause(group.GetGroup())
		return hop
	}

	best, bestRef := w.bestSource(view, group, site, ref, record)
	if best == nil {
		hop.Site = site
		hop.State = string(states.NoRegistry)
		hop.Trouble = causes.Witness()
		return hop
	}

	pending := w.Overview.Fabric(view).At(best, ref, record).Pending
	setReported(hop, best, bestRef, pending, w.Overview.UnreachableProblem(best))
	return hop
}

// bestSource returns the report of the group's member with the highest sourceRank, and the state of the ref there. If
// site is set, only that member is considered. It returns nil if no such member has a registry.
func (w *Why) bestSource(
	view tree.HealthView, group *treev1.GroupHealth, site string, ref catalog.Ref, record *catalogv1.Record,
) (best *treev1.SiteHealth, bestRef *adminv1.SiteRef) {
	for _, report := range view.Sites {
		isWitness := report.GetRegistryType() == "none"
		if report.GetGroup() != group.GetGroup() || isWitness {
			continue
		}
		if site != "" && report.GetSite() != site {
			continue
		}

		siteRef := w.Overview.SiteRef(view, report, ref, record)
		if best == nil || sourceRank(report, siteRef, group) > sourceRank(best, bestRef, group) {
			best = report
			bestRef = siteRef
		}
	}
	return best, bestRef
}

// sourceRank ranks a member of a group by how soon the groups below can get the content from it. A higher rank means
// sooner.
func sourceRank(report *treev1.SiteHealth, siteRef *adminv1.SiteRef, group *treev1.GroupHealth) int {
	// The ranks are two apart, so that the carrier's bonus only decides between equal members.
	const (
		rankMustFetch         = 0
		rankSilentWithContent = 2
		rankHasContent        = 4
	)
	carrierBonus := 0
	if siteRef.GetSite() == group.GetCarrier() {
		carrierBonus = 1
	}

	if !states.Of(siteRef).HasContent() {
		return rankMustFetch + carrierBonus
	}
	if overview.IsSilent(report) {
		return rankSilentWithContent + carrierBonus
	}
	return rankHasContent + carrierBonus
}

// setReported fills a hop from a site's last report. siteRef is the state of the ref that follows from that
// report. pending is the ref's entry in the report, or nil. unreachable is the cause to use if the site does
// not answer. It is ignored otherwise.
func setReported(
	hop *adminv1.WhyHop, report *treev1.SiteHealth, siteRef *adminv1.SiteRef, pending *treev1.PendingRef,
	unreachable *treev1.Trouble,
) {
	hop.Site = report.GetSite()
	hop.Registry = report.GetRegistry()
	if pending != nil {
		setPending(hop, pending)
	}

	hop.State = siteRef.GetState()
	hop.Since = siteRef.GetSince()
	hop.Digest = siteRef.GetDigest()
	copyReason(hop, siteRef)

	// These three causes replace the cause of a pending ref. Any other cause of siteRef is only a last resort.
	switch causes.Exact(siteRef.GetTrouble()) {
	case cause.NoPlatform, cause.Expired, cause.ForeignEpoch:
		hop.Trouble = siteRef.GetTrouble()
	}

	if overview.IsSilent(report) {
		markSilent(hop, report)
	}

	// Add a cause if the hop has none yet, and its state needs an explanation.
	isSelfExplanatory := states.Of(hop).Is(states.Delivered, states.Delivering, states.Unsubscribed)
	if hop.GetTrouble() != nil || isSelfExplanatory {
		return
	}
	switch {
	case states.Of(hop) == states.Unknown:
		hop.Trouble = overview.NoReport(report.GetSite(), hop.GetReportExpected(), causes.Fix(unreachable))
	case hop.GetAway() != "":
		hop.Trouble = unreachable
	case pending == nil && states.Of(hop) == states.Waiting:
		hop.Trouble = missingRecordCause(hop.GetGroup())
	case pending == nil:
		hop.Trouble = cmp.Or(siteRef.GetTrouble(), withoutCause(causes.ReasonField(siteRef)))
	}
}

// markSilent notes in a hop that its site does not answer. report is the site's last report.
func markSilent(hop *adminv1.WhyHop, report *treev1.SiteHealth) {
	hop.Live = false
	hop.LastContact = report.GetLastContact()
	hop.Revision = report.GetRevision()
	if hop.Away != "" {
		return // the whole group does not answer, and the hop already says why
	}

	hop.Away = report.GetReason()
	hop.SiteAway = true
	hop.ReportExpected = overview.IsReportExpected(report.GetState(), report.GetLastContact())
}

// WhyUnsubscribed explains why a ref is not sent along a route. It names the first group that has no grant for
// the repository, or does not subscribe to it. If there is no such group, it explains why the last group does
// not keep the tag.
func (w *Why) WhyUnsubscribed(route []*treev1.GroupHealth, ref catalog.Ref) *treev1.Trouble {
	for _, g := range route {
		if !catalog.MayHave(w.Node.Catalog().Access(), g.GetGroup(), ref.Repository) {
			return causes.New(cause.Unsubscribed,
				sentence.New("not-granted", "headquarters does not grant %s to %s", ref.Repository, g.GetGroup()),
				sentence.New("fix-not-granted", "ask an administrator of %s to add it to the grants of %s: "+
					"fanoutctl apply -f FILE", grouppath.Headquarters(g.GetGroup()), g.GetGroup()))
		}
		if !w.Overview.Subscribes(g.GetGroup(), ref.Repository) {
			return causes.New(cause.Unsubscribed,
				sentence.New("unsubscribed", "%s does not subscribe to %s", g.GetGroup(), ref.Repository),
				sentence.New("fix-unsubscribed", "add %s to subscribe.repositories in the Group document for %s, or, if the "+
					"configuration of its agents sets it, change that and restart them", ref.Repository, g.GetGroup()))
		}
	}
	return w.whyNotKept(route[len(route)-1].GetGroup(), ref)
}
