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
	j.sizeBytes += proto.Size(e) - proto.Size(j.episodes[n])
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

// trim drops the episodes that ended more than Kept ago. While the journal is still larger than trimBytes, it
// drops the oldest ended episode of the group that has the most of them.
func (j *journal) trim(now time.Time) {
	byGroup := map[string][]*episode{}
	for _, e := range j.all() {
		switch {
		case e.GetEnd() == nil || isPrehistory(e) || e.GetNotified():
			// Never drop an episode that still lasts, that marks when a group was first seen, or whose end
			// must still be reported.
		case now.Sub(e.GetEnd().AsTime()) > Kept:
			j.drop(e)
		default:
			byGroup[e.GetGroup()] = append(byGroup[e.GetGroup()], e)
		}
	}

	groups := slices.Sorted(maps.Keys(byGroup))
	for j.sizeBytes > trimBytes && len(groups) > 0 {
		largest := slices.MaxFunc(groups, func(a, b string) int { return len(byGroup[a]) - len(byGroup[b]) })
		if len(byGroup[largest]) == 0 {
			return
		}
		j.drop(byGroup[largest][0])
		byGroup[largest] = byGroup[largest][1:]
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
