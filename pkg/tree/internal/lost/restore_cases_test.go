package lost

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestRestore_Cases has the rare histories that TestRestore_Property has found.
func TestRestore_Cases(t *testing.T) {
	const north, south = "hq/north", "hq/south"
	for _, c := range []struct {
		name, commands             string
		backup, north, city, south int
		early, late                []string
		newSubscriber              string
		// isDeleted means that the tag live must be gone everywhere, without a person's decision.
		isDeleted bool
	}{
		{
			name:     "a late tag keeps a purged image",
			commands: "push live A, push live D, purge-image - D",
			backup:   1, north: 3, city: 3, south: 3, late: []string{south, north},
		},
		{
			name:     "an image is purged for the second time",
			commands: "purge-image - C, push next C, purge-image - C, push next A",
			backup:   0, north: 2, city: 2, south: 4, late: []string{north, south},
		},
		{
			name:     "an older purge arrives after the image was pushed again",
			commands: "push next A, purge next, push next A, push live A, purge live",
			backup:   1, north: 2, city: 2, south: 5, late: []string{south, north},
		},
		{
			name:     "a city has missed the wave that came after the backup",
			commands: "push live B, promote live A hq/north/city, advance live",
			backup:   2, north: 3, city: 0, south: 2, early: []string{north, south},
		},
		{
			name:     "only an older answer names that city",
			commands: "push live A, promote live B hq/north/city, advance live, advance live, advance live",
			backup:   2, north: 3, city: 0, south: 5, early: []string{south}, late: []string{north},
		},
		{
			name:     "the canary returns to the backup's image, and the others had a later one",
			commands: "push live B, push live A, promote live B hq/south, advance live",
			backup:   1, north: 2, city: 2, south: 4, early: []string{south, north},
		},
		{
			name:     "the backup's image is deleted, and promoted again",
			commands: "promote next D hq/north, advance next, abort next, delete next, promote next D hq/north/city",
			backup:   3, north: 4, city: 4, south: 5, early: []string{south, north},
		},
		{
			name:     "a late deletion changes only the groups of another province",
			commands: "promote next A hq/north, advance next, abort next, delete next",
			backup:   3, north: 0, city: 0, south: 4, late: []string{north, south},
		},
		{
			name:     "a late rollout covers a purged image that another province still serves",
			commands: "push next A, delete next, push next D, promote next B hq/south, advance next, purge-image - D",
			backup:   2, north: 3, city: 3, south: 6, late: []string{south, north},
		},
		{
			name:     "an absent province has subscribed after the backup, and only the canary has the image",
			commands: "promote live A hq/south, advance live",
			backup:   0, north: 0, city: 0, south: 2, early: []string{south}, late: []string{north}, newSubscriber: north,
		},
		{
			name:     "a purge waits for a tag that comes in a later call",
			commands: "push live A, push next A, purge next",
			backup:   0, north: 0, city: 0, south: 3, early: []string{north}, late: []string{south},
		},
		{
			name:     "one tag of an answer suspends the purge of another",
			commands: "push next D, purge next, push next C, push live D",
			backup:   2, north: 1, city: 0, south: 4, late: []string{south, north},
		},
		{
			name: "a late answer settles the tag that suspends a purge, and has another tag of that image",
			commands: "push live D, push live A, promote live D hq/north, purge-image - D, " +
				"promote next D hq/south, advance next",
			backup: 1, north: 4, city: 4, south: 6, early: []string{north}, late: []string{south},
		},
		{
			name:     "a tag moves away from an image whose purge is suspended",
			commands: "push live A, push next A, purge-image - A, push live B",
			backup:   3, north: 3, city: 3, south: 4, early: []string{north}, late: []string{south},
		},
		{
			name:     "a push has ended the backup's purge, and its tag has moved on",
			commands: "push next A, purge next, push live A, push live B",
			backup:   2, north: 4, city: 4, south: 4, early: []string{north, south},
		},
		{
			name:     "a purged tag was pushed and deleted again, and a late province knows only the push",
			commands: "push live A, purge live, push live B, delete live",
			backup:   2, north: 3, city: 3, south: 4, early: []string{south}, late: []string{north}, isDeleted: true,
		},
		{
			name:     "a deleted tag was pushed and deleted again, and both provinces are late",
			commands: "push live A, delete live, push live B, delete live",
			backup:   2, north: 3, city: 3, south: 4, late: []string{south, north}, isDeleted: true,
		},
		{
			name: "a city that is behind its province answers by way of its fallback parent",
			commands: "push live A, promote live B hq/north/city, advance live, advance live, advance live, " +
				"promote live A hq/south, advance live",
			backup: 0, north: 7, city: 1, south: 7, early: []string{north, south}, late: []string{"hq/north/city"},
		},
		{
			name:     "a late answer settles a tag, and is repeated",
			commands: "push live A, promote live B hq/north, advance live, advance live, advance live",
			backup:   1, north: 5, city: 5, south: 5, early: []string{north}, late: []string{south},
		},
		{
			name:     "a rollout that moves no tag has reached further groups",
			commands: "push live A, promote live A hq/north, advance live, advance live, advance live",
			backup:   3, north: 5, city: 5, south: 5, early: []string{north, south},
		},
		{
			name:     "late answers name these groups",
			commands: "push live A, promote live A hq/north, advance live, advance live, advance live",
			backup:   3, north: 5, city: 5, south: 5, late: []string{north, south},
		},
		{
			name:     "that rollout has become final, and the answers are late",
			commands: "push live A, promote-all live A hq/north, advance live, advance live, advance live, settle live",
			backup:   3, north: 6, city: 6, south: 6, late: []string{north, south},
		},
		{
			name:     "a late answer from before a promotion settles its tag",
			commands: "push live A, promote live A hq/south, advance live, advance live",
			backup:   0, north: 4, city: 4, south: 1, early: []string{north}, late: []string{south},
		},
		{
			name: "a tag is undecided after its second promotion",
			commands: "promote live A hq/north, advance live, advance live, abort live, " +
				"promote live A hq/north, advance live",
			backup: 1, north: 6, city: 6, south: 4, early: []string{north}, late: []string{south},
		},
		{
			name: "a purged tag was pushed and promoted again, and a later answer knows only the purge",
			commands: "purge-image - A, push next A, promote live A hq/south, purge next, rollback live, " +
				"push next A, promote next A hq/north",
			backup: 2, north: 7, city: 2, south: 4, late: []string{north, south}, newSubscriber: south,
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := foundedMachine(t)
			history := m.runAll(c.commands)

			for _, partSize := range []int{1, 100} {
				l := &loss{
					t:             t,
					history:       history,
					backup:        c.backup,
					reached:       map[string]int{north: c.north, "hq/north/city": c.city, south: c.south},
					early:         c.early,
					late:          c.late,
					partSize:      partSize,
					newSubscriber: c.newSubscriber,
				}
				l.restore(m.now)

				rec := recordOf(l.restored.Snapshot(), "live")
				if c.isDeleted && (!catalog.Tombstone(rec) || l.serves[groupTag{north, "live"}] != "") {
					t.Errorf("the deletion is lost: %v", rec)
				}
			}
		})
	}
}

// The backup has an image under live, whose purge took effect later. A province that may still serve it is late.
func TestRestore_ChoiceResumesPurge(t *testing.T) {
	const north, south = "hq/north", "hq/south"
	m := foundedMachine(t)
	history := m.runAll("push live B, promote live A hq/south, advance live, advance live, advance live, purge-image - A, " +
		"push live C, promote live D hq/south, advance live")
	const backup, last = 6, 9
	isPurged := func(snap *catalog.Snapshot) bool { return snap.Purged(repository, digestOf("A")) }
	if isPurged(history[backup]) || !isPurged(history[last]) {
		t.Fatal("the purge must take effect between the backup and the loss")
	}

	l := &loss{
		t:        t,
		history:  history,
		backup:   backup,
		reached:  map[string]int{north: backup, "hq/north/city": backup, south: last},
		early:    []string{south},
		late:     []string{north},
		partSize: 100,
	}
	l.restore(m.now)
	if isPurged(l.restored.Snapshot()) {
		t.Fatal("the purge has taken the image of an undecided tag")
	}

	l.restored.runAll("promote live C hq/south, advance live, advance live, advance live")
	if snap := l.restored.Snapshot(); !isPurged(snap) {
		t.Errorf("the purge is still suspended: %v", recordOf(snap, "live"))
	}
	if err := l.restored.run(command{Verb: "rollback", Tag: "live"}); err == nil {
		t.Error("a rollback has returned to the purged image")
	}
}

// A version is promoted to its own tag. People decide about it again before the provinces return the end of that rollout.
func TestRestore_LatePromotionKeepsDecision(t *testing.T) {
	for _, commands := range []string{"rollback live", "abort live, promote live A hq/north"} {
		t.Run(commands, func(t *testing.T) {
			m := foundedMachine(t)
			history := m.runAll("push live A, promote-all live A hq/north, advance live, advance live, advance live, settle live")

			l := &loss{t: t, history: history, backup: 3, reached: map[string]int{"hq/south": 6}, partSize: 100}
			l.load(m.now)
			l.finish()
			l.restored.runAll(commands)
			before := recordOf(l.restored.Snapshot(), "live")

			l.answerLate(NewRecords(), "hq/south", provinces)
			if after := recordOf(l.restored.Snapshot(), "live"); after.GetRevision() != before.GetRevision() {
				t.Errorf("the answer has changed %v to %v", before, after)
			}
		})
	}
}
