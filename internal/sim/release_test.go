package sim

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"time"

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
  defaults: {maxConcurrent: %d, onOffline: %s}
  waves:
  - {name: canary, groups: [hq, %s]}
  - {name: all, groups: ["**"], gates: {before: [{approval: {}}]}}
`

// How a release ends.
const (
	succeeds      = "let it succeed"
	backAtTheGate = "roll it back before the approval"
	backMidway    = "roll it back during the second wave"
	backAfterward = "roll it back after its success"
)

// release pushes one or two services and promotes them to their tags "live": first at headquarters and in one other
// group, and after an approval everywhere.
func release(s *sim, r *rand.Rand) action {
	services := pick(r, []string{"web"}, []string{"api"}, []string{"api", "web"})
	canary, offline := pick(r, s.groups[1:]...), pick(r, "wait", "skip")
	end := pick(r, succeeds, succeeds, backAtTheGate, backMidway, backAfterward)
	what := fmt.Sprintf("release %v first to %s, %s for offline groups, and %s", services, canary.path, offline, end)
	return action{what: what, locks: services, do: func() {
		req := &adminv1.StartRolloutRequest{As: "live", Plan: fmt.Appendf(nil, plan, 1+r.IntN(3), offline, canary.path)}
		before, after, version := map[*ref]string{}, map[*ref]string{}, fmt.Sprint(":v", r.Uint32())
		for _, name := range services {
			source, live := s.ref(stagedProject+name+version), s.ref(stagedProject+name+":live")
			img := s.newImage(r, source, layerSize(r))
			s.pushOrPublish(r, source, img)
			s.allowRecall(img)
			req.Refs, before[live], after[live] = append(req.Refs, source.name), s.current(live), img.top.Digest
		}
		expect := func(digests map[*ref]string, groups ...*group) {
			for f, digest := range digests {
				s.expect(f, digest, groups...)
			}
		}

		expect(after, s.hq(), canary)
		id := s.promote(req)
		s.awaitPhase(id, "awaiting-approval")
		if end != backAtTheGate {
			expect(after, s.groups...)
			s.steer(id, "approve", "running", "staging", "paused", "succeeded")
		}
		if end == succeeds || end == backAfterward {
			s.awaitPhase(id, "succeeded")
		}
		if end != succeeds {
			s.sleep(between(r, 0, pick(r, time.Second, 10*time.Second)))
			expect(before, s.groups...)
			s.steer(id, "rollback", "rolling-back", "rolled-back")
			s.awaitPhase(id, "rolled-back")
		}
		for f := range after {
			s.settle(f)
		}
	}}
}

// startedBefore is the refusal that names the rollout of an earlier attempt, whose answer was lost.
var startedBefore = regexp.MustCompile(`is under rollout (\w+), which is \S+ and brings the same image`)

// promote starts a rollout, and returns its ID.
func (s *sim) promote(req *adminv1.StartRolloutRequest) (id string) {
	asked := false
	s.until(fmt.Sprint("promote ", req.GetRefs()), func() error {
		resp, err := ask(s.hq(), (*process).StartRollout, req)
		if m := startedBefore.FindStringSubmatch(fmt.Sprint(err)); m != nil && asked {
			id = m[1]
			return nil
		}
		id, asked = resp.GetRollout().GetId(), true
		return err
	})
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
