package catalog_test

import (
	"bytes"
	"fmt"
	"maps"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestFreezes_Memory: 300 freezes share one former record, which survives a snapshot and ends with the last of them.
func TestFreezes_Memory(t *testing.T) {
	m, now := catalog.New(), time.Unix(1e9, 0)
	apply := func(c *catalogv1.Change) {
		t.Helper()
		now = now.Add(time.Second)
		cmd := &catalogv1.Command{Level: catalog.FreezeMemoryLevel, Time: timestamppb.New(now), Changes: []*catalogv1.Change{c}}
		if err := m.Apply(cmd)[0].Err; err != nil {
			t.Fatal(err)
		}
	}
	ref := func(tag string) catalog.Ref { return catalog.Ref{Repository: "app/web", Tag: tag} }
	push := func(tag string, images ...string) {
		for _, image := range images {
			held, _ := m.Snapshot().Get(ref(tag))
			apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
				Repository: "app/web", Tag: tag, Revision: m.Snapshot().Position().GetRevision() + 1, Expect: held.GetRevision(),
				Target: &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json", Digest: digest(image), Size: 1}}}})
		}
	}
	note := func(n *catalogv1.NoteFreezes) {
		apply(&catalogv1.Change{Kind: &catalogv1.Change_NoteFreezes{NoteFreezes: n}})
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	for _, tag := range []string{"same", "moved", "missed"} {
		push(tag, "a")
	}
	var freezes []*catalogv1.Freeze
	for i := range 300 {
		freezes = append(freezes, &catalogv1.Freeze{Group: fmt.Sprint("hq/c", i), Revision: new(uint64(3)),
			Since: timestamppb.New(now), Until: timestamppb.New(now.Add(time.Hour))})
	}
	freezes[1].Revision = nil // of an older group
	push("missed", "b")
	note(&catalogv1.NoteFreezes{Below: freezes})
	push("moved", "b", "c")
	push("new", "a")
	push("new-and-moved", "a", "b", "c")

	var saved bytes.Buffer
	if _, err := m.Snapshot().WriteTo(&saved); err != nil {
		t.Fatal(err)
	}
	restored, err := catalog.Restore(&saved)
	if err != nil || !maps.Equal(restored.Snapshot().Checksums(), m.Snapshot().Checksums()) {
		t.Fatalf("the restored catalog differs: %v", err)
	}
	snap := restored.Snapshot()
	for tag, want := range map[string]string{"same": digest("a"), "moved": digest("a"), "missed": "", "new": "", "new-and-moved": ""} {
		rec, _ := snap.Get(ref(tag))
		for _, f := range freezes[:2] {
			if then, known := snap.AtFreeze(f, rec); catalog.TagDigest(then) != want || known == (tag == "missed") {
				t.Errorf("%s had %v under %s (known: %t), want %q", f.Group, then, tag, known, want)
			}
		}
	}
	if snap.FrozenTagFor(ref("moved"), "hq/c0", 0) == nil {
		t.Error("a new child gets no former record")
	}
	if snap.FrozenTagFor(ref("moved"), "hq/c0", 3) != nil || snap.FrozenTagFor(ref("moved"), "hq/other", 0) != nil {
		t.Error("a child gets a former record that it has, or does not need")
	}

	note(&catalogv1.NoteFreezes{Thawed: []string{"hq/c0"}})
	if n := len(m.Snapshot().FormerRecords(ref("moved"))); n != 1 {
		t.Errorf("there are %d former records, want 1", n)
	}
	now = now.Add(time.Hour)
	note(&catalogv1.NoteFreezes{})
	if m.Snapshot().HasFrozenTags() {
		t.Error("frozen tags outlast the freezes")
	}
}

// TestFreezes_AbandonedTakeover: a group that goes back to lower revisions does not compare them with its freeze's.
func TestFreezes_AbandonedTakeover(t *testing.T) {
	m, now := catalog.New(), time.Unix(1e9, 0)
	resync := func(epoch string, revision uint64) *catalogv1.Change {
		position := &catalogv1.Position{Epoch: epoch, Revision: revision, Sum: make([]byte, 16), Scope: "all"}
		return &catalogv1.Change{Kind: &catalogv1.Change_Import{Import: &catalogv1.Import{Resync: epoch, End: true, Position: position}}}
	}
	freeze := &catalogv1.Freeze{Group: "hq/gd", Reason: "test", Until: timestamppb.New(now.Add(time.Hour))}

	for _, change := range []*catalogv1.Change{
		resync("successor", 1<<32+105),
		{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: freeze}}},
		{Kind: &catalogv1.Change_AcceptEpoch{AcceptEpoch: &catalogv1.AcceptEpoch{Epoch: "former"}}},
		resync("former", 120),
	} {
		command := &catalogv1.Command{Level: feature.Latest, Time: timestamppb.New(now), Changes: []*catalogv1.Change{change}}
		if err := m.Apply(command)[0].Err; err != nil {
			t.Fatal(err)
		}
	}

	snap := m.Snapshot()
	pushed := &catalogv1.Record{Repository: "app/web", Tag: "new", Revision: 121, PublishedAt: timestamppb.New(now.Add(time.Minute))}
	if atFreeze, _ := snap.AtFreeze(snap.Freeze(), pushed); atFreeze != nil {
		t.Errorf("a push during the freeze counts as older than it: %v", snap.Freeze())
	}
}
