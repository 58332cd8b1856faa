package refs

import (
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// Several members of a group may have registries over the same storage (package sharing). For each ref one of
// them delivers, and the others stand by.

// takeOverAfter is how long the others wait while the member that delivers a ref makes no progress.
const takeOverAfter = 20 * time.Second

// delegated is what this site knows of a ref for which another member works.
type delegated struct {
	revision uint64
	who      string    // delivers
	movedAt  time.Time // when it last made progress
	progress string    // how far it was
	took     bool      // this site has taken over
}

// LeavesTo reports whether this site leaves a revision to another member.
// It calls progress to learn how far that member is, at most once in takeOverAfter. If that has not changed,
// this site takes over, until there is another revision or another member that delivers.
func (t *Table) LeavesTo(ref catalog.Ref, revision uint64, who string, progress func() string) bool {
	s := delegated{revision: revision, who: who, movedAt: time.Now()}
	if last := t.get(ref).delegated; last != nil && last.revision == revision && last.who == who {
		s = *last
	}
	if !s.took && time.Since(s.movedAt) >= takeOverAfter {
		now := progress()
		s.took = now == "" || now == s.progress
		s.progress = now
		s.movedAt = time.Now()
	}
	t.edit(ref, func(e *entry) { e.delegated = &s })
	return !s.took
}
