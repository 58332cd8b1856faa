// This file has helpers that start, steer and watch rollouts.

package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (l *live) setStagedPolicy(patterns ...string) {
	l.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{
		{Name: "releases", Repositories: patterns, Delivery: catalog.DeliveryStaged},
	}}}})
}

// promote starts a rollout of refs from headquarters, with one wave for each group.
func (l *live) promote(id string, refs []string, as func(string) string, groups ...string) {
	l.t.Helper()
	l.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: l.rolloutOf(id, refs, as, groups...)}}})
}

func (l *live) rolloutOf(id string, refs []string, as func(string) string, groups ...string) *catalogv1.Rollout {
	l.t.Helper()
	r := &catalogv1.Rollout{Id: id, Plan: &catalogv1.Plan{Name: "p", Timezone: "UTC"}}
	for _, ref := range refs {
		_, rec := l.desired.Record(refOf(ref))
		to := refOf(as(ref))
		r.Items = append(r.Items, &catalogv1.RolloutItem{
			Repository: to.Repository, Tag: to.Tag, SourceRepository: rec.Repository, SourceTag: rec.Tag,
			Target: rec.Target, Referrers: rec.Referrers,
		})
	}
	slices.SortFunc(r.Items, func(x, y *catalogv1.RolloutItem) int { return strings.Compare(x.Repository+x.Tag, y.Repository+y.Tag) })
	for _, g := range groups {
		r.Plan.Waves = append(r.Plan.Waves, &catalogv1.Wave{
			Name: strings.ReplaceAll(g, "/", "-"), Groups: []string{g}, MaxConcurrent: 1,
			OnFailure: catalog.OnFailurePause, OnOffline: catalog.OnOfflineWait,
		})
	}
	return r
}

// pushAndPromote pushes a version of some services, and promotes it to their tags "live" in headquarters and a
// province. It takes refs from running rollouts. The last wave soaks.
func (l *live) pushAndPromote(id, tag string, soak time.Duration, services ...string) (images []string) {
	l.t.Helper()
	var refs []string
	for _, s := range services {
		ref := "prod/" + s + ":" + tag
		refs, images = append(refs, ref), append(images, l.push(ref))
		eventually(l.t, ref+" is in the catalog", func() error {
			if raw, _ := l.desired.Record(refOf(ref)); raw == nil {
				return fmt.Errorf("not yet")
			}
			return nil
		})
	}
	r := l.rolloutOf(id, refs, func(ref string) string { return strings.TrimSuffix(ref, tag) + "live" }, "hq", "hq/gd")
	for _, w := range r.GetPlan().GetWaves() {
		w.OnOffline = catalog.OnOfflineSkip
	}
	r.Plan.Waves[1].Soak = durationpb.New(soak)
	l.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r, Supersede: true,
		Others: catalog.OthersFinish}}})
	return images
}

// waitPhase waits until a rollout is in a phase.
func (l *live) waitPhase(id, phase string) {
	l.t.Helper()
	eventually(l.t, id+" is "+phase, func() error {
		if r := l.Node.Catalog().Rollout(id); r.GetPhase() != phase {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

func sameRef(ref string) string { return ref }

// proposeObservation proposes an observation of one group, as the controller does.
func (l *live) proposeObservation(id, group, state string) {
	l.t.Helper()
	err := l.propose(&catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: &catalogv1.ObserveRollout{
		Id: id, Seen: l.Node.Catalog().Rollout(id).GetVersion(), Groups: []*catalogv1.ObservedGroup{{Group: group, State: state}},
	}}})
	if err != nil && !errors.Is(err, catalog.ErrUnchanged) { // the root was faster
		l.t.Fatalf("%s: %s %s: %v; %v", id, group, state, err, l.Node.Catalog().Rollout(id))
	}
}

func (l *live) steer(id, verb string) {
	l.mustPropose(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: id, Verb: verb}}})
}

// startedRollout is a rollout that a user has started at headquarters.
type startedRollout struct {
	hq *site
	id string
}

// promote starts a rollout of a ref with these waves, each a line of YAML.
func (s *site) promote(ref, as string, waves ...string) (p startedRollout) {
	s.t.Helper()
	plan := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: plan}\nspec:\n  waves:\n  - " +
		strings.Join(waves, "\n  - ") + "\n"
	eventually(s.t, "the start", func() error { // a push may not be published yet
		got, err := s.admin.StartRollout(s.t.Context(), &adminv1.StartRolloutRequest{
			Refs: []string{ref}, As: as, Plan: []byte(plan), PlanName: "plan.yaml"})
		p = startedRollout{s, got.GetRollout().GetId()}
		return err
	})
	return p
}

func (s *site) setPolicy(p *catalogv1.Policy) {
	s.t.Helper()
	_, err := s.admin.SetPolicies(s.t.Context(), &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{p}})
	must(s.t, err)
}

// setStagedPolicy sets a policy that delivers new pushes below prod/ as content without tags.
func (s *site) setStagedPolicy() {
	s.t.Helper()
	s.setPolicy(&catalogv1.Policy{Name: "releases", Repositories: []string{"prod/**"}, Delivery: "staged"})
}

func (p startedRollout) steer(verb string) {
	p.hq.t.Helper()
	_, err := p.hq.admin.SteerRollout(p.hq.t.Context(), &adminv1.SteerRolloutRequest{Id: p.id, Verb: verb, Reason: "by the test"})
	must(p.hq.t, err)
}

// waitUntil waits until the rollout is as wanted.
func (p startedRollout) waitUntil(what string, want func(*catalogv1.Rollout) error) (r *catalogv1.Rollout) {
	p.hq.t.Helper()
	eventually(p.hq.t, what, func() error {
		ctx, cancel := context.WithCancel(p.hq.t.Context())
		defer cancel()
		stream, err := p.hq.admin.Rollouts(ctx, &adminv1.RolloutsRequest{Id: p.id})
		if err != nil {
			return err
		}
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		r = m.GetRollouts()[0]
		return want(r)
	})
	return r
}

// waitPhase waits until the rollout is in a phase, with so many waves completed.
func (p startedRollout) waitPhase(phase string, wave uint32) *catalogv1.Rollout {
	p.hq.t.Helper()
	return p.waitUntil(fmt.Sprintf("wave %d: %s", wave, phase), func(r *catalogv1.Rollout) error {
		if r.GetPhase() != phase || r.GetWave() != wave {
			return fmt.Errorf("it is %s in wave %d: %s %v", r.GetPhase(), r.GetWave(), r.GetReason(), r.GetGroups())
		}
		return nil
	})
}

// waitGroupPhase waits until a group is in a phase, for a reason that contains all words.
func (p startedRollout) waitGroupPhase(group, phase string, words ...string) {
	p.hq.t.Helper()
	p.waitUntil(group+" is "+phase, func(r *catalogv1.Rollout) error {
		for _, g := range r.GetGroups() {
			if g.GetGroup() == group && g.GetPhase() == phase {
				return checkContains(g.GetReason(), words...)
			}
		}
		return fmt.Errorf("the rollout is %s: %s %v", r.GetPhase(), r.GetReason(), r.GetGroups())
	})
}

func (p startedRollout) document() view.Rollout {
	p.hq.t.Helper()
	doc, err := getDocument[view.Rollout](p.hq, "rollouts/"+p.id)
	must(p.hq.t, err)
	return doc
}

// waitDecisions waits until the decisions of `status` about a rollout have some words. Without words, there must
// be none.
func (p startedRollout) waitDecisions(words ...string) {
	p.hq.t.Helper()
	p.waitUntil(fmt.Sprint("status says ", words), func(r *catalogv1.Rollout) error {
		tree, err := getDocument[view.Tree](p.hq, "tree")
		if err != nil {
			return err
		}
		rollouts := view.RolloutsOf(&adminv1.RolloutsResponse{Rollouts: []*catalogv1.Rollout{r}})
		text := fmt.Sprint(view.StatusOf(tree, rollouts, view.Conflicts{}, view.Deletions{}).Decisions)
		if len(words) == 0 && strings.Contains(text, p.id) {
			return fmt.Errorf("it says %s", text)
		}
		return checkContains(text, words...)
	})
}

func (p startedRollout) skip(group string) {
	p.hq.t.Helper()
	_, err := p.hq.admin.SteerRollout(p.hq.t.Context(), &adminv1.SteerRolloutRequest{Id: p.id, Verb: "skip", Group: group})
	must(p.hq.t, err)
}

func (p startedRollout) waitEnded(phase string) {
	p.hq.t.Helper()
	eventually(p.hq.t, "the end", func() error { return checkContains(p.document().Phase, phase) })
}

// waitGroupReason waits until a rollout gives a reason for a group.
func (p startedRollout) waitGroupReason(words ...string) {
	p.hq.t.Helper()
	p.waitUntil("the rollout says why it waits", func(r *catalogv1.Rollout) error { return checkContains(fmt.Sprint(r.GetGroups()), words...) })
}

// receipt returns when sites first showed a digest, as the rollout has recorded it.
func (p startedRollout) receipt(state, digest string, sites ...string) map[string]time.Time {
	p.hq.t.Helper()
	at := map[string]time.Time{}
	eventually(p.hq.t, "the receipt of "+p.id, func() error {
		doc := p.document()
		for _, x := range doc.Sites {
			if slices.Contains(sites, x.Site) && x.State == state && x.Digest == digest && x.Want == digest &&
				x.Time != nil && !x.Time.Before(*doc.Started) && !x.Time.After(time.Now()) {
				at[x.Site] = *x.Time
			}
		}
		if len(at) != len(sites) {
			return fmt.Errorf("it has %+v, want %v as %s %s", doc.Sites, sites, state, digest)
		}
		return nil
	})
	return at
}

const (
	canaryWave = "{name: canary, groups: [hq/sz], soak: 3s, deadline: 1m, onFailure: rollback}"
	lastWave   = `{name: all, groups: ["**"]}`
)

// twoCities is a tree in which both cities have the content of prod/web:2, and an older image is live.
type twoCities struct {
	hq, sz, hn   *site
	old, release string // digests
}

func startTwoCities(t *testing.T) twoCities {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "sz-a", group: "hq/sz"}, spec{name: "hn-a", group: "hq/hn"})
	c := twoCities{hq: sites["hq-a"], sz: sites["sz-a"], hn: sites["hn-a"]}
	c.old, c.release = c.hq.push(liveRef, image(1<<10, 1)), c.hq.push("prod/web:2", image(1<<10, 2))
	c.hq.waitDeliveredEverywhere(liveRef, c.old)
	c.hq.waitDeliveredEverywhere("prod/web:2", c.release)
	return c
}

// loseCanary keeps releases from hq/sz. how is offline, frozen, or silent: offline before headquarters notices it.
func (c twoCities) loseCanary(how string) (bringBack func()) {
	t, link := c.hq.t, c.hq.linkTo(c.sz)
	switch how {
	case "frozen":
		set := func(req *adminv1.SetFreezeRequest) {
			_, err := c.sz.admin.SetFreeze(t.Context(), req)
			must(t, err)
		}
		set(&adminv1.SetFreezeRequest{Reason: "stocktaking", Until: timestamppb.New(time.Now().Add(time.Hour))})
		c.hq.waitDescription("hq/sz", "stocktaking")
		return func() { set(&adminv1.SetFreezeRequest{Thaw: true}) }
	case "silent":
		link.Silence()
	default:
		link.Cut()
		c.hq.waitSiteState("sz-a", "unreachable")
	}
	return link.Heal
}

// setRings gives hq/sz a ring, hq/hn the ring canary, and headquarters the ring main. It returns what apply prints.
func (c twoCities) setRings(sz string) string {
	return c.hq.applyGroups(false, "{groups: [hq/sz], labels: {ring: "+sz+"}}",
		"{groups: [hq/hn], labels: {ring: canary}}", "{groups: [hq], labels: {ring: main}}")
}

func (c twoCities) promoteByRings() startedRollout {
	return c.hq.promote("prod/web:2", "live", "{name: canary, selector: {matchLabels: {ring: canary}}, soak: 1h}",
		"{name: main, selector: {matchLabels: {ring: main}}}")
}

// freezeGroup freezes a group for some time, or thaws it if that is 0.
func (s *site) freezeGroup(group string, d time.Duration) {
	s.t.Helper()
	eventually(s.t, "the freeze changes", func() error {
		_, err := s.admin.SetFreeze(s.t.Context(), &adminv1.SetFreezeRequest{
			Group: group, Thaw: d == 0, Reason: "the fair", Until: timestamppb.New(time.Now().Add(d))})
		return err
	})
}

// waitRollouts waits until the rollouts of the site's region are as wanted: each with its version and its groups.
func (s *site) waitRollouts(want ...string) {
	s.t.Helper()
	eventually(s.t, "the rollouts of the region", func() error {
		ctx, cancel := context.WithCancel(s.t.Context())
		defer cancel()
		stream, err := s.admin.Rollouts(ctx, &adminv1.RolloutsRequest{Regional: true, Watch: true})
		if err != nil {
			return err
		}
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		var got []string
		for _, r := range m.GetRegional() {
			got = append(got, fmt.Sprintf("%s %s %v", r.GetId(), r.GetRefs()[0].GetVersion(), r.GetGroups()))
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
}

// releasing is a headquarters with a plan whose rollouts wait for an approval.
type releasing struct {
	*live
	s *admin.Server
}

func newReleasing(t *testing.T) *releasing {
	hq := runTree(t, nil, "hq")["hq"]
	r := &releasing{hq, hq.admin}
	plan := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: held}\nspec:\n  waves:\n  - {name: all, groups: [hq], gates: {before: [approval: {}]}}\n"
	stored, err := r.s.SetPlan(t.Context(), &adminv1.SetPlanRequest{File: []byte(plan)})
	if err != nil || len(stored.GetPlans()) != 1 || len(stored.GetWarnings()) > 0 {
		t.Fatalf("%v, %v", stored, err)
	}
	return r
}

// apply applies a release file with one pattern. sum stands for its content.
func (r *releasing) apply(version, sum string, change func(*adminv1.StartRolloutRequest)) (*adminv1.StartRolloutResponse, error) {
	req := &adminv1.StartRolloutRequest{Refs: []string{"app/*:" + version}, StoredPlan: "held", Release: &catalogv1.ReleaseFile{
		Name: "shop", Version: version, Sha256: strings.Repeat(sum, 64)}}
	if change != nil {
		change(req)
	}
	return r.s.StartRollout(r.t.Context(), req)
}

const everywhere = `{name: all, groups: ["**"]}`

// promoteToStable promotes refs as "stable" to all groups.
func (s *site) promoteToStable(urgent bool, refs ...string) startedRollout {
	s.t.Helper()
	got, err := s.admin.StartRollout(s.t.Context(), &adminv1.StartRolloutRequest{Refs: refs, As: "stable", Urgent: urgent})
	must(s.t, err)
	return startedRollout{s, got.GetRollout().GetId()}
}

// preflight returns what a promotion of a tag within its repository says of the shadow mode before it starts.
func (l *live) preflight(ref string) string {
	l.t.Helper()
	rec, _ := l.Node.Catalog().Get(refOf(ref))
	resp := &adminv1.StartRolloutResponse{Rollout: promotion.PlannedRollout(l.Node.Catalog(), &catalogv1.Rollout{
		Plan: &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "one", Groups: []string{"hq", "hq/gd"}}}},
		Items: []*catalogv1.RolloutItem{{Repository: refOf(ref).Repository, Tag: refOf(ref).Tag, SourceRepository: refOf(ref).Repository,
			SourceTag: refOf(ref).Tag, Target: rec.GetTarget()}},
	}, "ann")}
	l.admin.Planner.Preview(l.t.Context(), resp, "ann")
	var said []string
	for _, p := range resp.GetPreflight() {
		if c := checkNamed(p.GetChecks(), "shadow mode"); c != nil {
			said = append(said, p.GetSite()+": "+c.GetDetail())
		}
	}
	return strings.Join(append(said, resp.GetWarnings()...), "; ")
}
