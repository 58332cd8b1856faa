package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// stagedProject has the repositories whose tags move below headquarters only by a promotion.
const stagedProject = "prod/"

func isStaged(repo string) bool { return strings.HasPrefix(repo, stagedProject) }

func releasesPolicy() *catalogv1.Policy {
	return &catalogv1.Policy{Name: "releases", Repositories: []string{stagedProject + "**"}, Delivery: "staged"}
}

func (s *sim) stageReleases() {
	s.command(s.hq(), "store the policy",
		send(s.hq(), (*process).SetPolicies, &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{releasesPolicy()}}))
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

// The targets of a promotion, besides a channel.
const (
	ownTag     = "its own tag"
	newVersion = "a new version"
)

// promoteImage promotes one image or two: at once, or to a canary first and after an approval everywhere.
func promoteImage(s *sim, r *rand.Rand) action {
	target, both := pick(r, "live", "live", "live", "beta", ownTag, newVersion), r.IntN(4) == 0
	req, what := &adminv1.StartRolloutRequest{}, "promote an image to "+target
	var canary *group
	if r.IntN(3) > 0 {
		canary = pick(r, s.groups[1:]...)
		onOffline := pick(r, "", ", onOffline: wait", ", onOffline: skip")
		req.Plan = fmt.Appendf(nil, plan, 1+r.IntN(3), onOffline, canary.path)
		what += ", first at " + canary.path + onOffline
	}
	if r.IntN(2) == 0 {
		req.Supersede, req.Others = true, pick(r, "finish", "finish", "rollback", "")
		what += fmt.Sprintf(", superseding with others %q", req.Others)
	}
	return s.onImage(r, what, s.mostlyTagged(r), func(img *image) {
		x := s.newRollout(r, canary)
		source := s.pickTag(r, img)
		tag := target
		if target == ownTag && source.tag != pushedOnly {
			tag = source.tag
		} else if target == ownTag || target == newVersion {
			tag = s.nextVersion(img.repo).tag
		}
		x.add(img, source, tag)
		if both {
			elsewhere := func(other *image) bool { return other.repo != img.repo && s.givenTo(s.hq())(other) }
			if second := s.pickImage(r, elsewhere); second != nil && target != ownTag {
				x.add(second, s.pickTag(r, second), tag)
			}
		}
		if x.promote(req) {
			x.follow(between(r, 0, 20*time.Second))
		}
	})
}

// newRollout returns a rollout without items. It has its ID already, so that its request is safe to repeat.
func (s *sim) newRollout(r *rand.Rand, canary *group) *rollout {
	x := &rollout{s, &rolloutState{canary: canary, tried: map[string]time.Time{}}}
	for range 10 {
		x.id += string(rune('a' + r.IntN(26)))
	}
	return x
}

// add adds an image. All images of a rollout get the same tag.
func (x *rollout) add(img *image, source *ref, tag string) *rollout {
	target := x.ref(img.repo + ":" + tag)
	x.items = append(x.items, &item{img: img, source: source, target: target, before: map[*group]string{}})
	return x
}

// promote orders the rollout, and reports whether it has started.
func (x *rollout) promote(req *adminv1.StartRolloutRequest) (started bool) {
	req.RolloutId = x.id
	what := "promote as " + x.id
	for _, it := range x.items {
		defer x.protect(it.img.top.Digest)()
		name := it.source.name
		if !it.source.isVersion() { // it may have another image by now
			name += "@" + it.img.top.Digest
		}
		req.Refs = append(req.Refs, name)
		if it.target != it.source {
			req.As = it.target.tag
		}
		what += fmt.Sprintf(" [%s from %s to %s]", it.img, it.source.tag, it.target.tag)
	}
	x.say("%s", what)
	x.locked(func() { x.open(req) })
	defer x.locked(func() { x.commands-- })
	sourceChanged := func(it *item) bool {
		return it.img.hadPurge() || it.source.last(x.hq()) != it.img.top.Digest || !it.source.isUntouchedSince(x.hq(), x.ordered)
	}
	mayRefuse := func() bool {
		mayLackReporter := x.trial != nil && x.canary.pathImpairedSince(x.ordered)
		return x.overlapped || mayLackReporter || slices.ContainsFunc(x.items, sourceChanged)
	}
	succeeded := x.attempt(x.hq(), what, mayRefuse, send(x.hq(), (*process).StartRollout, req))
	x.locked(func() {
		started = x.state != nil
		if succeeded && !started { // all groups have the images already
			x.checkReleased()
		}
	})
	for _, it := range x.items {
		if x.is(func() bool { return x.moves(it.target) }) {
			x.touch(it.img, verbPromote)
		}
	}
	return started
}

// open adds the rollout to the model. s.mu is held.
func (x *rollout) open(req *adminv1.StartRolloutRequest) {
	x.ordered, x.supersedes, x.rollsOthersBack = time.Now(), req.GetSupersede(), req.GetOthers() == "rollback"
	for _, it := range x.items {
		for _, other := range filter(it.target.rollouts, (*rollout).isActive) {
			other.mayBeSupersededBy(x)
			if other.state == nil { // it may start after this one
				x.mayBeSupersededBy(other)
			}
		}
		x.overlapped = x.overlap(it.target) || x.overlapped
		it.target.rollouts = append(it.target.rollouts, x)
		it.img.orders++
	}
	x.commands++
	x.rollouts = append(x.rollouts, x)
}

func (x *rollout) mayBeSupersededBy(fix *rollout) {
	x.mayAbort = x.mayAbort || fix.supersedes
	x.mayGoBack = x.mayGoBack || fix.rollsOthersBack
}

// stored returns what headquarters' catalog has of the rollout.
func (x *rollout) stored() (state *catalogv1.Rollout) {
	x.locked(func() { state = x.state })
	return state
}

// follow does what a release manager does until the rollout has ended. An approval takes some time.
func (x *rollout) follow(approveAfter time.Duration) {
	x.until("rollout "+x.id+" has ended", func() error {
		state := x.stored()
		switch state.GetPhase() {
		case catalog.RolloutAwaitingApproval:
			x.sleep(approveAfter)
			x.locked(func() { x.approved = true })
			x.steer(state, "approve", "")
		case catalog.RolloutPaused: // checkPause has accepted the reason
			x.resume(state)
		case catalog.RolloutRunning:
			if x.is(x.waitsForLostReports) {
				x.orderRollback()
			}
		}
		var groups []string
		for _, g := range state.GetGroups() {
			groups = append(groups, fmt.Sprintf("%s is %s (%s)", g.GetGroup(), g.GetPhase(), g.GetReason()))
		}
		return unless(catalog.Ended(state), "it is %s (%s): %v", state.GetPhase(), state.GetReason(), groups)
	})
}

// resume tries the failed groups again. It continues without headquarters if somebody has changed a tag there.
func (x *rollout) resume(paused *catalogv1.Rollout) {
	for _, g := range paused.GetGroups() {
		pushedOver := g.GetGroup() == x.hq().path && x.is(x.hasOpenOrder)
		if g.GetPhase() == catalog.GroupFailed && !pushedOver {
			x.steer(paused, "retry", g.GetGroup())
		}
	}
	x.locked(func() { x.resumed = true })
	x.steer(paused, "resume", "")
}

// hasOpenOrder reports whether a client is changing one of the rollout's tags. s.mu is held.
func (x *rollout) hasOpenOrder() bool {
	return slices.ContainsFunc(x.items, func(it *item) bool { return len(it.target.orders) > 0 })
}

// steer gives a command that fits a state of the rollout. It may be refused if that state has changed.
func (x *rollout) steer(seen *catalogv1.Rollout, verb, group string) {
	changed := func() bool { return x.state.GetVersion() != seen.GetVersion() }
	x.attempt(x.hq(), verb+" "+x.id, changed,
		send(x.hq(), (*process).SteerRollout, &adminv1.SteerRolloutRequest{Id: x.id, Verb: verb, Group: group, Reason: "test"}))
}

// rollBackImage rolls back the last rollout of an image, which may still be running.
func rollBackImage(s *sim, r *rand.Rand) action {
	rolloutsOf := func(img *image) []*rollout {
		return filter(s.rollouts, func(x *rollout) bool {
			return slices.ContainsFunc(x.items, func(it *item) bool { return it.img == img && x.moves(it.target) })
		})
	}
	isReleased := func(img *image) bool {
		list := rolloutsOf(img)
		return len(list) > 0 && list[len(list)-1].wentBack.IsZero()
	}
	return s.onImage(r, "roll back an image", isReleased, func(img *image) {
		var list []*rollout
		s.locked(func() { list = rolloutsOf(img) })
		list[len(list)-1].steeredBy(s).rollBack()
	})
}

// rollBack orders the rollback, and waits for its end.
func (x *rollout) rollBack() {
	if x.orderRollback() {
		x.follow(0)
	}
}

// orderRollback reports whether the rollout goes back.
func (x *rollout) orderRollback() bool {
	x.say("roll back %s", x.id)
	x.locked(x.openRollback)
	succeeded := x.attempt(x.hq(), "roll back "+x.id, x.mayBeFinal,
		send(x.hq(), (*process).SteerRollout, &adminv1.SteerRolloutRequest{Id: x.id, Verb: "rollback", Reason: "test"}))
	x.locked(func() { x.commands-- })
	if catalog.UndoneOf(x.stored()) == nil {
		x.must(unless(!succeeded, "explained: the rollback of %s has succeeded, but has had no effect", x.id))
		return false
	}
	if succeeded {
		for _, it := range x.items {
			x.touch(it.img, verbRollBack)
		}
	}
	return true
}

// openRollback adds the order to the model. s.mu is held.
func (x *rollout) openRollback() {
	wasActive := x.isActive()
	for _, it := range x.items {
		if !wasActive && x.overlap(it.target) {
			x.overlapped = true
		}
		for _, later := range x.laterAt(it.target) { // they lose the image to which they would return
			later.overlapped = true
		}
	}
	for _, other := range x.repetitions() {
		other.mayGoBack = true
	}
	x.mayGoBack = true
	x.commands++
}

// laterAt returns the rollouts of a tag that were ordered after this one. s.mu is held.
func (x *rollout) laterAt(f *ref) []*rollout {
	return f.rollouts[slices.IndexFunc(f.rollouts, x.isSame)+1:]
}

// mayBeFinal reports whether something has happened after which the manual promises no rollback. s.mu is held.
func (x *rollout) mayBeFinal() bool {
	holdHasEnded := x.holds > 0 && (time.Since(x.ordered) >= x.holds || x.hq().jumped)
	isFinal := func(it *item) bool {
		f := it.target
		isPurged := func(digest string) bool { return digest != "" && x.images[digest].hadPurge() }
		return len(x.laterAt(f)) > 0 || f.ordered.After(x.ordered) || slices.ContainsFunc(f.values[x.hq()], isPurged)
	}
	return holdHasEnded || !x.wentBack.IsZero() || x.isEntangled() || slices.ContainsFunc(x.items, isFinal)
}
