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
	for at := group; at != "" && len(out) < maxRoute; {
		g := byPath[at]
		if g == nil {
			g = &treev1.GroupHealth{Group: at, State: string(states.SiteUnknown), Reason: "no report yet"}
		}
		out = append(out, g)
		if at == w.Config.Group {
			break
		}
		up := grouppath.Parent(at)
		if p := g.GetParent(); p != "" && grouppath.Below(at, p) {
			up = p
		}
		at = up
	}
	slices.Reverse(out)
	return out
}

// LocalHop returns the state of a ref at this site. It asks the registry now.
func (w *Why) LocalHop(ctx context.Context, ref catalog.Ref) *adminv1.WhyHop {
	snap := w.Node.Catalog()
	roster := w.Node.Roster()
	h := &adminv1.WhyHop{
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
		h.Parent = roster.Parent
	}
	if w.Registry == nil {
		h.State = string(states.NoRegistry)
		h.Trouble = causes.Witness()
		return h
	}
	raw, _ := w.Desired.Record(ref)
	switch v := w.setOwn(h, ref, raw, nil); {
	case v.Pending != nil:
		for _, f := range source.Transfers(w.Fetcher.Active()) {
			if h.Blob == nil && f.Request.Repository == ref.Repository && f.Request.Tag == ref.Tag {
				h.Blob = source.BlobProgress(f)
			}
		}
		w.addRegistryProblem(h, ref)
	case v.IsConfirmable():
		w.compareRegistry(ctx, h, ref, raw, v)
	}
	return h
}

// setOwn sets the state of a tag at this site, by the report that the site would send now, and by the answer of its
// registry, which may be nil. The agent that was asked first adds the state of a purge.
func (w *Why) setOwn(h *adminv1.WhyHop, ref catalog.Ref, raw *catalogv1.Record, answer *trust.Receipt) status.Verdict {
	if raw == nil {
		h.State = string(states.Waiting)
		w.waitHere(h)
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
	v := w.Overview.Fabric(w.Node.Health(ref)).AtWithReport(report, ref, raw)
	copyVerdict(h, v)
	switch {
	case v.Pending != nil, v.Cause == status.Answered:
	case v.State == states.Unsubscribed:
		h.Trouble = w.whyNotKept(w.Config.Group, ref)
	case v.State == states.Held:
		h.Trouble = causes.Held(raw)
	case v.State.Is(states.Waiting, states.Unknown):
		w.waitHere(h)
	}
	return v
}

// copyVerdict gives a hop the state of a verdict, and what explains it.
func copyVerdict(h *adminv1.WhyHop, v status.Verdict) {
	s := v.SiteRef()
	h.State, h.Digest, h.Trouble = s.GetState(), s.GetDigest(), cmp.Or(s.GetTrouble(), v.OnDemandReason())
	switch {
	case v.Cause == status.Listed:
		setPending(h, v.Pending)
	case v.Cause == status.NotReceived:
		h.Trouble = lacksRecord(h.GetGroup())
	case v.Cause == status.Answered && h.Trouble == nil && v.State == states.Waiting:
		h.Trouble = causes.New("", causes.ReasonField(s), nil)
	case v.Cause == status.Answered && h.Trouble == nil, v.Cause == status.Cloned, v.Cause == status.Purging:
		h.Reason = s.GetReason()
		h.ReasonSentence = s.GetReasonSentence()
	}
}

// compareRegistry asks the registry for a ref that this site should show.
func (w *Why) compareRegistry(ctx context.Context, h *adminv1.WhyHop, ref catalog.Ref, raw *catalogv1.Record, v status.Verdict) {
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	served, refusal, err := w.Registry.LookWithPlatforms(ctx, ref, v.Want)
	if err != nil {
		h.Trouble = w.Explainer.Explain(ref, err)
		h.Reason = wording.Error(err)
	} else {
		r := trust.Receipt{Revision: raw.GetRevision(), Digest: v.Want, Asked: true, Shown: served}
		var refused *treev1.Trouble
		if refusal != nil && v.State == states.Delivered {
			refused = w.Explainer.Explain(ref, refusal)
			r.Shown = ""
			r.Refusal = refused.GetSummary()
			r.Fix = refused.GetMend()
		}
		w.setOwn(h, ref, raw, &r)
		if refused != nil && causes.IsPullRule(h.GetTrouble()) { // a receipt has only the plain texts
			h.Trouble = causes.New(causes.Exact(h.GetTrouble()), causes.Summary(refused), causes.Fix(refused))
		}
	}
	if err == nil && (served != v.Want || refusal != nil) && states.Of(h) != states.Expired {
		w.Compare(ref)
	}
	if states.Of(h) != states.Delivered {
		return
	}
	if st, err := w.Refs.Stored(ref); err == nil && st.Receipt != nil && st.Receipt.Digest == v.Want {
		h.Receipt = &adminv1.Receipt{
			At:         wording.Timestamp(st.Receipt.At),
			Bytes:      st.Receipt.Bytes,
			BytesSaved: st.Receipt.Saved,
			Sources:    st.Receipt.Sources,
		}
	}
	if served != "" && served == v.Want {
		h.Trouble = overview.NoPlatform(w.Config.Site, w.Desired.Platforms, func() (store.Manifest, error) {
			return w.Content.ReadManifest(ctx, ref.Repository, served)
		})
	}
}

// addRegistryProblem adds the known problem of this site's registry to a ref without a failed attempt: an attempt takes
// half a minute if the registry hangs.
func (w *Why) addRegistryProblem(h *adminv1.WhyHop, ref catalog.Ref) {
	switch {
	case states.Of(h) == states.Waiting && h.GetTrouble() == nil:
	case states.Of(h) == states.Delivering && h.GetAttempts() == 0:
		h.Trouble = nil // what it waited for before
	default:
		return
	}
	err := w.Checks.State().Err
	if err == nil {
		return
	}
	h.Reason = cmp.Or(h.GetReason(), wording.Error(err))
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("%w: %w", causes.ErrSilent, err)
	}
	h.Trouble = w.Explainer.Explain(ref, err)
}

func lacksRecord(group string) *treev1.Trouble {
	return causes.New(cause.Record, sentence.New("record-not-received", "%s has not received the record yet", group), nil)
}

// waitHere explains why this site's group lacks a record.
func (w *Why) waitHere(h *adminv1.WhyHop) {
	h.Trouble = lacksRecord(h.GetGroup())
	if why := w.Node.Withheld(); why != "" {
		h.Reason, h.Trouble = why, causes.Withheld(w.Node.Roster().Parent)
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

func setPending(h *adminv1.WhyHop, p *treev1.PendingRef) {
	h.Reason = p.GetReason()
	h.ReasonSentence = p.GetReasonSentence()
	h.Since = p.GetSince()
	h.Trouble = p.GetTrouble()
	h.Blob = p.GetBlob()
	h.BytesLeft = p.GetBytesLeft()
	h.Attempts = p.GetAttempts()
	h.NextAttempt = p.GetNextAttempt()
	h.Ahead = p.GetAhead()
}

// RefreshHop updates the hop of this root's own group: its last report may be some tenths of a second old.
func (w *Why) RefreshHop(h *adminv1.WhyHop, ref catalog.Ref) {
	pos := w.Node.Catalog().Position()
	h.Revision = pos.GetRevision()
	h.Epoch = pos.GetEpoch()
	raw, _ := w.Desired.Record(ref)
	if w.Registry == nil || raw == nil {
		return
	}
	own := &adminv1.WhyHop{Group: h.GetGroup()}
	if !w.setOwn(own, ref, raw, nil).State.HasContent() && h.GetSite() != w.Config.Site {
		return // the hop describes another member, which has the content or fetches it
	}
	h.Site = w.Config.Site
	h.Registry = w.Explainer.Address
	h.State = own.State
	h.Digest = own.Digest
	h.Reason = own.Reason
	h.ReasonSentence = own.ReasonSentence
	h.Since = own.Since
	h.Trouble = own.Trouble
	h.Blob = own.Blob
	h.BytesLeft = own.BytesLeft
	h.Attempts = own.Attempts
	h.NextAttempt = own.NextAttempt
	h.Ahead = own.Ahead
	h.Live = true
	h.Away = ""
	h.ReportExpected = false
	h.LastContact = timestamppb.New(w.Env.Now())
}

// ReportedHop returns what a group has reported: about a site, or about the member from which the groups below it can
// have the ref first.
func (w *Why) ReportedHop(
	view tree.HealthView, g *treev1.GroupHealth, site string, ref catalog.Ref, raw *catalogv1.Record,
) *adminv1.WhyHop {
	h := &adminv1.WhyHop{
		Group:         g.GetGroup(),
		Root:          g.GetRoot(),
		Parent:        g.GetParent(),
		DetachedSince: g.GetDetachedSince(),
		Carrier:       g.GetCarrier(),
		Revision:      g.GetPosition().GetRevision(),
		Epoch:         g.GetPosition().GetEpoch(),
		LastContact:   g.GetLastContact(),
		Live:          g.GetGroup() == w.Config.Group && site == "",
	}
	if g.GetDetachedSince() != nil {
		h.Link = g.GetReason()
	}
	if g.GetLost() || g.GetRoot() == "" { // else the reason is that of a member
		h.Away = g.GetReason()
		h.ReportExpected = overview.ReportExpected(g.GetState(), g.GetLastContact())
	}
	if raw == nil {
		h.Site = g.GetCarrier()
		h.State = string(states.Waiting)
		h.Trouble = lacksRecord(g.GetGroup())
		return h
	}
	var best *treev1.SiteHealth
	var bestRef *adminv1.SiteRef
	for _, sh := range view.Sites {
		if sh.GetGroup() != g.GetGroup() || sh.GetRegistryType() == "none" || site != "" && sh.GetSite() != site {
			continue
		}
		s := w.Overview.SiteRef(view, sh, ref, raw)
		if best == nil || sourceRank(sh, s, g) > sourceRank(best, bestRef, g) {
			best = sh
			bestRef = s
		}
	}
	if best == nil {
		h.Site = site
		h.State = string(states.NoRegistry)
		h.Trouble = causes.Witness()
		return h
	}
	setReported(h, best, bestRef, w.Overview.Fabric(view).At(best, ref, raw).Pending, w.Overview.Away(best))
	return h
}

// sourceRank ranks the members of a group by how soon the groups below can have the content from them: now, when the
// member answers again, or when it has fetched it.
func sourceRank(sh *treev1.SiteHealth, s *adminv1.SiteRef, g *treev1.GroupHealth) int {
	n := 0
	if states.Of(s).HasContent() {
		n = 4
		if overview.IsSilent(sh) {
			n = 2
		}
	}
	if s.GetSite() == g.GetCarrier() {
		n++
	}
	return n
}

// setReported sets what a site has reported. away is why it does not answer, if it does not.
func setReported(
	h *adminv1.WhyHop, sh *treev1.SiteHealth, s *adminv1.SiteRef, p *treev1.PendingRef, away *treev1.Trouble,
) {
	h.Site = sh.GetSite()
	h.Registry = sh.GetRegistry()
	if p != nil {
		setPending(h, p)
	}
	h.State = s.GetState()
	h.Since = s.GetSince()
	h.Digest = s.GetDigest()
	h.Reason = s.GetReason()
	h.ReasonSentence = s.GetReasonSentence()
	if c := causes.Exact(s.GetTrouble()); c == cause.NoPlatform || c == cause.Expired || c == cause.Foreign {
		h.Trouble = s.GetTrouble()
	}
	if overview.IsSilent(sh) {
		h.Live = false
		h.LastContact = sh.GetLastContact()
		h.Revision = sh.GetRevision()
		if h.Away == "" {
			h.Away = sh.GetReason()
			h.SiteAway = true
			h.ReportExpected = overview.ReportExpected(sh.GetState(), sh.GetLastContact())
		}
	}
	switch {
	case h.GetTrouble() != nil, states.Of(h).Is(states.Delivered, states.Delivering, states.Unsubscribed):
	case states.Of(h) == states.Unknown:
		h.Trouble = overview.NoReport(sh.GetSite(), h.GetReportExpected(), causes.Fix(away))
	case h.GetAway() != "":
		h.Trouble = away
	case p == nil && states.Of(h) == states.Waiting:
		h.Trouble = lacksRecord(h.GetGroup())
	case p == nil:
		h.Trouble = cmp.Or(s.GetTrouble(), causes.New("", causes.ReasonField(s), nil))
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
