package sim

import (
	"cmp"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// After a recovery, the admin acts only on what headquarters lists: undecided tags, rollouts that wait, and lost images.

// cleanUp does that until all sites have converged.
func (s *sim) cleanUp(r *rand.Rand) {
	s.confirmPolicies()
	s.decideTags(r)
	mayBeUndecided := false // the rollback of a choice makes its tag undecided again
	s.until("nothing waits for a person", func() error {
		lost := s.lostRefs()
		rolledBack, rollouts := s.endRollouts(r, lost)
		for _, f := range lost {
			s.replaceLost(r, f)
		}
		mayBeUndecided = mayBeUndecided || rolledBack
		if mayBeUndecided && rollouts == nil && len(lost) == 0 {
			s.decideTags(r)
			mayBeUndecided = false
			return errors.New("the admin has just chosen again")
		}
		return errors.Join(rollouts, s.equal(), s.synced())
	})

	// The loss of headquarters may have interrupted a change of a subscription. It has reached all sites by now.
	if s.is(func() bool { return slices.ContainsFunc(s.groups, func(g *group) bool { return g.wavers }) }) {
		s.sleep(aftermath / 2) // reports are old, and deliveries may still end
		for _, g := range s.groups {
			s.locked(g.settle)
		}
	}
	s.converge()
}

// decideTags chooses an image for each tag that "restore --finish" lists. No such command may be refused.
func (s *sim) decideTags(r *rand.Rand) {
	var resp *adminv1.FinishRestoreResponse
	s.command(s.hq(), "restore --finish --dry-run", func() (err error) {
		resp, err = ask(s.hq(), (*process).FinishRestore, &adminv1.FinishRestoreRequest{Order: &treev1.RecoveryOrder{DryRun: true}})
		return err
	})
	for _, tag := range resp.GetReport().GetUndecided() {
		if tag.GetRollout() == "" {
			s.reach(tagDecided)
			s.choose(r, s.ref(tag.GetRef()), pick(r, tag.GetImages()...).GetDigest())
		}
	}
}

// choose gives all groups an image under a tag, or deletes it.
func (s *sim) choose(r *rand.Rand, f *ref, digest string) {
	s.say("the admin chooses %s for %s", short(digest), f)
	var call func() error
	if digest == "" {
		defer s.closeOrders(s.expect(f, "", s.groups...))
		call = send(s.hq(), (*process).Unpublish, &adminv1.UnpublishRequest{Ref: f.name})
	} else {
		var img *image
		s.locked(func() { img = s.images[digest] })
		x := s.newRollout(r, nil).add(img, f, f.tag)
		req := &adminv1.StartRolloutRequest{RolloutId: x.id, Refs: []string{f.repo + "@" + digest}, As: f.tag}
		s.locked(func() { x.open(req) })
		defer s.locked(func() { x.commands-- })
		call = send(s.hq(), (*process).StartRollout, req)
	}

	if err := call(); err != nil {
		s.fail("explained: the printed command for %s fails: %v", f, err)
	}
	s.sleep(hop) // the answer can be faster than observe
}

// endRollouts steers the rollouts that wait for a person. It returns an error until all have ended.
func (s *sim) endRollouts(r *rand.Rand, lost []*ref) (rolledBack bool, err error) {
	var rollouts []*catalogv1.Rollout
	s.locked(func() { rollouts = slices.DeleteFunc(slices.Clone(s.catalog.Rollouts()), catalog.Ended) })
	for _, x := range rollouts {
		err = unless(false, "rollout %s is %s: %s", x.GetId(), x.GetPhase(), x.GetReason())
		refOf := func(it *catalogv1.RolloutItem) *ref { return s.ref(it.GetRepository() + ":" + it.GetTag()) }
		isLost := slices.ContainsFunc(x.GetItems(), func(it *catalogv1.RolloutItem) bool {
			return slices.Contains(lost, refOf(it)) && s.is(func() bool { return s.isNowhere(it.GetTarget().GetDigest()) })
		})
		goesBack, verb := catalog.UndoneOf(x) != nil, ""
		switch {
		case isLost && !goesBack:
			verb = "rollback"
		case x.GetPhase() == catalog.RolloutAwaitingApproval:
			verb = "approve"
		case x.GetPhase() != catalog.RolloutPaused:
			continue
		case !goesBack && x.GetPlan().GetName() == "health": // its cluster reports no more
			verb = "rollback"
		case goesBack || x.GetItems()[0].GetRepository() != stagedProject+"day":
			verb = "resume"
		default:
			verb = pick(r, "resume", "rollback")
		}
		s.rolloutWithID(x.GetId()).steerAfterRestore(verb)
		rolledBack = rolledBack || verb == "rollback"
	}
	return rolledBack, err
}

func (s *sim) rolloutWithID(id string) *rollout {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rollouts[slices.IndexFunc(s.rollouts, func(x *rollout) bool { return x.id == id })].steeredBy(s)
}

// steerAfterRestore adds a command to the model, and gives it once.
func (x *rollout) steerAfterRestore(verb string) {
	switch verb {
	case "rollback":
		x.locked(x.openRollback)
		defer x.locked(func() { x.commands-- })
	case "approve":
		x.locked(func() { x.approved = true })
	case "resume":
		x.locked(func() { x.resumed = true })
	}

	_, refusal := ask(x.hq(), (*process).SteerRollout, &adminv1.SteerRolloutRequest{Id: x.id, Verb: verb, Reason: "test"})
	x.say("the admin orders %s of %s: %v", verb, x.id, refusal)
}

// lostRefs returns those for which headquarters finds no content. If some registry has it, the admin waits, so the run fails
// unless the image returns by itself.
func (s *sim) lostRefs() (lost []*ref) {
	pages, _ := ask(s.hq(), all((*process).Pending), &adminv1.PendingRequest{Site: s.hq().sites[0].name, All: true})
	s.mu.Lock()
	defer s.mu.Unlock()
	isNowhere := func(content catalog.Target) bool { return s.isNowhere(content.Descriptor.GetDigest()) }
	for _, page := range pages {
		for _, p := range page.GetRefs() {
			f := s.refLocked(p.GetRef())
			isListed := cause.IsContentLost(cmp.Or(p.GetTrouble().GetExactCause(), p.GetTrouble().GetCause()))
			if isListed && slices.ContainsFunc(catalog.Content(f.in(s.catalog)), isNowhere) {
				lost = append(lost, f)
			}
		}
	}
	return lost
}

// isNowhere reports whether no registry can give an image back. s.mu is held.
func (s *sim) isNowhere(digest string) bool {
	img := s.images[digest]
	has := func(t *site) bool {
		isTagged := slices.Contains(slices.Collect(maps.Values(t.registry.Tags())), digest) // else it is garbage there
		return t.group.demands(img.repo) && t.lacks(img) == nil && isTagged
	}
	return !slices.ContainsFunc(withRegistry(s.sites), has)
}

// replaceLost deletes a lost version, and gives a moving tag a new image.
func (s *sim) replaceLost(r *rand.Rand, f *ref) {
	s.reach(imageLost)
	switch {
	case s.is(func() bool { return s.catalog.ActiveRollout(catalog.RefOf(f.in(s.catalog))) != nil }):
	case f.isVersion() || f.isPin():
		s.choose(r, f, "")
	case isStaged(f.repo):
		s.choose(r, f, pipeline{s, r, f.repo}.build().top.Digest)
	default:
		s.push(r, f, s.newImage(r, f, 1<<10))
	}
}
