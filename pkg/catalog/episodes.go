package catalog

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/sorted"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// EpisodeLevel is the feature level from which a group stores the history of its problems. The machine only stores the
// episodes. The leader decides what they are and which ones go, so those rules can change without a new level.
const EpisodeLevel = 9

func newEpisodes() sorted.Set[*catalogv1.Episode] {
	return sorted.New(func(a, b *catalogv1.Episode) bool { return a.Number < b.Number })
}

// Episodes returns the history of problems, ordered by number.
func (s *Snapshot) Episodes() []*catalogv1.Episode { return s.episodes.Items() }

func (m *Machine) noteEpisodes(n *catalogv1.NoteEpisodes) *Refusal {
	if m.level < EpisodeLevel {
		return refuse(ErrInvalid, "episodes need feature level %d", EpisodeLevel)
	}
	for _, e := range n.GetEpisodes() {
		m.episodes.Set(proto.CloneOf(e))
	}
	for _, number := range n.GetDrop() {
		m.episodes.Delete(&catalogv1.Episode{Number: number})
	}
	return nil
}
