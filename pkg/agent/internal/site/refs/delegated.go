package refs

import (
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Several members of a group may have registries over the same storage (package sharing). For each ref one of
// them delivers, and the others stand by.

// takeOverAfter is how long the others wait while the member that delivers a ref makes no progress.
const takeOverAfter = 20 * time.Second

// delegation is what this site knows of a ref for which another member works.
type delegation struct {
	revision   uint64
	member     string    // delivers
	progressAt time.Time // when it last made progress
	progress   string    // how far it was
	tookOver   bool      // this site has taken over
}

// DelegatesTo reports whether this site leaves a revision to another member.
// It calls progress to learn how far that member is, at most once in takeOverAfter. If that has not changed,
// this site takes over, until there is another revision or another member that delivers.
func (t *Table) DelegatesTo(ref catalog.Ref, revision uint64, member string, progress func() string) bool {
	state := delegation{revision: revision, member: member, progressAt: time.Now()}
	if last := t.get(ref).delegation; last != nil && last.revision == revision && last.member == member {
		state = *last
	}
	if !state.tookOver && time.Since(state.progressAt) >= takeOverAfter {
		current := progress()
		state.tookOver = current == "" || current == state.progress
		state.progress = current
		state.progressAt = time.Now()
	}
	t.edit(ref, func(e *entry) { e.delegation = &state })
	return !state.tookOver
}
