package sim

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// inFlight is how long an agent may still act on a catalog after it has got a newer one.
const inFlight = 2 * time.Second

// appliedState is the catalog of an agent from a time on.
type appliedState struct {
	at time.Time
	*catalog.Snapshot
}

// applied is called for each command that an agent applies.
func (t *site) applied(p *process, index uint64, snap *catalog.Snapshot) {
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.crashed.Load() {
		return
	}
	p.states = append(p.states, appliedState{time.Now(), snap})
	for len(p.states) > 1 && time.Since(p.states[1].at) >= inFlight {
		p.states = slices.Delete(p.states, 0, 1)
	}
	t.checkRecordsAdmitted(snap)
	if t.group == s.hq() && index > s.observed {
		s.observed = index
		s.observe(snap)
	}
}

// knows reports whether all agents that use the site's registry have had something in their catalogs for long enough
// to act on it. s.mu is held.
func (t *site) knows(has func(*catalog.Snapshot) bool) bool {
	for _, user := range t.registryUsers() {
		known := false
		for _, state := range slices.Backward(user.agent.states) {
			if !has(state.Snapshot) {
				break
			}
			known = known || time.Since(state.at) >= inFlight
		}
		if !known {
			return false
		}
	}
	return true
}

func (t *site) knowsRevision(revision uint64) bool {
	return t.knows(func(snap *catalog.Snapshot) bool { return snap.Position().GetRevision() >= revision })
}

// observe checks the next state of headquarters' catalog against the orders, and adds it to the model. s.mu is held.
func (s *sim) observe(snap *catalog.Snapshot) {
	before := s.catalog.Position()
	seen := before.GetRevision()
	if before.GetEpoch() != "" && before.GetEpoch() != snap.Position().GetEpoch() {
		s.restored, seen = true, 0
	}
	s.catalog = snap

	changed := slices.Collect(snap.Since(seen))
	for _, rec := range changed {
		s.allowRecord(rec)
		f := s.refLocked(catalog.RefOf(rec).String())

		// A restored record is old at first, and the sites must not follow it back. endRecovery checks what becomes of it.
		isOrdered := func(o *order) bool { return o.digest == catalog.ShownBy(rec, s.hq().path) }
		if slices.ContainsFunc(f.orders, isOrdered) {
			f.restored, f.onlyAtHeadquarters, f.ownChoices = false, false, nil
		}
		if !f.restored {
			s.observeRecord(f, rec)
		}
	}

	if s.recovering {
		s.observeResumedPurges()
		return
	}
	s.observePurges(changed)
	for _, x := range s.rollouts {
		x.observe(snap.Rollout(x.id))
	}
}

// observeRecord checks a new revision of a ref's record. rec is nil if a restore has lost the record. s.mu is held.
func (s *sim) observeRecord(f *ref, rec *catalogv1.Record) {
	f.record = rec
	f.changes++
	f.awaitsChoice = slices.ContainsFunc(s.groups, func(g *group) bool {
		return g.demands(f.repo) && recovery.IsUnknownAt(rec, g.path)
	})
	if f.isPin() {
		s.observePin(rec)
	}
	for _, g := range s.groups {
		s.observeExpiry(f, g, catalog.Optional(catalog.Project(rec, g.path)))
		digest := catalog.ShownBy(rec, g.path)
		if digest == f.last(g) {
			continue
		}

		if !s.isOrdered(f, g, digest) {
			if s.isLeftOpen(f, g) {
				continue
			}
			s.reportUnordered(f, g, digest)
		}
		f.give(g, digest, rec.GetRevision())
		s.note("revision %d gives %s %s as %s", rec.GetRevision(), g.path, f, short(digest))
		if g.parent == nil {
			s.movedAtHeadquarters(f)
		}
	}
	f.undoable = ""
	if catalog.Tombstone(rec) {
		f.liveFrom = 0
		if slices.ContainsFunc(f.orders, func(o *order) bool { return o.digest == "" }) && !f.expired[s.hq()] {
			f.undoable = rec.GetTarget().GetDigest()
		}
	}
	for _, o := range f.orders {
		o.done = o.done || s.fulfills(o)
	}
}

// movedAtHeadquarters notes a new value. A registry that has got it from a client has no move left to make. s.mu is held.
func (s *sim) movedAtHeadquarters(f *ref) {
	hq := s.hq()
	if img := s.images[f.last(hq)]; img != nil && img.published.IsZero() {
		img.published, img.hasTrueTime = time.Now(), !hq.jumped
	}
	for _, t := range withRegistry(hq.sites) {
		if _, wasPushed := f.pushedOver[t]; wasPushed && t.shows(f) == f.last(hq) {
			f.reached[t] = len(f.values[hq]) - 1
			delete(f.pushedOver, t)
		}
	}
}

// isOrdered reports whether somebody has ordered the next value of a tag in a group. s.mu is held.
func (s *sim) isOrdered(f *ref, g *group, digest string) bool {
	// An expired record leaves the catalog when no site has its image.
	if digest == "" && f.expired[g] {
		return true
	}
	if slices.ContainsFunc(f.orders, func(o *order) bool { return o.allows(s, g, digest) }) {
		return true
	}
	if implied, isImplied := f.implied[g]; f.restored && isImplied && digest == implied {
		return true
	}
	for _, x := range slices.Backward(f.rollouts) {
		// The result of a restore is predicted. No rollout explains another one.
		if !f.restored && x.explains(f, g, digest) {
			return true
		}
	}
	return s.excused(ownImageUnknown, g.parent == nil && slices.Contains(f.ownChoices, digest))
}

// reportUnordered ends the run, since a group gets a value that nobody has ordered. s.mu is held.
func (s *sim) reportUnordered(f *ref, g *group, digest string) {
	guarantee := "least reach"
	if digest == "" {
		guarantee = "does no harm"
	} else if slices.Contains(f.values[g], digest) {
		guarantee = "monotonic"
	}
	s.violated("%s: nobody has ordered that %s shows %s as %s after %v", guarantee, g.path, f, short(digest), shorts(f.values[g]))
}

// observeExpiry checks that a tag expires only after its deletion, and never while it is live. s.mu is held.
func (s *sim) observeExpiry(f *ref, g *group, expired bool) {
	if expired && !f.expired[g] {
		if f.isPin() || !f.isVersion() && s.isLive(f, g) {
			s.violated("does no harm: %s has expired, although it is live or a pin", f)
		}
		if !f.deletedByRetention {
			s.violated("does no harm: %s has expired, although nobody has deleted it", f)
		}
		if g.parent == nil {
			s.say("%s has expired", f)
			s.reach(recordExpired)
		}
	}
	f.expired[g] = expired
}

// observePurges checks that a purge begins only by an order, and ends only by a push. s.mu is held.
func (s *sim) observePurges(changed []*catalogv1.Record) {
	if len(changed) == 0 {
		return
	}
	for _, rec := range changed {
		f := s.refs[catalog.RefOf(rec).String()]
		ordered := slices.ContainsFunc(f.orders, func(o *order) bool { return o.purges })
		for _, digest := range rec.GetLifecycle().GetPurged() {
			img := s.images[digest]
			img.purgeOrdered, img.purgeListed = img.purgeOrdered || ordered, time.Now()
		}
	}
	s.observeEffectivePurges()
}

// observeEffectivePurges checks the images whose purge has taken effect, or has ended. s.mu is held.
func (s *sim) observeEffectivePurges() {
	for _, img := range s.imageList {
		purged := s.catalog.Purged(img.repo, img.top.Digest)
		if purged == img.purged {
			continue
		}

		// A restored tag may keep the image until the admin has chosen another one. The image must still be gone in the end.
		if !purged && s.awaitsAdmin(img) {
			continue
		}
		if purged && !img.purgeOrdered {
			s.violated("does no harm: nobody has ordered the purge of %s", img)
		}
		if !purged && img.pushes == 0 {
			s.violated("withdrawn: the purged image %s is back without a push", img)
		}
		// Registries give the time of a push in whole seconds.
		isPushedLater := img.pushes == 1 && img.pushed.Sub(img.purgeListed) > time.Second && !s.hq().jumped
		if !purged && isPushedLater {
			img.purgeOrdered = false
		}
		s.setPurged(img, purged)
	}
}

// awaitsAdmin reports whether a restored record has an image, and a person must still decide about that record.
// s.mu is held.
func (s *sim) awaitsAdmin(img *image) bool {
	isImage := func(t catalog.Target) bool { return t.Descriptor.GetDigest() == img.top.Digest }
	return s.restored && slices.ContainsFunc(s.allRefs(), func(f *ref) bool {
		isOpen := recovery.IsUndecided(f.record) || s.catalog.ActiveRollout(catalog.Ref{Repository: f.repo, Tag: f.tag}) != nil
		return isOpen && slices.ContainsFunc(catalog.Content(f.record), isImage)
	})
}

// observeResumedPurges follows the ordered purges that take effect after a restore, which ends the rollbacks that have kept
// their images. That is wrong for an image that a group must still show. s.mu is held.
func (s *sim) observeResumedPurges() {
	if recovery.IsPending(s.catalog.Recovery()) {
		return // the tags that keep images have not returned yet
	}
	for _, img := range s.imageList {
		if img.purged || !img.purgeOrdered || !s.catalog.Purged(img.repo, img.top.Digest) {
			continue
		}
		needsImage := func(f *ref) bool {
			return slices.ContainsFunc(s.groups[1:], func(g *group) bool { return f.last(g) == img.top.Digest })
		}
		if !slices.ContainsFunc(s.allRefs(), needsImage) {
			s.setPurged(img, true)
		}
	}
}

// setPurged notes that the purge of an image begins or ends. s.mu is held.
func (s *sim) setPurged(img *image, purged bool) {
	for _, t := range s.sites {
		if t.runs == img { // the purge is an order to remove it
			t.runs = nil
		}
	}
	if purged {
		s.allowAgain(img)
	}
	s.say("%s is purged: %v", img, purged)
	img.purged, img.purgeChanged, img.purgeRevision = purged, time.Now(), s.catalog.Position().GetRevision()
}
