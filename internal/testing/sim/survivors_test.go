package sim

import (
	"bytes"
	"maps"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file predicts the result of a restore before it begins. Its inputs are the model's own history, and how far the
// backup and each province have got in it. Each group must get what the newest surviving record says about that group.

// noteSurvivors notes the catalogs of the provinces after stopHeadquarters. away are the groups that are cut off.
func (s *sim) noteSurvivors(away []*group) {
	survivors := map[*group]*catalog.Snapshot{}
	s.sleep(inFlight)
	for _, province := range s.hq().children {
		s.awaitReceivedRecords(province)
		if len(province.sites) > 1 && slices.Contains(away, province) {
			survivors[province] = province.newestCatalog()
		} else {
			survivors[province] = s.root(province).catalog()
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.survivors = survivors
	s.recovering = true
	for _, g := range s.groups { // all records come down again, and so do the requests for the images, but no blob
		g.traffic.allowed += overheadPerImage * int64(len(s.images))
	}
	for _, f := range s.allRefs() {
		s.noteLossOf(f, away)
	}
}

// awaitReceivedRecords waits until a province has stored what it has got from headquarters. A leader whose disk is full repeats
// the write of its raft log, so these records survive although its catalog does not show them yet.
func (s *sim) awaitReceivedRecords(province *group) {
	var last uint64
	s.locked(func() { last = s.catalog.Position().GetRevision() })

	for _, t := range province.sites {
		s.until(t.name+" has stored its records", func() error {
			a := t.running().supervisor.Agent()
			if a == nil || a.Node.Catalog().Position().GetRevision() >= last {
				return nil
			}
			return a.Node.DiskTrouble()
		})
	}
}

// newestCatalog needs no leader. A group that is cut off has none once its certificates have expired.
func (g *group) newestCatalog() *catalog.Snapshot {
	newest := catalog.New().Snapshot()
	for _, t := range g.sites {
		if snap := t.catalog(); snap.Position().GetRevision() >= newest.Position().GetRevision() {
			newest = snap
		}
	}
	return newest
}

// noteLossOf notes that headquarters has lost a ref, and what each province knows of it. s.mu is held.
func (s *sim) noteLossOf(f *ref, away []*group) {
	hq := s.hq()
	f.restored = true
	f.changes++
	clear(f.pushedOver)
	for _, t := range withRegistry(hq.sites) {
		t.loses(f)
	}

	// A city that is cut off may have subscribed although no province has got the ref for it yet.
	provinces := s.provincesWith(f)
	isDemanded := slices.ContainsFunc(hq.children, func(g *group) bool { return g.demands(f.repo) })
	f.onlyAtHeadquarters = !isDemanded || len(provinces) == 0

	f.survives = map[*group]int{}
	for _, province := range provinces {
		revision := s.survivors[province].Position().GetRevision()
		if revision >= f.record.GetRevision() {
			f.knownBy = append(f.knownBy, province)
		}

		f.survives[province] = f.indexAt(province, revision)
		for _, city := range province.children {
			f.survives[city] = f.indexAt(city, revision)

			// A city that has missed a bad release and its fix must not get the bad one from the backup.
			hasMissedChanges := slices.Contains(away, city) && !slices.Contains(away, province)
			if hasMissedChanges && !city.trims {
				for _, t := range city.sites {
					f.reached[t] = max(f.reached[t], f.survives[city])
				}
			}
		}
	}
}

// provincesWith returns the provinces whose surviving catalogs cover a ref. s.mu is held.
func (s *sim) provincesWith(f *ref) []*group {
	return filter(s.hq().children, func(province *group) bool {
		if province.wavers && isSecret(f.repo) {
			return f.in(s.survivors[province]) != nil
		}
		return province.demands(f.repo) && !s.hasForgottenDemand(province, f.repo)
	})
}

// hasForgottenDemand reports whether a province needs a repository only for cities that its surviving catalog does not know.
// That is so if it has lost its data, and they have not attached since. s.mu is held.
func (s *sim) hasForgottenDemand(province *group, repo string) bool {
	if province.secrets || !isSecret(repo) {
		return false
	}
	return !slices.ContainsFunc(province.children, func(city *group) bool {
		_, isKnown := s.survivors[province].Group(city.path)
		return isKnown && city.demands(repo)
	})
}

// predictRestore takes the changes out of the model that neither the backup nor a province has.
func (s *sim) predictRestore(saved []byte) {
	machine, err := catalog.Restore(bytes.NewReader(saved))
	s.must(err)

	s.mu.Lock()
	defer s.mu.Unlock()
	s.backup = machine.Snapshot()
	for _, f := range s.allRefs() {
		if f.restored {
			s.predictRef(f)
		}
	}
	for _, img := range s.imageList {
		s.predictPurge(img)
	}
}

// predictRef gives each group the value of a ref that survives. s.mu is held.
func (s *sim) predictRef(f *ref) {
	hq := s.hq()
	newest := s.newestWith(f)
	revision := newest.Position().GetRevision()
	if f.liveFrom > revision {
		f.liveFrom = 0
	}

	// No province learns what a rollout has given to headquarters. So that group may also get its image from the
	// backup, or one that the other groups have.
	own := f.valueAt(hq, revision)
	choices := []string{f.valueAt(hq, s.backup.Position().GetRevision()), own}
	s.loseChanges(f, hq, own)

	f.implied = s.impliedValues(f, newest)
	for _, g := range s.groups[1:] {
		digest := f.valueAt(g, s.newestAbout(f, g))
		if common, isCommon := s.commonValue(f); isCommon && s.isUnknownSubscriber(f, g) {
			digest = common
		}
		s.loseChanges(f, g, digest)
		choices = append(choices, digest)
	}

	wasPromoted := len(f.rollouts) > 0
	if wasPromoted && newest != s.backup {
		f.ownChoices = choices
	}
}

// impliedValues returns what the newest surviving record has given to the groups that its last rollout had reached before the
// backup. That record need not name them. So a province can miss a rollback, and still get it after the restore. If that
// province answers first, it keeps what it knew. s.mu is held.
func (s *sim) impliedValues(f *ref, newest *catalog.Snapshot) map[*group]string {
	last := recovery.LastRollout(f.in(newest))
	values := map[*group]string{}
	for _, release := range f.in(s.backup).GetReleases() {
		if last == nil || release.GetRollout() != last.GetRollout() {
			continue
		}

		for _, g := range s.groups[1:] {
			if slices.Contains(release.GetGroups(), g.path) {
				values[g] = f.valueAt(g, newest.Position().GetRevision())
			}
		}
	}
	return values
}

// isUnknownSubscriber reports whether a group needs a ref although the surviving catalog of its province lacks it. The restore
// treats it like a group that subscribes afterwards. s.mu is held.
func (s *sim) isUnknownSubscriber(f *ref, g *group) bool {
	isCovered := slices.ContainsFunc(s.provincesWith(f), func(province *group) bool { return province.covers(g.path) })
	return g.demands(f.repo) && !isCovered
}

// commonValue returns the value of a ref if all of its known subscribers below headquarters have the same one. The restore then
// counts a rollout as finished. s.mu is held.
func (s *sim) commonValue(f *ref) (digest string, isCommon bool) {
	values := map[string]bool{}
	for _, g := range s.groups[1:] {
		if g.demands(f.repo) && !s.isUnknownSubscriber(f, g) {
			digest = f.valueAt(g, s.newestAbout(f, g))
			values[digest] = true
		}
	}
	return digest, len(values) == 1
}

// loseChanges returns a group to an earlier value of a ref, unless that is its last one. s.mu is held.
func (s *sim) loseChanges(f *ref, g *group, survivor string) {
	if s.excused(changeLost, survivor != f.last(g)) {
		s.note("the loss of headquarters returns %s to %s for %s", f, short(survivor), g.path)
		f.give(g, survivor, lostRevision)
	}
}

// newestWith returns the newest surviving catalog that covers a ref. s.mu is held.
func (s *sim) newestWith(f *ref) *catalog.Snapshot {
	newest := s.backup
	for _, province := range s.provincesWith(f) {
		if snap := s.survivors[province]; snap.Position().GetRevision() > newest.Position().GetRevision() {
			newest = snap
		}
	}
	return newest
}

// newestAbout returns the newest revision at which a surviving catalog says what a group gets. s.mu is held.
func (s *sim) newestAbout(f *ref, g *group) uint64 {
	revision := s.backup.Position().GetRevision()
	for _, province := range s.provincesWith(f) {
		snap := s.survivors[province]
		if province.covers(g.path) || isSameForAll(f.in(snap)) {
			revision = max(revision, snap.Position().GetRevision())
		}
	}
	return revision
}

// isSameForAll reports whether a record gives one value to all groups below headquarters. The other records name only the
// groups of the province that has them. The record may be nil.
func isSameForAll(rec *catalogv1.Record) bool {
	mayNameGroups := func(release *catalogv1.Release) bool {
		isStagedPush := release.GetRollout() == "" && !catalog.IsPin(rec)
		return !isStagedPush && release.GetTarget().GetDigest() != catalog.TagDigest(rec)
	}
	return !slices.ContainsFunc(rec.GetReleases(), mayNameGroups)
}

// predictPurge notes whether an image is purged in the newest surviving catalog. s.mu is held.
func (s *sim) predictPurge(img *image) {
	pin := s.refs[img.pinName()]
	if pin == nil {
		return
	}

	newest := s.newestWith(pin)
	if catalog.Purges(pin.in(newest), img.top.Digest) {
		img.purgeOrdered = true
	}
	if purged := newest.Purged(img.repo, img.top.Digest); s.excused(changeLost, purged != img.purged) {
		s.setPurged(img, purged)
	}
}

// endRecovery compares the restored catalog with the prediction, once all provinces have answered. From then on, each
// change needs an order again. s.mu is held.
func (s *sim) endRecovery() {
	if !s.recovering {
		return
	}
	s.recovering = false
	s.say("the restored catalog is compared with the surviving records")

	for _, x := range s.rollouts {
		x.restore()
	}
	for _, f := range s.allRefs() {
		if f.restored {
			s.observeRecord(f, f.in(s.catalog))
			f.restored = false
		}
	}
	s.observeEffectivePurges()
}

// isLeftOpen reports whether the record of a ref need not have a group's value after a restore. s.mu is held.
func (s *sim) isLeftOpen(f *ref, g *group) bool {
	switch {
	case !s.restored:
		return false
	case recovery.IsUnknownAt(f.record, g.path) && s.mayAwaitChoice(f, g):
	case !g.demands(f.repo): // nobody has returned the group's value, and it needs none
	case s.excused(demandChanges, g.wavers && isSecret(f.repo)):
	case s.excused(onlyInBackup, f.onlyAtHeadquarters):
	default:
		return false
	}
	return true
}

// mayAwaitChoice reports whether an undecided record may give a group its value until the admin chooses an image. That must
// be the backup's value, a later one, or nothing in place of a purged image. s.mu is held.
func (s *sim) mayAwaitChoice(f *ref, g *group) bool {
	digest := catalog.ShownBy(f.record, g.path)
	since := f.values[g][f.indexAt(g, s.backup.Position().GetRevision()):]

	saved := s.images[since[0]]
	wasPurged := saved != nil && !saved.purgeChanged.IsZero()
	return slices.Contains(since, digest) || digest == "" && wasPurged
}

// restore returns a rollout to its state in the backup. If it was active there, it must wait for a person now, or be
// aborted. s.mu is held.
func (x *rollout) restore() {
	saved := x.backup.Rollout(x.id)
	x.state = x.catalog.Rollout(x.id)
	x.commands = 0

	wasActive := saved != nil && !catalog.Ended(saved)
	isRight := x.state.GetPhase() == saved.GetPhase()
	if wasActive {
		isRight = isStopped(x.state)
	}
	if !isRight {
		x.violated("fails closed: rollout %s is %q after the restore, and %q in the backup", x.id, x.state.GetPhase(), saved.GetPhase())
	}

	if !wasActive || catalog.UndoneOf(saved) != nil {
		return
	}
	x.wentBack = time.Time{}
	for _, it := range x.items {
		maps.DeleteFunc(it.before, func(g *group, _ string) bool { return it.target.last(g) != it.img.top.Digest })
	}
}
