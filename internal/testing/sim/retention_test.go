package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// expireImage lets retention delete a tag of an image at headquarters. As in Harbor there is no webhook, so a sweep must
// find that. The tag then expires, or all sites delete it, unless a release needs it. A pin must come back.
func expireImage(s *sim, r *rand.Rand) action {
	return s.onImage(r, "let retention delete a tag of an image", s.givenTo(s.hq()), func(img *image) {
		f := s.pickTag(r, img)
		if pin := s.ref(img.pinName()); s.current(pin) != "" && r.IntN(2) == 0 {
			f = pin
		}
		defer s.lock(f.name)()
		s.expire(r, f)
	})
}

// expire deletes a tag in the registries of headquarters, and waits until the catalog knows that.
func (s *sim) expire(r *rand.Rand, f *ref) {
	registries := 1
	if s.expires {
		registries = s.hq().registries
	}
	at, leave := s.enter(r, f, registries)
	defer leave()
	// An agent that has not seen the tag yet can't tell a deletion from a delivery that is still to come.
	var img *image
	s.until("headquarters has "+f.name, func() error {
		settled := s.settled()
		if err := s.reportedSynced(at...); err != nil {
			return err
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		img = s.images[at[0].shows(f)]
		isBehind := func(t *site) bool { return !t.knowsRevision(f.record.GetRevision()) || !t.isCurrent(f) }
		return unless(settled(f, f.record.GetRevision()) && !slices.ContainsFunc(at, isBehind), "it is changing")
	})
	if s.excused(noImage, img == nil) {
		return
	}
	defer s.protect(img.top.Digest)()
	if s.expires {
		s.touch(img, verbExpire)
	}
	var deletedAt []*group
	if !s.expires && !f.isPin() {
		deletedAt = s.groups
	}
	o := s.expect(f, "", deletedAt...)
	defer s.closeOrders(o)
	s.locked(func() { o.needsApproval = !f.isVersion() && s.isLive(f, s.hq()) })
	s.say("retention deletes %s", f)
	for _, t := range at {
		t.deleteByRetention(f)
	}
	if s.expires {
		for _, t := range at {
			t.collect(1)
		}
	}
	if !f.isPin() {
		s.awaitDeletion(r, o, at)
	}
}

func (t *site) deleteByRetention(f *ref) {
	t.s.still(func() {
		t.s.locked(func() {
			f.deletedByRetention = true
			for _, user := range t.registryUsers() {
				if t.s.expires && !f.isPin() && t.shows(f) != "" {
					f.lapsed[user] = t.shows(f)
				}
				user.loses(f)
			}
		})
		t.registry.deleteTag(f.repo, f.tag)
	})
}

// exceedsDeleteLimit reports whether the registries have deleted more tags than publish.deleteLimit allows by default
// within an hour. s.mu is held.
func (s *sim) exceedsDeleteLimit() bool {
	const defaultLimit = 10
	deleted := filter(s.allRefs(), func(f *ref) bool { return f.deletedByRetention })
	return !s.expires && len(deleted) > defaultLimit
}

// awaitDeletion waits for the result of a deletion in some registries. A person decides about one that is held.
func (s *sim) awaitDeletion(r *rand.Rand, o *order, at []*site) {
	f, restored := o.ref, false
	name := catalog.Ref{Repository: f.repo, Tag: f.tag}
	isBack := func(t *site) bool { return t.shows(f) != "" }
	isHeld := func(t *site) bool { return s.catalog.Deletion(name, t.name).GetHeld() }
	hasResult := func() bool {
		if f.last(s.hq()) == "" || f.expired[s.hq()] || o.done && !s.expires {
			return true
		}
		if slices.ContainsFunc(at, isBack) { // a new revision outweighs a deletion
			return o.overlapped || restored || len(f.rollouts) > 0
		}
		return s.expires && len(s.catalog.SitesKeeping(name)) == 0 && s.mayBeReleased(f)
	}
	s.until("the catalog knows of the deletion of "+f.name, func() error {
		if s.is(func() bool { return slices.ContainsFunc(s.hq().sites, isHeld) }) {
			needsPerson := func() bool { return len(f.rollouts) > 0 || s.exceedsDeleteLimit() }
			if !s.excused(deletionHeld, s.is(needsPerson)) {
				s.fail("explained: the deletion of %s waits, although it was never promoted, and few tags were deleted", f)
			}
			decide := send(s.hq(), (*process).AllowDeletions, &adminv1.AllowDeletionsRequest{Refs: []string{f.name}})
			if restored || r.IntN(2) == 0 {
				restored = true
				decide = send(s.hq(), (*process).RestoreDeletions, &adminv1.RestoreDeletionsRequest{Refs: []string{f.name}})
			} else {
				s.locked(func() { o.needsApproval = false })
			}
			mayRefuse := func() bool { return o.overlapped || !slices.ContainsFunc(s.hq().sites, isHeld) }
			s.attempt(s.hq(), "decide about the deletion of "+f.name, mayRefuse, decide)
		}
		return unless(s.is(hasResult), "it does not")
	})
}

// mayBeReleased reports whether a release may need the image of a tag, which then does not expire. s.mu is held.
func (s *sim) mayBeReleased(f *ref) bool {
	hadImage := func(other *ref) bool {
		return len(other.rollouts) > 0 && (slices.Contains(other.values[s.hq()], f.last(s.hq())) ||
			slices.ContainsFunc(other.rollouts, func(x *rollout) bool { return x.itemOf(other).img.top.Digest == f.last(s.hq()) }))
	}
	return isStaged(f.repo) || slices.ContainsFunc(s.allRefs(), hadImage)
}

func collectGarbage(s *sim, r *rand.Rand) action {
	t := pick(r, withRegistry(s.sites)...)
	return action{what: "collect the garbage of " + t.name, do: func() {
		if t.collect(0); t.group.embedded { // its first collection takes nothing: see embedded.collect
			s.sleep(embeddedGrace + time.Second)
			t.collect(0)
		}
	}}
}

// collect removes all that has no tag, also of an image that is arriving. It does nothing while other clients push.
func (t *site) collect(ownClients int) {
	s, done := t.s, false
	s.still(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if t.isSpare() || s.excused(clientPushes, !t.hasClients(ownClients)) || s.excused(lastCopy, t.hasLastCopy()) {
			return
		}
		done = true
		held, complete := t.undoable(), t.completeImages()
		if t.fake != nil {
			s.countExcuse(registryCompletes)
		}
		t.registry.collect()
		t.noteDestroyed(filter(complete, func(img *image) bool { return t.lacks(img) != nil }))
		t.checkPullable()
		for _, img := range held {
			isUnknown := s.holds > 0 || t.group.trims || t.group.mayHaveDropped(img.repo, img.made)
			if !t.hasManifest(img) && !s.excused(undoUnchecked, isUnknown) {
				s.violated("durable: %s has deleted the tag of %s without a hold", t.name, short(img.top.Digest))
			}
		}
	})
	if done {
		s.say("the garbage of %s is collected", t.name)
		s.allowResends(t.group)()
	}
}

// undoable returns the images whose tag the agent has deleted, and that are still there for an undo. s.mu is held.
func (t *site) undoable() (list []*image) {
	for _, f := range t.s.allRefs() {
		if f.isChanging() || f.undoable == "" || len(f.shown[t]) < 2 {
			continue
		}
		values, shown := f.values[t.group], f.shown[t]
		if last := shown[len(shown)-2:]; last[1] == "" && slices.Equal(last, values[len(values)-2:]) {
			img := t.s.images[last[0]]
			if last[0] != f.undoable || t.destroyed[img].After(f.times[t.group][len(values)-1]) {
				continue // after a wipe, a master may have it again as an earlier image of another tag
			}
			if !img.hadPurge() && t.hasManifest(img) {
				list = append(list, img)
			}
		}
	}
	return list
}

// hasManifest reports whether the registry has the manifest of an image, in its repository or in that of the holds.
func (t *site) hasManifest(img *image) bool {
	return t.registry.has(img.repo, img.top.Digest) || t.registry.has(registry.HeldRepository, img.top.Digest)
}

// checkHoldsEnd waits until the holds have ended, if they are short. It first unpublishes the tags that are held for as
// long as they exist: those that can still be promoted to some group, and releases that retention has deleted.
func (s *sim) checkHoldsEnd() {
	if s.holds == 0 {
		return
	}
	staysHeld := func(f *ref) bool {
		differs := func(g *group) bool { return f.last(g) != f.last(s.hq()) }
		isStagedPush := isStaged(f.repo) && !f.ordered.IsZero()
		isDeletedRelease := len(f.lapsed) > 0 && !f.expired[s.hq()]
		if f.isPin() || len(catalog.Content(f.record)) == 0 {
			return false
		}
		return isStagedPush || isDeletedRelease || slices.ContainsFunc(s.groups, differs)
	}
	var refs []*ref
	s.locked(func() { refs = filter(s.allRefs(), staysHeld) })
	for _, f := range refs {
		s.unpublish(f)
	}
	s.until("the holds have ended", s.holdsEnded)
}

// holdsEnded returns an error if a registry still holds an image that no pin needs.
func (s *sim) holdsEnded() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range withRegistry(s.sites) {
		for name, digest := range t.registry.Tags() {
			repo, tag, _ := strings.Cut(name, ":")
			isHold := repo == registry.HeldRepository || strings.HasPrefix(tag, registry.HoldPrefix+short(digest)) // not a date
			if hex, _, ok := strings.Cut(tag, "."); ok && repo == registry.HeldRepository {
				digest = "sha256:" + hex // the hold may show only a list of its blobs
			}
			img := s.images[digest]
			if !isHold || img == nil {
				continue
			}
			isForgotten := slices.ContainsFunc(t.registryUsers(), func(user *site) bool { return user.tagsAtLoss[name] != "" })
			if s.excused(forgottenTag, isForgotten && t.hasDropped(img.repo)) {
				continue
			}
			if pin := s.refs[img.pinName()]; pin == nil || pin.last(s.hq()) == "" {
				return fmt.Errorf("%s holds %s@%s as %s", t.name, img.repo, short(digest), name)
			}
		}
	}
	return nil
}
