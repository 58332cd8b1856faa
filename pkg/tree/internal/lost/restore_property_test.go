package lost

import (
	"errors"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRestore_Property cuts a history into a backup and the views of the groups, and restores it. The expected
// results come only from that history:
//
//   - A site moves a tag only to an image that its group was given, and never behind what its province has returned.
//   - In the end, each group gets what the newest surviving record says about it, or a person is told.
//   - A version that was released to a group stays so, or subscribe.keep would remove it.
//   - The newest state's purges are in effect, and no other image is purged.
func TestRestore_Property(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		// A restore is quick, and its faults are rare. So each check tries many histories and cuts.
		for range rapid.IntRange(1, 20).Draw(t, "histories") {
			history, end := drawHistory(t)
			for range rapid.IntRange(1, 20).Draw(t, "losses") {
				drawLoss(t, history).restore(end)
			}
		}
	})
}

// loss is what is left of a history after its headquarters was lost. Each number is an index into the history.
type loss struct {
	t       rapid.TB
	history []*catalog.Snapshot
	backup  int
	// reached has the state that each group had received.
	reached map[string]int
	// early are the provinces that answer before the end of the restore, and late are the others.
	early, late []string
	// partSize is the number of records in one call.
	partSize int
	// newSubscriber is a province that has subscribed after the backup, or "". hasReported are those whose demand is current.
	newSubscriber string
	hasReported   []string

	restored *machine
	// serves has the digest of each tag at each group.
	serves map[groupTag]string
}

type groupTag struct{ group, tag string }

func drawLoss(t *rapid.T, history []*catalog.Snapshot) *loss {
	last := len(history) - 1
	l := &loss{t: t, history: history, reached: map[string]int{headquarters: last}}
	l.backup = rapid.IntRange(0, last).Draw(t, "backup")

	for _, group := range groups {
		parent := l.reached[grouppath.Parent(group)]
		l.reached[group] = parent - rapid.IntRange(0, parent).Draw(t, "lag of "+group)
	}

	order := rapid.Permutation(provinces).Draw(t, "order of answers")
	inTime := rapid.IntRange(0, len(order)).Draw(t, "answers in time")
	l.early, l.late = order[:inTime], order[inTime:]
	l.partSize = rapid.SampledFrom([]int{100, 1}).Draw(t, "records in one call")
	l.newSubscriber = rapid.SampledFrom(append([]string{"", ""}, provinces...)).Draw(t, "new subscriber")
	return l
}

// given returns the digest that a state of the history gives a group.
func (l *loss) given(state int, group, tag string) string {
	return catalog.ShownBy(recordOf(l.history[state], tag), group)
}

// newest returns the newest state that has survived.
func (l *loss) newest() int {
	newest := l.backup
	for _, province := range provinces {
		newest = max(newest, l.reached[province])
	}
	return newest
}

// restore does what the leader of a new headquarters does, and checks each result.
func (l *loss) restore(lostAt time.Time) {
	l.serves = map[groupTag]string{}
	for _, group := range groups {
		for _, tag := range tags {
			l.serves[groupTag{group, tag}] = l.given(l.reached[group], group, tag)
		}
	}
	l.load(lostAt)
	l.hasReported = slices.Clone(l.early)

	returned := NewRecords()
	for _, province := range l.early {
		for _, rec := range slices.Concat(l.answerOf(province)...) {
			l.receive(returned, province, rec)
		}
	}
	changes, _ := returned.Decide(l.restored.Snapshot(), l.knownTree(l.early))
	l.takeBack(changes)
	l.finish()

	following := slices.Clone(l.early)
	for _, province := range l.early {
		l.checkRepetition(returned, province, following)
	}
	l.follow(following)
	for _, province := range l.late {
		heard := append(slices.Clone(following), province)
		for l.answerLate(returned, province, heard) {
			l.t.Logf("%s attaches again", province)
		}
		l.checkRepetition(returned, province, heard)

		following = heard
		l.hasReported = append(l.hasReported, province)
		for _, repeater := range heard {
			l.checkRepetition(returned, repeater, heard)
		}
		l.follow(following)
	}

	l.checkTags()
	l.checkReleases()
	l.checkRestored()
	l.checkPurges()
}

// answerLate sends the answer of a province after the end of the restore. It reports whether the province must repeat it.
func (l *loss) answerLate(returned Records, province string, heard []string) (isRepeated bool) {
	for _, part := range l.answerOf(province) {
		returned.Clear()
		for _, rec := range part {
			l.receive(returned, province, rec)
		}

		hasConflict := l.takeBack(returned.DecideLate(l.restored.Snapshot(), l.knownTree(heard)))
		l.checkKeptImages(province)
		if hasConflict {
			return true
		}
	}
	return false
}

// checkRepetition sends an answer again, as a province does if its connection ends before it has followed. That must
// leave each decided tag as it is.
func (l *loss) checkRepetition(returned Records, province string, heard []string) {
	before := l.restored.Snapshot()
	l.answerLate(returned, province, heard)

	for _, tag := range tags {
		if !recovery.IsUndecided(recordOf(before, tag)) && recovery.IsUndecided(recordOf(l.restored.Snapshot(), tag)) {
			l.t.Fatalf("%s is undecided, since %s has repeated its answer", tag, province)
		}
	}
}

// knownTree returns the tree as the restored headquarters knows it when some provinces have been heard.
func (l *loss) knownTree(heard []string) Tree {
	everything := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{"**"}}}}
	tree := Tree{Headquarters: headquarters}
	for _, path := range groups {
		g := &catalogv1.Group{Path: path, Demand: everything}
		isOutdated := l.newSubscriber != "" && !slices.Contains(l.hasReported, l.newSubscriber)
		if isOutdated && grouppath.Within(path, l.newSubscriber) {
			g.Demand = nil
		}
		tree.Groups = append(tree.Groups, g)
	}

	tree.Absent = slices.DeleteFunc(slices.Clone(provinces), func(p string) bool { return slices.Contains(heard, p) })
	return tree
}

// load restores the backup on a new machine.
func (l *loss) load(lostAt time.Time) {
	saved := l.history[l.backup]
	l.restored = newMachine(l.t, lostAt.Add(time.Hour))
	l.restored.must(&catalogv1.Change{Kind: &catalogv1.Change_RestoreCatalog{RestoreCatalog: &catalogv1.RestoreCatalog{
		Id:        "restore",
		Begin:     true,
		End:       true,
		Epoch:     "new",
		Ancestors: []*catalogv1.Ancestor{{Position: saved.Position(), Whole: true}},
		Records:   slices.Collect(saved.Since(0)),
		Rollouts:  saved.Rollouts(),
		Policies:  saved.Policies(),
		Recovery:  &catalogv1.Recovery{Phase: catalogv1.Recovery_PHASE_WAITING},
	}}})
}

// answerOf returns the lost records of a province, in the calls in which it sends them.
func (l *loss) answerOf(province string) (calls [][]*catalogv1.Record) {
	var records []*catalogv1.Record
	for rec := range l.history[l.reached[province]].Since(l.history[l.backup].Position().GetRevision()) {
		records = append(records, catalog.WithSignature(catalog.Within(rec, province), &catalogv1.Signature{Epoch: oldEpoch}))
	}

	for _, batch := range InOrder(l.history[l.reached[province]], records) {
		calls = slices.AppendSeq(calls, slices.Chunk(batch, l.partSize))
	}
	return calls
}

// receive repeats the purge that a record proves, and collects the record.
func (l *loss) receive(returned Records, province string, rec *catalogv1.Record) {
	if purge, _ := returned.Purge(l.restored.Snapshot(), rec); purge != nil {
		_ = l.propose(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: purge}})
	}
	returned.Add(recovery.HistoryOf(l.restored.Snapshot()), province, rec)
}

// takeBack reports whether a change was refused, since its record had changed after the decision.
func (l *loss) takeBack(changes []*catalogv1.TakeBack) (hasConflict bool) {
	for _, change := range changes {
		err := l.propose(&catalogv1.Change{Kind: &catalogv1.Change_TakeBack{TakeBack: change}})
		hasConflict = hasConflict || errors.Is(err, catalog.ErrConflict)
	}
	return hasConflict
}

// propose applies a change. The leader only logs most refusals, so the checks must find their effects.
func (l *loss) propose(change *catalogv1.Change) error {
	err := l.restored.apply(change)
	if err != nil {
		l.t.Logf("refused: %v", err)
	}
	return err
}

func (l *loss) finish() {
	l.restored.must(&catalogv1.Change{Kind: &catalogv1.Change_SetRecovery{SetRecovery: &catalogv1.SetRecovery{
		Expect:   l.restored.Snapshot().Recovery(),
		Recovery: &catalogv1.Recovery{Succession: 1},
	}}})
}

// follow lets the sites in some provinces follow the restored catalog, and checks each move of a tag.
func (l *loss) follow(following []string) {
	for _, province := range following {
		for _, group := range groups {
			if !grouppath.Within(group, province) {
				continue
			}
			for _, tag := range tags {
				l.followTag(province, group, tag)
			}
		}
	}
}

func (l *loss) followTag(province, group, tag string) {
	served := l.serves[groupTag{group, tag}]
	wanted := catalog.ShownBy(recordOf(l.restored.Snapshot(), tag), group)
	if served == wanted || l.keeps(group, tag) {
		return
	}
	l.serves[groupTag{group, tag}] = wanted

	if wanted == "" && l.wasPurged(served) {
		return
	}
	if !l.wasGivenSince(max(l.backup, l.reached[province]), group, tag, wanted) {
		l.t.Fatalf("%s moves %s from %s to %s, which its province has left behind or never had", group, tag, nameOf(served), nameOf(wanted))
	}
}

// wasGivenSince reports whether a state from first to the newest surviving one gives a group a digest.
func (l *loss) wasGivenSince(first int, group, tag, digest string) bool {
	for state := first; state <= l.newest(); state++ {
		if l.given(state, group, tag) == digest {
			return true
		}
	}
	return false
}

// newestAbout returns the newest state whose record of a tag has survived, and says what a group gets. The record of
// a rollout says that only about the groups of the province that has it.
func (l *loss) newestAbout(group, tag string) int {
	newest := l.backup
	for _, province := range provinces {
		state := l.reached[province]
		if grouppath.Within(group, province) || !NamesGroups(recordOf(l.history[state], tag)) {
			newest = max(newest, state)
		}
	}
	return newest
}

// keeps reports whether the site of a group keeps its tag, and reports a difference instead.
func (l *loss) keeps(group, tag string) bool {
	snap := l.restored.Snapshot()
	history := recovery.HistoryOf(snap)
	rec := recordOf(snap, tag)
	served := l.serves[groupTag{group, tag}]
	wanted := catalog.ShownBy(rec, group)
	if wanted == "" && snap.Purged(repository, served) {
		return false
	}
	if rec == nil || history.KeepsServed(rec, group, served, wanted) {
		return true
	}

	own := recordOf(l.history[l.reached[group]], tag)
	hasMoved := served != catalog.ShownBy(own, group)
	delivered := &catalogv1.Decision{Digest: served, Epoch: oldEpoch, Revision: own.GetRevision()}
	return !hasMoved && history.KeepsDelivered(delivered, catalog.Project(rec, group), wanted)
}

// checkTags checks that each tag is as its newest surviving record says, unless it waits for a person.
func (l *loss) checkTags() {
	snap := l.restored.Snapshot()
	for _, tag := range tags {
		rec := recordOf(snap, tag)
		l.checkNotDeleted(tag)

		waitsForPerson := recovery.IsUndecided(rec) || snap.ActiveRollout(refOf(tag)) != nil
		if waitsForPerson {
			continue
		}

		for _, group := range groups {
			got := catalog.ShownBy(rec, group)
			state := l.newestAbout(group, tag)
			if !l.wasGivenSince(state, group, tag, got) {
				l.t.Fatalf("%s gets %s as %s, but state %d has survived, which gives it %s",
					group, tag, nameOf(got), state, nameOf(l.given(state, group, tag)))
			}

			// A promotion keeps a tag from subscribe.keep.
			survivor := recordOf(l.history[state], tag)
			isCurrent := got != "" && got == catalog.ShownBy(survivor, group) && got == l.given(l.newest(), group, tag)
			wasReached := slices.Contains(recovery.LastRollout(survivor).GetGroups(), group)
			if isCurrent && wasReached && rec.GetLifecycle().GetPromotedAt() == nil {
				l.t.Fatalf("%s has lost the promotion of %s, although state %d has survived", group, tag, state)
			}
		}
	}
}

// checkReleases checks that subscribe.keep knows the last promotion that has reached each group. That matters only for
// a tag that has never moved, since any other tag is a channel.
func (l *loss) checkReleases() {
	for _, tag := range tags {
		rec := recordOf(l.restored.Snapshot(), tag)
		if recovery.IsUndecided(rec) || l.hasMoved(tag) {
			continue
		}

		for _, group := range groups {
			state := l.newestAbout(group, tag)
			want := l.promoted(state, group, tag)
			isCurrent := want.Equal(l.promoted(l.newest(), group, tag))
			isServed := l.given(l.newest(), group, tag) != "" && catalog.ShownBy(rec, group) != ""

			if got := catalog.ReleasedAt(rec, group); isCurrent && isServed && got.Before(want) {
				l.t.Fatalf("%s was released to %s at %v in state %d, but now at %v", tag, group, want, state, got)
			}
		}
	}
}

// promoted returns the start of the last rollout that has reached a group in a state, or the zero time.
func (l *loss) promoted(state int, group, tag string) time.Time {
	snap := l.history[state]
	rec := recordOf(snap, tag)
	for _, release := range slices.Backward(rec.GetReleases()) {
		if slices.Contains(release.GetGroups(), group) && release.GetRollout() != "" {
			return snap.Rollout(release.GetRollout()).GetStarted().AsTime()
		}
	}
	return catalog.ReleasedAt(rec, group)
}

// hasMoved reports whether a tag has had several images in the states that may have survived.
func (l *loss) hasMoved(tag string) bool {
	digests := map[string]bool{}
	for _, snap := range l.history[:l.newest()+1] {
		if rec := recordOf(snap, tag); rec != nil {
			for _, image := range catalog.Content(rec) {
				digests[image.Descriptor.GetDigest()] = true
			}
		}
	}
	return len(digests) > 1
}

// checkRestored checks that no image counts as chosen since the restore. A rollout would wait for such an image.
func (l *loss) checkRestored() {
	snap := l.restored.Snapshot()
	for _, tag := range tags {
		rec := recordOf(snap, tag)
		for _, image := range catalog.Content(rec) {
			if digest := image.Descriptor.GetDigest(); !recovery.HistoryOf(snap).IsRestored(rec, digest) {
				l.t.Fatalf("%s counts as chosen for %s since the restore", nameOf(digest), tag)
			}
		}
	}
}

// checkNotDeleted checks that a group loses a tag only if the tag was deleted, or one of its images was purged.
func (l *loss) checkNotDeleted(tag string) {
	rec := recordOf(l.restored.Snapshot(), tag)
	for _, group := range groups {
		mayBeGone := false
		for state := l.backup; state <= l.newest(); state++ {
			digest := l.given(state, group, tag)
			mayBeGone = mayBeGone || digest == "" || l.wasPurged(digest)
		}

		if catalog.ShownBy(rec, group) == "" && !mayBeGone {
			l.t.Fatalf("%s has lost %s, which nobody has deleted", group, tag)
		}
	}
}

// wasPurged reports whether the purge of an image had taken effect in a state that has survived.
func (l *loss) wasPurged(digest string) bool {
	return slices.ContainsFunc(l.history[:l.newest()+1], func(snap *catalog.Snapshot) bool { return snap.Purged(repository, digest) })
}

// checkKeptImages checks that no part of a late answer lets a purge take effect that is still suspended in the newest
// state. The other sites would remove the image at once.
func (l *loss) checkKeptImages(province string) {
	for _, image := range images {
		digest := digestOf(image)
		isServed := false
		for key := range l.serves {
			staysThere := l.given(l.reached[province], key.group, key.tag) == digest && l.given(l.newest(), key.group, key.tag) == digest
			if staysThere && grouppath.Within(key.group, province) {
				isServed = true
			}
		}

		pin, _ := l.history[l.newest()].Get(catalog.PinRef(repository, digest))
		if isServed && isSuspended(pin) && l.restored.Snapshot().Purged(repository, digest) && !l.wasPurged(digest) {
			l.t.Fatalf("%s is purged during the answer of %s, which serves it", image, province)
		}
	}
}

// checkPurges checks that the restore has neither lost a purge nor invented one. A tag that waits for a person may
// still keep a purged image.
func (l *loss) checkPurges() {
	snap := l.restored.Snapshot()
	newest := l.history[l.newest()]
	for _, image := range images {
		digest := digestOf(image)
		isPurged := snap.Purged(repository, digest)

		for _, tag := range tags {
			for _, group := range groups {
				isNeeded := l.given(l.newest(), group, tag) == digest && l.given(l.newestAbout(group, tag), group, tag) == digest
				if isPurged && isNeeded {
					l.t.Fatalf("%s is purged, although %s should serve it as %s", image, group, tag)
				}
			}
		}

		pin, _ := snap.Get(catalog.PinRef(repository, digest))
		if newest.Purged(repository, digest) && !catalog.Purges(pin, digest) {
			l.t.Fatalf("the purge of %s is lost", image)
		}

		// A late answer ends no purge, since the catalog does not show whether the image was purged again.
		newestPin, _ := newest.Get(catalog.PinRef(repository, digest))
		if len(l.late) == 0 && isPurged && !catalog.Purges(newestPin, digest) {
			l.t.Fatalf("%s is purged, although a push has ended that", image)
		}
	}
}
