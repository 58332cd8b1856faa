package catalog

import (
	"iter"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// inRollout is an entry of the index of records by rollout. Only headquarters has the rollouts themselves, so other
// groups know the refs of a rollout from the releases of their records.
type inRollout struct {
	rollout string
	rec     *catalogv1.Record
}

func lessInRollout(a, b inRollout) bool {
	if a.rollout != b.rollout {
		return a.rollout < b.rollout
	}
	return lessByRef(a.rec, b.rec)
}

// eachRollout calls change, which is Set or Delete of the index, with each entry of a record.
func eachRollout(rec *catalogv1.Record, change func(inRollout) (inRollout, bool)) {
	for _, r := range rec.GetReleases() {
		if r.GetRollout() != "" {
			change(inRollout{r.GetRollout(), rec})
		}
	}
}

// InRollout yields the records that have a release of a rollout, ordered by ref.
func (s *Snapshot) InRollout(id string) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		s.inRollouts.Ascend(inRollout{id, &catalogv1.Record{}}, func(e inRollout) bool {
			return e.rollout == id && yield(e.rec)
		})
	}
}
