package catalog_test

import (
	"bytes"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func TestEpisodes(t *testing.T) {
	m := catalog.New()
	note := func(level uint32, n *catalogv1.NoteEpisodes) error {
		change := &catalogv1.Change{Kind: &catalogv1.Change_NoteEpisodes{NoteEpisodes: n}}
		return m.Apply(&catalogv1.Command{Level: level, Changes: []*catalogv1.Change{change}})[0].Err
	}
	two := &catalogv1.NoteEpisodes{Episodes: []*catalogv1.Episode{{Number: 1}, {Number: 2}}}
	if note(catalog.EpisodeLevel-1, two) == nil || note(catalog.EpisodeLevel, two) != nil {
		t.Fatal("episodes must be accepted from their feature level on")
	}
	before := m.Snapshot()
	next := &catalogv1.NoteEpisodes{Episodes: []*catalogv1.Episode{{Number: 2, Count: 5}}, Drop: []uint64{1}}
	if err := note(catalog.EpisodeLevel, next); err != nil {
		t.Fatal(err)
	}
	var file bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&file); err != nil {
		t.Fatal(err)
	}
	restored, err := catalog.Restore(&file)
	if err != nil {
		t.Fatal(err)
	}
	if got := restored.Snapshot().Episodes(); len(got) != 1 || got[0].GetCount() != 5 {
		t.Errorf("the restored machine has %v", got)
	}
	if len(before.Episodes()) != 2 || len(before.Portable().Episodes()) != 0 {
		t.Error("a snapshot must not change, and a saved catalog must stay readable for older versions")
	}
}
