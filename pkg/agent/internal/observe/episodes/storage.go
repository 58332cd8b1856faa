package episodes

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// Kept is how long an episode is kept after its end.
	Kept = 30 * 24 * time.Hour
	// trimBytes is the size of the journal above which episodes that have ended are dropped.
	trimBytes = 3 << 20
	// maxBytes is the size of the journal above which no new episodes are recorded.
	maxBytes = 4 << 20
	// maxBatch is the maximum number of episodes in one raft entry.
	maxBatch = 500
	// flappingCount is the number of occurrences above which a problem counts as flapping. Its episode is then
	// no longer saved at each change.
	flappingCount = 10
)

// put adds or replaces an episode, and marks it as unsaved. If the episode has no number yet, put assigns the
// next number.
func (j *journal) put(e *episode) {
	if e.GetNumber() == 0 {
		e.Number = j.lastNumber + 1
	}

	n := e.GetNumber()
	replaced := j.episodes[n] // nil, with the size 0, if the episode is new
	j.sizeBytes += proto.Size(e) - proto.Size(replaced)
	j.episodes[n] = e
	j.unsaved[n] = true
	j.lastNumber = max(j.lastNumber, n)
}

// drop removes an episode, and marks the removal as unsaved.
func (j *journal) drop(e *episode) {
	j.sizeBytes -= proto.Size(e)
	j.unsaved[e.GetNumber()] = true
	delete(j.episodes, e.GetNumber())
}

func (j *journal) isFull() bool { return j.sizeBytes > maxBytes }

// all returns all episodes, ordered by number.
func (j *journal) all() (list []*episode) {
	for _, n := range slices.Sorted(maps.Keys(j.episodes)) {
		list = append(list, j.episodes[n])
	}
	return list
}

// trim drops the episodes that ended more than Kept ago, and further ones if the journal is still too large.
func (j *journal) trim(now time.Time) {
	droppable := map[string][]*episode{}
	for _, e := range j.all() {
		switch {
		case mustKeep(e):
			continue
		case now.Sub(e.GetEnd().AsTime()) > Kept:
			j.drop(e)
		default:
			droppable[e.GetGroup()] = append(droppable[e.GetGroup()], e)
		}
	}
	j.shrink(droppable)
}

// mustKeep reports whether an episode may never be dropped: it still lasts, it marks when a group was first seen
// (its prehistory), or people were notified of it and must still be told of its end.
func mustKeep(e *episode) bool { return e.GetEnd() == nil || isPrehistory(e) || e.GetNotified() }

// shrink drops episodes until the journal fits into trimBytes. droppable has the candidates of each group, the
// oldest first. It always takes from the group that has the most, so that one group with many problems does not
// displace the history of the others.
func (j *journal) shrink(droppable map[string][]*episode) {
	groups := slices.Sorted(maps.Keys(droppable))
	if len(groups) == 0 {
		return
	}

	for j.sizeBytes > trimBytes {
		largest := slices.MaxFunc(groups, func(a, b string) int { return len(droppable[a]) - len(droppable[b]) })
		if len(droppable[largest]) == 0 {
			return // nothing is left to drop
		}
		j.drop(droppable[largest][0])
		droppable[largest] = droppable[largest][1:]
	}
}

// hasOnlyFlappingChanges reports whether all unsaved changes belong to problems that come and go many times.
func (j *journal) hasOnlyFlappingChanges() bool {
	for n := range j.unsaved {
		// A dropped episode is nil here, so its removal never counts as flapping.
		if j.episodes[n].GetCount() <= flappingCount {
			return false
		}
	}
	return true
}

// nextBatch returns a catalog change that saves up to maxBatch unsaved episodes, and the numbers of these
// episodes. It is safe to apply the change twice.
func (j *journal) nextBatch() (*catalogv1.NoteEpisodes, []uint64) {
	numbers := slices.Sorted(maps.Keys(j.unsaved))
	numbers = numbers[:min(len(numbers), maxBatch)]

	note := &catalogv1.NoteEpisodes{}
	for _, n := range numbers {
		if e := j.episodes[n]; e != nil {
			note.Episodes = append(note.Episodes, e)
		} else {
			note.Drop = append(note.Drop, n)
		}
	}
	return note, numbers
}
