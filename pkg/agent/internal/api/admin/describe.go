package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pasted"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// describeTimeout bounds each question to other agents or to the registry.
	describeTimeout = 5 * time.Second
	// describeEvents bounds the events in a description.
	describeEvents = 20
)

// Kinds of subjects.
const (
	kindGroup = "group"
	kindSite  = "site"
	kindRef   = "ref"
)

// subject is what a user named: a group, a site or a ref.
type subject struct{ kind, name string }

func (x subject) String() string { return x.kind + "/" + x.name }

// findSubject returns what a name stands for. A name with several meanings is refused, with the ways to write each.
func findSubject(ctx context.Context, o *overview.Overview, view tree.HealthView, name string) (subject, error) {
	exists := map[string]func(string) bool{
		kindGroup: func(n string) bool { return slices.Contains(overview.GroupNames(view), n) },
		kindSite:  func(n string) bool { return overview.FindSite(view, n) != nil },
		kindRef: func(n string) bool {
			_, ok := o.FindRef(n)
			return ok
		},
	}
	var found []subject
	for _, kind := range []string{kindGroup, kindSite, kindRef} {
		if exists[kind](name) {
			found = append(found, subject{kind, name})
		}
	}
	if kind, rest, ok := strings.Cut(name, "/"); ok && exists[kind] != nil && exists[kind](rest) {
		found = append(found, subject{kind, rest})
	}
	switch len(found) {
	case 1:
		if found[0].kind == kindRef {
			ref, _ := o.FindRef(found[0].name)
			found[0].name = ref.String()
		}
		return found[0], nil
	case 0:
		own := guard.RegionOf(ctx)
		refs := slices.DeleteFunc(o.RefsLike(name), func(ref string) bool { return !own.Gets(pasted.Parse(ref).Whole()) })
		names := slices.Concat(overview.GroupNames(view), overview.SiteNames(view, ""), refs)
		return subject{}, status.Error(codes.NotFound, overview.UnknownName("group, site or ref", name, names,
			"'fanoutctl tree' and 'fanoutctl images' list them")+o.WhyIncomplete())
	}
	var ways []string
	for _, x := range found {
		ways = append(ways, x.String())
	}
	return subject{}, status.Errorf(codes.InvalidArgument, "%q has several meanings; write one of: %s", name,
		strings.Join(ways, ", "))
}

// allow returns an error unless the subject is in the caller's region.
func (x subject) allow(ctx context.Context, view tree.HealthView) error {
	own := guard.RegionOf(ctx)
	isOwn := own.Has(x.name)
	switch x.kind {
	case kindSite:
		isOwn = own.Has(overview.FindSite(view, x.name).GetGroup())
	case kindRef:
		isOwn = own.Gets(pasted.Parse(x.name).Whole())
	}
	if isOwn {
		return nil
	}
	return guard.Allow(ctx, access.Action{Verb: access.View})
}

// Describe implements adminv1.AdminServiceServer.
func (s *StatusHandlers) Describe(ctx context.Context, req *adminv1.DescribeRequest) (*adminv1.DescribeResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	d, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Describe,
		func(ctx context.Context) (*adminv1.DescribeResponse, error) {
			return s.describe(ctx, req.GetName(), actor, "")
		})
	if noLeaderReason := s.Router.WhyNoLeader(); noLeaderReason != "" && route.WithoutLeader(err) && !peers.Forwarded(ctx) {
		return s.describe(ctx, req.GetName(), actor, noLeaderReason)
	}
	return d, err
}

// describe describes a subject. Without a root, for which noRoot is the reason, it has only what this agent knows.
func (s *StatusHandlers) describe(ctx context.Context, name, actor, noLeaderReason string) (*adminv1.DescribeResponse, error) {
	view := s.Node.Health()
	x, err := findSubject(ctx, s.Overview, view, name)
	if ref, perr := catalog.ParseRef(name); perr == nil && status.Code(err) == codes.NotFound {
		if _, ferr := s.Overview.Find(ctx, ref); ferr == nil { // a new push
			x, err = findSubject(ctx, s.Overview, view, name)
		}
	}
	if err != nil {
		return nil, err
	}
	if err := x.allow(ctx, view); err != nil {
		return nil, err
	}
	d := &adminv1.DescribeResponse{
		Kind:         x.kind,
		Name:         x.name,
		AsOf:         timestamppb.New(s.Env.Now()),
		Headquarters: s.Config.Headquarters(),
	}
	group := x.name
	site := ""
	switch x.kind {
	case kindGroup:
		s.describeGroup(d, view)
	case kindSite:
		s.describeSite(d, view)
		group = overview.FindSite(view, x.name).GetGroup()
		site = x.name
	default:
		s.describeRef(ctx, d)
		s.describeContent(ctx, d)
	}
	q := newEventQuery(s.Base, x, guard.RegionOf(ctx))
	sources := q.sources(view)
	if noLeaderReason != "" {
		d.Notes = append(d.Notes, "only what "+s.Config.Site+" knows itself: "+noLeaderReason)
		sources = slices.DeleteFunc(sources, func(t *eventSource) bool { return t.site != s.Config.Site })
	} else {
		if x.kind != kindRef {
			s.describeOutage(d, group)
			s.describeActivity(ctx, d, group, site, actor)
		}
		if cut := s.Overview.CutOff(); cut != nil {
			d.Notes = append(d.Notes, cut.GetGroup()+" "+overview.DescribeCutOff(cut))
		}
	}
	events := q.gather(peers.OnBehalf(ctx, actor), sources)
	d.Events = events[max(0, len(events)-describeEvents):]
	return d, nil
}

// describeOutage names the outage above a group, if that is why the group is silent.
func (s *StatusHandlers) describeOutage(d *adminv1.DescribeResponse, group string) {
	outages := s.Overview.Outages()
	outage, hidden := outages.Hiding(group)
	if !hidden {
		return
	}
	outages.RedirectMembers(d.GetGroup())
	note := fmt.Sprintf("%s can't report, because %s is down; its own agents may well run", group, outage.Subject.Group)
	if outage.Fix != nil {
		note += "; fix: " + outage.Fix.GetText()
	}
	d.Notes = append(d.Notes, note)
}

// describeActivity asks for what is not reported regularly: who has a vote, and what is being fetched.
func (s *StatusHandlers) describeActivity(ctx context.Context, d *adminv1.DescribeResponse, group, site, actor string) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	m, err := s.Groups.Members(ctx, &adminv1.MembersRequest{Group: group})
	switch {
	case err != nil:
		d.Notes = append(d.Notes, "who has a vote is not known: "+wording.Of(err))
	case m.GetGroup() != group:
		d.Notes = append(d.Notes, "who has a vote is not known: the group's root has an older version")
	default:
		d.Servers = slices.DeleteFunc(m.GetMembers(), func(x *adminv1.MemberInfo) bool {
			return site != "" &&
				x.GetSite() != site
		})
	}
	top := s.gatherTop(ctx, actor, topScope{group, site})
	for _, x := range top.GetAbsent() {
		if x.GetSite() == site && site != "" || grouppath.Within(group, x.GetGroup()) {
			d.Notes = append(d.Notes, fmt.Sprintf("what %s fetches is not known: %s",
				cmp.Or(x.GetSite(), x.GetGroup()), x.GetReason()))
		}
	}
	for _, x := range top.GetTransfers() {
		if x.GetGroup() == group && (site == "" || x.GetSite() == site) {
			d.Transfers = append(d.Transfers, x)
		}
	}
}

// describeContent adds the size and the platforms of an image, if its manifests are here.
func (s *StatusHandlers) describeContent(ctx context.Context, d *adminv1.DescribeResponse) {
	rec := d.GetShown()
	if rec.GetTarget() == nil || rec.GetDeleted() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	d.ImageBytes, _ = s.Content.ContentSize(ctx, rec.GetRepository(), rec.GetTarget())
	if m, err := s.Content.ReadManifest(ctx, rec.GetRepository(), rec.GetTarget().GetDigest()); err == nil {
		d.Platforms = registry.Platforms(m.Content)
	}
}

func (s *StatusHandlers) describeGroup(d *adminv1.DescribeResponse, view tree.HealthView) {
	all := s.Overview.Tree("").GetGroups()
	d.Group = findGroup(all, d.GetName())
	for _, g := range all {
		if g.GetParent() == d.GetName() && g != d.GetGroup() {
			g.Members = nil
			d.Children = append(d.Children, g)
		}
	}
	for _, h := range view.Groups {
		if h.GetGroup() == d.GetName() {
			d.Demand = h.GetDemand()
			d.Keep = h.GetKeep()
			d.Parents = h.GetParents()
			d.FallbackParents = h.GetFallbackParents()
			d.KeepRule = h.GetKeepRule()
			noteParents(d, h)
			describeValues(d, h, s.Node.Catalog().GroupConfigs())
			describeKeys(d, h, s.Node.Catalog().GroupConfigs())
		}
	}
	if d.GetName() == s.Config.Group {
		d.Settings = s.Node.Catalog().Settings()
	}
	d.Rollouts = s.findRollouts(func(r *catalogv1.Rollout) bool {
		return !catalog.Ended(r) && slices.ContainsFunc(r.GetGroups(),
			func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == d.GetName() })
	})
	s.noteHeadquarters(d)
}

// describeValues adds the settings that headquarters can set, each with its source.
func describeValues(d *adminv1.DescribeResponse, h *treev1.GroupHealth, all *catalogv1.GroupConfigs) {
	for _, v := range groupconfig.Values(h.GetOwn(), all, h.GetGroup()) {
		if h.GetOwn() != nil {
			d.Values = append(d.Values, &adminv1.GroupValue{Key: v.Key, Value: v.Text, Own: v.Own, Document: v.Document})
		} else if v.Document != "" {
			d.Notes = append(d.Notes, "it ignores the Group document "+v.Document+" until all of its agents are upgraded")
			return
		}
	}
}

// describeKeys adds the keys that only a document can set.
func describeKeys(d *adminv1.DescribeResponse, h *treev1.GroupHealth, all *catalogv1.GroupConfigs) {
	for _, key := range groupconfig.Keys {
		if c := key.Deciding(all, h.GetGroup()); c != nil {
			d.Values = append(d.Values, &adminv1.GroupValue{
				Key:      key.Name,
				Value:    fmt.Sprint(key.In(c)),
				Document: c.GetName(),
			})
		}
	}
	if groupconfig.Fallback(all, h.GetGroup()) && len(h.GetFallbackParents()) == 0 {
		d.Notes = append(d.Notes, "it has reported no fallback parents: the key fallback has not reached it, or "+
			"its agents or those of its parent are too old")
	}
}

// noteParents explains why a group that must have parents has none in the answer.
func noteParents(d *adminv1.DescribeResponse, h *treev1.GroupHealth) {
	if len(h.GetParents()) == 0 && grouppath.Parent(h.GetGroup()) != "" {
		d.Notes = append(d.Notes, "its configured parents are not known: its root has not reported them yet, or "+
			"has an older version")
	}
}

// noteHeadquarters adds a note about what only headquarters knows.
func (s *StatusHandlers) noteHeadquarters(d *adminv1.DescribeResponse) {
	if !s.Config.Headquarters() {
		d.Notes = append(d.Notes, fmt.Sprintf("asked at %s: rollouts, policies and conflicts are known at "+
			"headquarters only", s.Config.Group))
	}
}

func (s *StatusHandlers) describeSite(d *adminv1.DescribeResponse, view tree.HealthView) {
	h := overview.FindSite(view, d.GetName())
	d.Incarnation = h.GetIncarnation()
	if g := findGroup(s.Overview.Tree(h.GetGroup()).GetGroups(), h.GetGroup()); g != nil {
		g.Members = slices.DeleteFunc(g.GetMembers(),
			func(m *adminv1.TreeMember) bool { return m.GetSite() != d.GetName() })
		d.Group = g
	}
	d.Pending = s.PendingAt(d.GetName())
	if d.GetPending().GetRefsTotal() > uint64(len(d.GetPending().GetRefs())) {
		note := fmt.Sprintf("%d refs are pending, of which %d are listed", d.GetPending().GetRefsTotal(),
			len(d.GetPending().GetRefs()))
		if d.GetName() != s.Config.Site {
			note += "; the agent of " + d.GetName() + " may list more"
		}
		d.Notes = append(d.Notes, note)
	}
	versions := s.Overview.Versions()
	for c := range s.Node.Catalog().AllConflicts() {
		if c.GetSite() == d.GetName() {
			d.Conflicts = append(d.Conflicts, conflictInfo(s.Desired, versions, c))
		}
	}
}

func (s *StatusHandlers) describeRef(ctx context.Context, d *adminv1.DescribeResponse) {
	ref, _ := s.Overview.FindRef(d.GetName())
	snap := s.Node.Catalog()
	rec, ok := snap.Get(ref)
	if !ok {
		return // its record was removed just now
	}
	d.Record, d.Shown = rec, s.Desired.Project(rec)
	if note := urgentNote(rec, s.Env.Now()); note != "" {
		d.Notes = append(d.Notes, note)
	}
	d.Sites = s.Overview.WhereNow(ctx, nil, ref, rec).GetSites()
	versions := s.Overview.Versions()
	for c := range snap.Conflicts(ref) {
		d.Conflicts = append(d.Conflicts, conflictInfo(s.Desired, versions, c))
	}
	d.Policy = snap.PolicyFor(ref.Repository)
	d.Rollouts = s.findRollouts(func(r *catalogv1.Rollout) bool {
		return slices.ContainsFunc(r.GetItems(), func(i *catalogv1.RolloutItem) bool {
			return i.GetRepository() == ref.Repository && i.GetTag() == ref.Tag
		})
	})
	s.noteHeadquarters(d)
}

// findRollouts returns the rollouts that match, newest first.
func (s *StatusHandlers) findRollouts(match func(*catalogv1.Rollout) bool) (out []*catalogv1.Rollout) {
	for _, r := range slices.Backward(s.Node.Catalog().Rollouts()) {
		if match(r) {
			out = append(out, r)
		}
	}
	return out
}

func findGroup(groups []*adminv1.TreeGroup, path string) *adminv1.TreeGroup {
	for _, g := range groups {
		if g.GetGroup() == path {
			return g
		}
	}
	return nil
}
