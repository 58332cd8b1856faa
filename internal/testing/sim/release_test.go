package sim

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// stagedProject has the repositories whose tags move below headquarters only by a promotion.
const stagedProject = "prod/"

func (s *sim) stageReleases() {
	policy := &catalogv1.Policy{Name: "releases", Repositories: []string{stagedProject + "**"}, Delivery: "staged"}
	s.until("the policy is stored", func() error {
		_, err := ask(s.hq(), (*process).SetPolicies, &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{policy}})
		return err
	})
}

const plan = `apiVersion: fanout/v1
kind: Plan
metadata: {name: canary}
spec:
  defaults: {maxConcurrent: %d%s}
  waves:
  - {name: canary, groups: [hq, %s]}
  - {name: all, groups: ["**"], gates: {before: [{approval: {}}]}}
`

// byDefault stands for a plan that does not set onOffline.
const byDefault = "the default"

// How a release ends.
const (
	succeeds      = "let it succeed"
	backAtTheGate = "roll it back before the approval"
	backMidway    = "roll it back during the second wave"
	backAfterward = "roll it back after its success"
	fixAtTheGate  = "supersede it before the approval"
	fixMidway     = "supersede it during the second wave"
)

// release pushes one or two services and promotes them to their tags "live": first at headquarters and in one other
// group, and after an approval everywhere.
func release(s *sim, r *rand.Rand) action {
	services := pick(r, []string{"web"}, []string{"api"}, []string{"api", "web"})
	canary, offline := pick(r, s.groups[1:]...), pick(r, "wait", "skip", byDefault)
	end := pick(r, succeeds, succeeds, backAtTheGate, backMidway, backAfterward, fixAtTheGate, fixMidway)
	if s.holds > 0 && (end == backMidway || end == backAfterward) { // a fault could outlast the hold
		end = backAtTheGate
	}
	what := fmt.Sprintf("release %v first to %s, %s for offline groups, and %s", services, canary.path, offline, end)
	return action{what: what, locks: services, do: func() {
		onOffline := ""
		if offline != byDefault {
			onOffline = ", onOffline: " + offline
		}
		plan := fmt.Appendf(nil, plan, 1+r.IntN(3), onOffline, canary.path)
		first := s.startRelease(r, services, canary, &adminv1.StartRolloutRequest{Plan: plan})
		if end != backAtTheGate && end != fixAtTheGate {
			first.approve()
		}
		if end == succeeds || end == backAfterward {
			s.awaitPhase(first.id, "succeeded")
		}
		s.sleep(between(r, 0, pick(r, time.Second, 10*time.Second)))
		switch end {
		case backAtTheGate, backMidway, backAfterward:
			first.rollBack()
		case fixAtTheGate, fixMidway:
			fix := s.startRelease(r, services[:1], canary, &adminv1.StartRolloutRequest{Plan: plan, Supersede: true, Others: "finish"})
			fix.approve()
			s.awaitPhase(fix.id, "succeeded")
			if len(services) == 1 {
				break
			}
			if maps.Copy(first.after, fix.after); end == fixAtTheGate {
				first.approve()
			}
			s.awaitPhase(first.id, "succeeded")
		}
		for f := range first.after {
			s.settle(f)
		}
	}}
}

// promotion is a rollout of the tags "live".
type promotion struct {
	*sim
	id            string
	before, after map[*ref]string
}

// startRelease pushes services and promotes them. It returns when the second wave waits for its approval.
func (s *sim) startRelease(r *rand.Rand, services []string, canary *group, req *adminv1.StartRolloutRequest) promotion {
	p, version := promotion{sim: s, before: map[*ref]string{}, after: map[*ref]string{}}, fmt.Sprint(":v", r.Uint32())
	for _, name := range services {
		source, live := s.ref(stagedProject+name+version), s.ref(stagedProject+name+":live")
		s.locked(func() { live.live = true })
		img := s.newImage(r, source, layerSize(r))
		s.pushOrPublish(r, source, img)
		req.As, req.Refs = live.tag, append(req.Refs, source.name)
		p.before[live], p.after[live] = s.current(live), img.top.Digest
	}
	p.expectAll(p.after, s.hq(), canary)
	p.id = s.promote(req)
	s.awaitPhase(p.id, "awaiting-approval")
	p.checkCanary(canary)
	for f, digest := range p.after {
		for _, t := range withRegistry(s.sites) {
			if g := t.group; g.private && g != s.hq() && g != canary && t.registry.has(f.repo, digest) {
				s.fail("least reach: %s@%s can be pulled at %s before its wave", f.repo, short(digest), t.name)
			}
		}
	}
	return p
}

// checkCanary checks that the first wave has not skipped its canary by default.
func (p promotion) checkCanary(canary *group) {
	r := p.rollout(p.id)
	for _, g := range r.GetGroups() {
		untested := g.GetGroup() == canary.path && len(g.GetReceipts()) == 0 && g.GetPhase() != "failed"
		if untested && r.GetPlan().GetWaves()[0].GetNeedsCanary() {
			p.fail("fails closed: rollout %s has passed %s, which is %s", p.id, canary.path, g.GetPhase())
		}
	}
}

func (p promotion) expectAll(digests map[*ref]string, groups ...*group) {
	for f, digest := range digests {
		p.expect(f, digest, groups...)
	}
}

func (p promotion) approve() {
	p.expectAll(p.after, p.groups...)
	p.steer(p.id, "approve", "running", "staging", "paused", "succeeded")
}

func (p promotion) rollBack() {
	p.expectAll(p.before, p.groups...)
	p.steer(p.id, "rollback", "rolling-back", "rolled-back")
	p.awaitPhase(p.id, "rolled-back")
	p.checkRolledBack()
}

// freeze freezes a group, and then pushes a tag, which must wait there. The freeze runs out, or is thawed.
func freeze(s *sim, r *rand.Rand) action {
	g, lasts, thaws := pick(r, s.groups[1:]...), between(r, 20*time.Second, time.Minute), r.IntN(2) == 0
	name, what := fmt.Sprint("app/web:f", r.Uint32()), fmt.Sprintf("freeze %s for %s, with a thaw: %v", g.path, lasts, thaws)
	// A freeze is in the group's own catalog, and its end is a time of day.
	return action{what: what, locks: []string{g.path + " data", trueClocks}, do: func() {
		s.locked(func() { g.freezes++ })
		defer func() { time.AfterFunc(aftermath, func() { s.locked(func() { g.freezes-- }) }) }()
		var until time.Time
		s.until("freeze "+g.path, func() error {
			until = time.Now().Add(lasts)
			req := &adminv1.SetFreezeRequest{Group: g.path, Reason: "test", Until: timestamppb.New(until)}
			if thaws {
				req.Until = timestamppb.New(until.Add(time.Hour))
			}
			_, err := ask(g, (*process).SetFreeze, req)
			return err
		})
		f := s.ref(name)
		s.locked(func() { f.frozen, f.thaw = g, until })
		s.pushOrPublish(r, f, s.newImage(r, f, layerSize(r)))
		if s.sleep(time.Until(until)); thaws {
			s.until("thaw "+g.path, func() error {
				_, err := ask(g, (*process).SetFreeze, &adminv1.SetFreezeRequest{Group: g.path, Thaw: true})
				return err
			})
			s.until("the groups above know of the thaw of "+g.path, g.checkThawReported)
		}
	}}
}

// checkThawReported returns an error while a group above may remember a freeze of g. That freeze would return if g
// lost its data.
func (g *group) checkThawReported() error {
	ofGroup := func(f *catalogv1.Freeze) bool { return f.GetGroup() == g.path }
	for above := g.parent; above != nil; above = above.parent {
		for _, t := range above.sites {
			p := t.running()
			if p == nil || p.alive.Err() != nil || p.supervisor.Agent() == nil {
				return fmt.Errorf("%s is down", t.name)
			}
			if slices.ContainsFunc(p.supervisor.Agent().Node.Catalog().FreezesBelow(), ofGroup) {
				return fmt.Errorf("%s remembers the freeze", t.name)
			}
		}
	}
	return nil
}

// promote starts a rollout, and returns its ID.
func (s *sim) promote(req *adminv1.StartRolloutRequest) (id string) {
	req.AcceptRunning = true // the answer to an earlier attempt may be lost
	s.until(fmt.Sprint("promote ", req.GetRefs()), func() error {
		resp, err := ask(s.hq(), (*process).StartRollout, req)
		id = resp.GetRollout().GetId()
		return err
	})
	s.must(unless(id != "", "explained: promote has succeeded without a rollout"))
	s.say("rollout %s promotes %v", id, req.GetRefs())
	return id
}

func (s *sim) rollout(id string) *catalogv1.Rollout {
	list, err := ask(s.hq(), all((*process).Rollouts), &adminv1.RolloutsRequest{Id: id})
	if err != nil {
		return &catalogv1.Rollout{Reason: err.Error()}
	}
	return list[0].GetRollouts()[0]
}

// steer gives a command until it succeeds, or until one of some phases shows that an earlier attempt did.
func (s *sim) steer(id, verb string, then ...string) {
	s.until(verb+" "+id, func() error {
		_, err := ask(s.hq(), (*process).SteerRollout, &adminv1.SteerRolloutRequest{Id: id, Verb: verb, Reason: "test"})
		return unless(err == nil || slices.Contains(then, s.rollout(id).GetPhase()), "%v", err)
	})
	s.say("rollout %s: %s", id, verb)
}

// awaitPhase waits for a phase. A plan pauses a rollout when deliveries keep failing, and leaves the decision to a
// person. This one always tries again.
func (s *sim) awaitPhase(id, phase string) {
	s.until("rollout "+id+" is "+phase, func() error {
		r := s.rollout(id)
		var groups []string
		for _, g := range r.GetGroups() {
			groups = append(groups, fmt.Sprintf("%s is %s (%s)", g.GetGroup(), g.GetPhase(), g.GetReason()))
		}
		if r.GetPhase() == "paused" {
			s.say("rollout %s is paused, and is tried again: %v", id, groups)
			s.retry(r)
		}
		return unless(r.GetPhase() == phase, "it is %s (%s): %v", r.GetPhase(), r.GetReason(), groups)
	})
	s.say("rollout %s is %s", id, phase)
}

// retry continues a paused rollout. If a command fails, the rollout stays paused, or pauses again.
func (s *sim) retry(r *catalogv1.Rollout) {
	for _, g := range r.GetGroups() {
		if g.GetPhase() == "failed" {
			req := &adminv1.SteerRolloutRequest{Id: r.GetId(), Verb: "retry", Group: g.GetGroup()}
			if _, err := ask(s.hq(), (*process).SteerRollout, req); err != nil {
				return
			}
		}
	}
	_, _ = ask(s.hq(), (*process).SteerRollout, &adminv1.SteerRolloutRequest{Id: r.GetId(), Verb: "resume"})
}
