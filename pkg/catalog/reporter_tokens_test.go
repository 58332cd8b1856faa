package catalog

import (
	"bytes"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestReporterTokens: the tokens are checked and bounded. A snapshot has them, and a saved catalog does not.
func TestReporterTokens(t *testing.T) {
	m, level := New(), uint32(feature.Clusters-1)
	require := func(want error, name string, key []byte, remove bool) {
		t.Helper()
		set := &catalogv1.SetReporterToken{Token: &catalogv1.ReporterToken{Name: name, Key: key, AgentSeed: sum(1)}, Delete: remove}
		change := &catalogv1.Change{Kind: &catalogv1.Change_SetReporterToken{SetReporterToken: set}}
		if err := m.Apply(&catalogv1.Command{Level: level, Changes: []*catalogv1.Change{change}})[0].Err; !errors.Is(err, want) {
			t.Fatalf("%v: %v, want %v", set, err, want)
		}
	}
	require(ErrUnknown, "shop", sum(0), false)
	level = feature.Clusters
	require(ErrInvalid, "a shop", sum(0), false)
	require(ErrInvalid, "shop", []byte{1}, false)
	for key := range byte(maxReporterTokens) {
		require(nil, "shop", sum(key), false)
	}
	require(ErrUnchanged, "shop", sum(0), false)
	require(ErrInvalid, "shop", sum(255), false)
	require(nil, "", sum(0), true)
	require(ErrUnchanged, "", sum(0), true)

	var stream bytes.Buffer
	snap := m.Snapshot()
	if _, err := snap.WriteTo(&stream); err != nil {
		t.Fatal(err)
	}
	restored, err := Restore(&stream)
	if err != nil {
		t.Fatal(err)
	}
	if got := restored.Snapshot().ReporterTokens(); len(got) != maxReporterTokens-1 || !proto.Equal(got[0], snap.ReporterTokens()[0]) {
		t.Errorf("the snapshot has %v", got)
	}
	if got := snap.Portable().ReporterTokens(); len(got) > 0 {
		t.Errorf("a saved catalog has %d tokens", len(got))
	}
}
