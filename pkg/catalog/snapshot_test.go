package catalog_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/testing/protocmp"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

func TestSnapshot_RoundTrip(t *testing.T) {
	want := promoting(t).Snapshot()
	data := snapshotBytes(t, want)
	m, err := catalog.Restore(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	got := m.Snapshot()
	if got.Founded() != want.Founded() || !got.Clock().Equal(want.Clock()) || got.Len() != want.Len() {
		t.Errorf("got %v %v %d, want %v %v %d", got.Founded(), got.Clock(), got.Len(), want.Founded(),
			want.Clock(), want.Len())
	}
	for what, pair := range map[string][2]any{
		"position": {want.Position(), got.Position()},
		"records":  {slices.Collect(want.Records()), slices.Collect(got.Records())},
		"members":  {want.Members(), got.Members()},
		"removed":  {want.Member("c"), got.Member("c")},
		"groups":   {slices.Collect(want.Groups()), slices.Collect(got.Groups())},
		"settings": {want.Settings(), got.Settings()},
		"rollouts": {want.Rollouts(), got.Rollouts()},
		"policies": {want.Policies(), got.Policies()},
		"freeze":   {want.Freeze(), got.Freeze()},
	} {
		if diff := cmp.Diff(pair[0], pair[1], protocmp.Transform()); diff != "" {
			t.Errorf("%s: -want +got:\n%s", what, diff)
		}
	}
	if g, ok := got.Group("hq/gd"); !ok || g.Sites[0].Site != "y" {
		t.Errorf("group: %v", g)
	}
	if _, ok := got.Group("hq/hn"); ok {
		t.Error("a group from nowhere")
	}
	var tags []string
	for rec := range got.Repository("app") {
		tags = append(tags, rec.Tag)
	}
	if diff := cmp.Diff([]string{"v1", "v2", "v3"}, tags); diff != "" {
		t.Error(diff)
	}
}

func TestRestore_CutOrAltered_Long(t *testing.T) {
	data := snapshotBytes(t, promoting(t).Snapshot())
	for n := range data {
		if testing.Short() && n%7 != 0 {
			continue
		}
		if _, err := catalog.Restore(bytes.NewReader(data[:n])); !errors.Is(err, catalog.ErrCorrupt) ||
			!errors.Is(err, io.ErrUnexpectedEOF) {
			t.Fatalf("cut at %d of %d: %v", n, len(data), err)
		}
		for _, mask := range []byte{1, 0x80, 0xff} {
			altered := bytes.Clone(data)
			altered[n] ^= mask
			if _, err := catalog.Restore(bytes.NewReader(altered)); !errors.Is(err, catalog.ErrCorrupt) {
				t.Fatalf("altered at %d of %d: %v", n, len(data), err)
			}
		}
	}
	if _, err := catalog.Restore(
		bytes.NewReader(append(bytes.Clone(data), 0))); !errors.Is(err, catalog.ErrCorrupt) {
		t.Errorf("more after the end: %v", err)
	}
	huge := protowire.AppendVarint(nil, catalog.MaxItem+1)
	if _, err := catalog.Restore(bytes.NewReader(huge)); !errors.Is(err, catalog.ErrCorrupt) {
		t.Errorf("a huge item: %v", err)
	}
	if _, err := catalog.Restore(&failing{data: data[:20]}); !errors.Is(err, errDisk) ||
		errors.Is(err, catalog.ErrCorrupt) {
		t.Errorf("a failing disk is not a corrupt snapshot: %v", err)
	}
	if _, err := populated(t).Snapshot().WriteTo(&failing{}); !errors.Is(err, errDisk) {
		t.Errorf("WriteTo: %v", err)
	}
}

var errDisk = errors.New("disk on fire")

type failing struct{ data []byte }

func (f *failing) Read(p []byte) (int, error) {
	if len(f.data) == 0 {
		return 0, errDisk
	}
	n := copy(p, f.data)
	f.data = f.data[n:]
	return n, nil
}

func (f *failing) Write([]byte) (int, error) { return 0, errDisk }

func FuzzRestore(f *testing.F) {
	f.Add(snapshotBytes(f, populated(f).Snapshot()))
	f.Add(snapshotBytes(f, promoting(f).Snapshot()))
	f.Add(snapshotBytes(f, catalog.New().Snapshot()))
	var buf bytes.Buffer
	if _, err := protodelim.MarshalTo(&buf, &catalogv1.SnapshotItem{
		Kind: &catalogv1.SnapshotItem_Trailer{Trailer: &catalogv1.SnapshotTrailer{}}}); err != nil {
		f.Fatal(err)
	}
	f.Add(buf.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		m, err := catalog.Restore(bytes.NewReader(data))
		if err != nil {
			return
		}
		m.Apply(foundCommand())
		if _, err := catalog.Restore(bytes.NewReader(snapshotBytes(t, m.Snapshot()))); err != nil {
			t.Fatal(err)
		}
	})
}

func large(b *testing.B, n int) *catalog.Machine {
	m := catalog.New()
	m.Apply(foundCommand())
	cmd := &catalogv1.Command{}
	for i := range n {
		cmd.Changes = append(cmd.Changes, &catalogv1.Change{
			Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
				Revision: uint64(i + 1), Repository: fmt.Sprintf("team%d/app%d", i%10, i%1000),
				Tag: fmt.Sprintf("v%d", i), Target: descriptor("x"),
			}}})
	}
	m.Apply(cmd)
	if m.Snapshot().Len() != n {
		b.Fatal("not all were published")
	}
	return m
}

func BenchmarkSnapshot100k(b *testing.B) {
	m := large(b, 100_000)
	s := m.Snapshot()
	ref := catalog.Ref{Repository: "team7/app777", Tag: "v50777"}
	b.Run("Get", func(b *testing.B) {
		for b.Loop() {
			if _, ok := s.Get(ref); !ok {
				b.Fatal("not found")
			}
		}
	})
	b.Run("Since", func(b *testing.B) {
		for b.Loop() {
			for range s.Since(99_990) {
			}
		}
	})
	b.Run("ViewSinceAll", func(b *testing.B) {
		for b.Loop() {
			for range s.View(scopeOf("team1/**", "team2/**")).Since(0) {
			}
		}
	})
	b.Run("Digest", func(b *testing.B) {
		for b.Loop() {
			s.View(scopeOf("**")).Digest()
		}
	})
	b.Run("WriteTo", func(b *testing.B) {
		for b.Loop() {
			_, _ = s.WriteTo(io.Discard)
		}
	})
	rev := s.Position().Revision
	b.Run("PublishAndSnapshot", func(b *testing.B) {
		for b.Loop() {
			rev++
			m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{
				{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
					Revision: rev, Repository: "bench", Tag: fmt.Sprint("v", rev), Target: descriptor("x"),
				}}}}})
			m.Snapshot()
		}
	})
}
