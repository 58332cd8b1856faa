package catalog

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// An episode is an entry in the history of a group's problems. The machine only stores the episodes. The
// leader decides what they contain and which ones are removed, so those rules can change without a new feature
// level.

func newEpisodes() sorted.Set[*catalogv1.Episode] {
	return sorted.New(func(a, b *catalogv1.Episode) bool { return a.Number < b.Number })
}

// Episodes returns the history of problems, ordered by number.
func (s *Snapshot) Episodes() []*catalogv1.Episode { return s.episodes.Items() }

// noteEpisodes adds or replaces the episodes in n, and then removes the episodes whose numbers are in n.Drop.
func (m *Machine) noteEpisodes(n *catalogv1.NoteEpisodes) *Refusal {
	if m.level < feature.Episodes {
		return refuse(ErrInvalid, "episodes need feature level %d", feature.Episodes)
	}

	for _, e := range n.GetEpisodes() {
		m.episodes.Set(proto.CloneOf(e))
	}
	for _, number := range n.GetDrop() {
		m.episodes.Delete(&catalogv1.Episode{Number: number})
	}
	return nil
}
