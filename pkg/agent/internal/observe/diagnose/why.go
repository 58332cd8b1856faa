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

// Why finds out what keeps a ref from a site. The answer is a list of hops: one for each group on the route from the
// group that is asked to the site, and the site itself at the end. Judge makes a sentence of them.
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

	// Compare queues a ref whose tag was found to differ.
	Compare func(catalog.Ref)
}

const (
	// registryTimeout bounds the question to this site's registry.
	registryTimeout = 5 * time.Second
	// maxRoute bounds the groups on a route.
	maxRoute = 64
)

// Route returns the groups from this one down to another: by their current parents, or by their paths where no parent
// is known.
func (w *Why) Route(view tree.HealthView, group string) []*treev1.GroupHealth {
	byPath := map[string]*treev1.GroupHealth{}
	for _, g := range view.Groups {
		byPath[g.GetGroup()] = g
	}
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
		parent := grouppath.Parent(current)
		if p := g.GetParent(); p != "" && grouppath.Below(current, p) {
			parent = p
		}
		current = parent
	}
	slices.Reverse(out)
	return out
}

// LocalHop returns the state of a ref at this site. It asks the registry now.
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
	if roster.Root != "" { // without a root, the group is attached to no parent, whatever the last one reported
		hop.Parent = roster.Parent
	}
	if w.Registry == nil {
		hop.State = string(states.NoRegistry)
		hop.Trouble = causes.Witness()
		return hop
	}
	raw, _ := w.Desired.Record(ref)
	switch v := w.setLocalState(hop, ref, raw, nil); {
	case v.Pending != nil:
		for _, f := range source.Transfers(w.Fetcher.Active()) {
			if hop.Blob == nil && f.Request.Repository == ref.Repository && f.Request.Tag == ref.Tag {
				hop.Blob = source.BlobProgress(f)
			}
		}
		w.addRegistryProblem(hop, ref)
	case v.IsConfirmable():
		w.compareRegistry(ctx, hop, ref, raw, v)
	}
	return hop
}

// setLocalState sets the state of a tag at this site, by the report that the site would send now, and by the answer of its
// registry, which may be nil. The agent that was asked first adds the state of a purge.
func (w *Why) setLocalState(hop *adminv1.WhyHop, ref catalog.Ref, raw *catalogv1.Record, answer *trust.Receipt) status.Verdict {
	if raw == nil {
		hop.State = string(states.Waiting)
		w.explainMissingRecord(hop)
		return status.Verdict{}
	}
	site := w.Refs.Coverage()
	if st, err := w.Refs.Stored(ref); err == nil && st.Known && st.InEpochOf(w.Node.Catalog()).BaseRevision >= raw.GetRevision() {
		site = &treev1.SiteHealth{Revision: w.Node.Catalog().Position().GetRevision()} // it has applied this record
	}
	site.Site = w.Config.Site
	site.Group = w.Config.Group
	site.State = string(states.Synced)
	report := status.Report{Site: site, Pending: w.Refs.NextWork(ref), Answer: answer, TagOnly: true}
	verdict := w.Overview.Fabric(w.Node.Health(ref)).AtWithReport(report, ref, raw)
	copyVerdict(hop, verdict)
	switch {
	case verdict.Pending != nil, verdict.Cause == status.Answered:
	case verdict.State == states.Unsubscribed:
		hop.Trouble = w.whyNotKept(w.Config.Group, ref)
	case verdict.State == states.Held:
		hop.Trouble = causes.Held(raw)
	case verdict.State.Is(states.Waiting, states.Unknown):
		w.explainMissingRecord(hop)
	}
	return verdict
}

// copyVerdict gives a hop the state of a verdict, and what explains it.
func copyVerdict(hop *adminv1.WhyHop, verdict status.Verdict) {
	siteRef := verdict.SiteRef()
	hop.State, hop.Digest, hop.Trouble = siteRef.GetState(), siteRef.GetDigest(), cmp.Or(siteRef.GetTrouble(), verdict.OnDemandReason())
	switch {
	case verdict.Cause == status.Listed:
		setPending(hop, verdict.Pending)
	case verdict.Cause == status.NotReceived:
		hop.Trouble = lacksRecord(hop.GetGroup())
	case verdict.Cause == status.Answered && hop.Trouble == nil && verdict.State == states.Waiting:
		hop.Trouble = causes.New("", causes.ReasonField(siteRef), nil)
	case verdict.Cause == status.Answered && hop.Trouble == nil, verdict.Cause == status.Cloned, verdict.Cause == status.Purging:
		hop.Reason = siteRef.GetReason()
		hop.ReasonSentence = siteRef.GetReasonSentence()
	}
}

// compareRegistry asks the registry for a ref that this site should show.
func (w *Why) compareRegistry(ctx context.Context, hop *adminv1.WhyHop, ref catalog.Ref, raw *catalogv1.Record, verdict status.Verdict) {
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	served, refusal, err := w.Registry.LookWithPlatforms(ctx, ref, verdict.Want)
	if err != nil {
		hop.Trouble = w.Explainer.Explain(ref, err)
		hop.Reason = wording.Error(err)
	} else {
		answer := trust.Receipt{Revision: raw.GetRevision(), Digest: verdict.Want, Asked: true, Shown: served}
		var refused *treev1.Trouble
		if refusal != nil && verdict.State == states.Delivered {
			refused = w.Explainer.Explain(ref, refusal)
			answer.Shown = ""
			answer.Refusal = refused.GetSummary()
			answer.Fix = refused.GetMend()
		}
		w.setLocalState(hop, ref, raw, &answer)
		if refused != nil && causes.IsPullRule(hop.GetTrouble()) { // a receipt has only the plain texts
			hop.Trouble = causes.New(causes.Exact(hop.GetTrouble()), causes.Summary(refused), causes.Fix(refused))
		}
	}
	if err == nil && (served != verdict.Want || refusal != nil) && states.Of(hop) != states.Expired {
		w.Compare(ref)
	}
	if states.Of(hop) != states.Delivered {
		return
	}
	if st, err := w.Refs.Stored(ref); err == nil && st.Receipt != nil && st.Receipt.Digest == verdict.Want {
		hop.Receipt = &adminv1.Receipt{
			At:         wording.Timestamp(st.Receipt.At),
			Bytes:      st.Receipt.Bytes,
			BytesSaved: st.Receipt.Saved,
			Sources:    st.Receipt.Sources,
		}
	}
	if served != "" && served == verdict.Want {
		hop.Trouble = overview.NoPlatform(w.Config.Site, w.Desired.Platforms, func() (store.Manifest, error) {
			return w.Content.ReadManifest(ctx, ref.Repository, served)
		})
	}
}

// addRegistryProblem adds the known problem of this site's registry to a ref without a failed attempt: an attempt takes
// half a minute if the registry hangs.
func (w *Why) addRegistryProblem(hop *adminv1.WhyHop, ref catalog.Ref) {
	switch {
	case states.Of(hop) == states.Waiting && hop.GetTrouble() == nil:
	case states.Of(hop) == states.Delivering && hop.GetAttempts() == 0:
		hop.Trouble = nil // what it waited for before
	default:
		return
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

func lacksRecord(group string) *treev1.Trouble {
	return causes.New(cause.Record, sentence.New("record-not-received", "%s has not received the record yet", group), nil)
}

// explainMissingRecord explains why this site's group lacks a record.
func (w *Why) explainMissingRecord(hop *adminv1.WhyHop) {
	hop.Trouble = lacksRecord(hop.GetGroup())
	if why := w.Node.Withheld(); why != "" {
		hop.Reason, hop.Trouble = why, causes.Withheld(w.Node.Roster().Parent)
	}
}

// whyNotKept names the setting by which a group does not show a tag.
func (w *Why) whyNotKept(group string, ref catalog.Ref) *treev1.Trouble {
	switch {
	case !w.Desired.SelectedAt(group, ref):
		return causes.New(cause.Unsubscribed, causes.NotSelected(group, ref.Tag),
			sentence.New("fix-not-selected", "change subscribe.tags in the Group document for %s, or, if the "+
				"configuration of its agents sets it, change that and restart them", group))
	case catalog.SignedDigest(ref.Tag) != "":
		return causes.New(cause.NotKept,
			sentence.New("signed-not-kept", "%s does not keep the image that this tag signs", group),
			sentence.New("fix-signed-not-kept", "pin the image, or change subscribe.keep or subscribe.tags of %s", group))
	}
	return notKept(group)
}

// notKept explains why a group does not show a tag that is too old.
func notKept(group string) *treev1.Trouble {
	return causes.New(cause.NotKept,
		sentence.New("newer-tags-kept", "%s keeps only the newest tags of the repository, and this is not one of them", group),
		sentence.New("fix-newer-tags-kept", "pin or promote the image, or raise subscribe.keep of %s; a site that has the "+
			"tag serves it until newer ones have arrived", group))
}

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

// RefreshHop updates the hop of this root's own group: its last report may be some tenths of a second old.
func (w *Why) RefreshHop(hop *adminv1.WhyHop, ref catalog.Ref) {
	pos := w.Node.Catalog().Position()
	hop.Revision = pos.GetRevision()
	hop.Epoch = pos.GetEpoch()
	raw, _ := w.Desired.Record(ref)
	if w.Registry == nil || raw == nil {
		return
	}
	own := &adminv1.WhyHop{Group: hop.GetGroup()}
	if !w.setLocalState(own, ref, raw, nil).State.HasContent() && hop.GetSite() != w.Config.Site {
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

// ReportedHop returns what a group has reported: about a site, or about the member from which the groups below it can
// have the ref first.
func (w *Why) ReportedHop(
	view tree.HealthView, group *treev1.GroupHealth, site string, ref catalog.Ref, raw *catalogv1.Record,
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
	if group.GetLost() || group.GetRoot() == "" { // else the reason is that of a member
		hop.Away = group.GetReason()
		hop.ReportExpected = overview.ReportExpected(group.GetState(), group.GetLastContact())
	}
	if raw == nil {
		hop.Site = group.GetCarrier()
		hop.State = string(states.Waiting)
		hop.Trouble = lacksRecord(group.GetGroup())
		return hop
	}
	var best *treev1.SiteHealth
	var bestRef *adminv1.SiteRef
	for _, report := range view.Sites {
		if report.GetGroup() != group.GetGroup() || report.GetRegistryType() == "none" || site != "" && report.GetSite() != site {
			continue
		}
		siteRef := w.Overview.SiteRef(view, report, ref, raw)
		if best == nil || sourceRank(report, siteRef, group) > sourceRank(best, bestRef, group) {
			best = report
			bestRef = siteRef
		}
	}
	if best == nil {
		hop.Site = site
		hop.State = string(states.NoRegistry)
		hop.Trouble = causes.Witness()
		return hop
	}
	setReported(hop, best, bestRef, w.Overview.Fabric(view).At(best, ref, raw).Pending, w.Overview.Away(best))
	return hop
}

// sourceRank ranks the members of a group by how soon the groups below can have the content from them: now, when the
// member answers again, or when it has fetched it.
func sourceRank(report *treev1.SiteHealth, siteRef *adminv1.SiteRef, group *treev1.GroupHealth) int {
	rank := 0
	if states.Of(siteRef).HasContent() {
		rank = 4
		if overview.IsSilent(report) {
			rank = 2
		}
	}
	if siteRef.GetSite() == group.GetCarrier() {
		rank++
	}
	return rank
}

// setReported sets what a site has reported. away is why it does not answer, if it does not.
func setReported(
	hop *adminv1.WhyHop, report *treev1.SiteHealth, siteRef *adminv1.SiteRef, pending *treev1.PendingRef, away *treev1.Trouble,
) {
	hop.Site = report.GetSite()
	hop.Registry = report.GetRegistry()
	if pending != nil {
		setPending(hop, pending)
	}
	hop.State = siteRef.GetState()
	hop.Since = siteRef.GetSince()
	hop.Digest = siteRef.GetDigest()
	hop.Reason = siteRef.GetReason()
	hop.ReasonSentence = siteRef.GetReasonSentence()
	if c := causes.Exact(siteRef.GetTrouble()); c == cause.NoPlatform || c == cause.Expired || c == cause.Foreign {
		hop.Trouble = siteRef.GetTrouble()
	}
	if overview.IsSilent(report) {
		hop.Live = false
		hop.LastContact = report.GetLastContact()
		hop.Revision = report.GetRevision()
		if hop.Away == "" {
			hop.Away = report.GetReason()
			hop.SiteAway = true
			hop.ReportExpected = overview.ReportExpected(report.GetState(), report.GetLastContact())
		}
	}
	switch {
	case hop.GetTrouble() != nil, states.Of(hop).Is(states.Delivered, states.Delivering, states.Unsubscribed):
	case states.Of(hop) == states.Unknown:
		hop.Trouble = overview.NoReport(report.GetSite(), hop.GetReportExpected(), causes.Fix(away))
	case hop.GetAway() != "":
		hop.Trouble = away
	case pending == nil && states.Of(hop) == states.Waiting:
		hop.Trouble = lacksRecord(hop.GetGroup())
	case pending == nil:
		hop.Trouble = cmp.Or(siteRef.GetTrouble(), causes.New("", causes.ReasonField(siteRef), nil))
	}
}

// WhyUnsubscribed explains which group on a route does not subscribe to a ref.
func (w *Why) WhyUnsubscribed(route []*treev1.GroupHealth, ref catalog.Ref) *treev1.Trouble {
	for _, g := range route {
		if !catalog.MayHave(w.Node.Catalog().Access(), g.GetGroup(), ref.Repository) {
			return causes.New(cause.Unsubscribed,
				sentence.New("not-granted", "headquarters does not grant %s to %s", ref.Repository, g.GetGroup()),
				sentence.New("fix-not-granted", "ask an administrator of %s to add it to the grants of %s: "+
					"fanoutctl apply -f FILE", grouppath.Headquarters(g.GetGroup()), g.GetGroup()))
		}
		if !w.Overview.InScope(g.GetGroup(), ref.Repository) {
			return causes.New(cause.Unsubscribed,
				sentence.New("unsubscribed", "%s does not subscribe to %s", g.GetGroup(), ref.Repository),
				sentence.New("fix-unsubscribed", "add %s to subscribe.repositories in the Group document for %s, or, if the "+
					"configuration of its agents sets it, change that and restart them", ref.Repository, g.GetGroup()))
		}
	}
	return w.whyNotKept(route[len(route)-1].GetGroup(), ref)
}
