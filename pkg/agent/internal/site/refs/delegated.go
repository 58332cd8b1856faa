package refs

import (
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Several members of a group may have registries that use the same storage (see package sharing). For each
// ref, only one of these members delivers. The others watch its progress, and take over if it stalls.

// takeOverAfter is how long the delivering member may make no progress before this site takes over.
const takeOverAfter = 20 * time.Second

// delegation is the state of a ref that another member delivers to the shared storage.
type delegation struct {
	// revision is the revision of the record to deliver.
	revision uint64
	// member is the name of the site that delivers it.
	member string
	// progressAt is when the delegation began, or when progress was last read.
	progressAt time.Time
	// progress is the member's progress at that time.
	progress string
	// tookOver means that this site delivers the revision itself.
	tookOver bool
}

// DelegatesTo reports whether this site leaves the delivery of a revision to another member.
//
// It calls progress at most once in takeOverAfter. That function returns a text that changes whenever the
// member makes progress, and "" if the member has failed or can't be reached. If the text is empty or
// unchanged, this site takes over. DelegatesTo then returns false until the revision or the member changes.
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
