package catalog

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestApply_Level applies a command of the newest level, and refuses one of an unsupported level.
func TestApply_Level(t *testing.T) {
	found := func(level uint32) *catalogv1.Command {
		return &catalogv1.Command{Level: level, Changes: []*catalogv1.Change{
			{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}}}}
	}
	m := New()
	if err := m.Apply(found(FeatureLevel + 1))[0].Err; !errors.Is(err, ErrUnknown) {
		t.Errorf("a newer level: %v, want ErrUnknown", err)
	}
	if m.isHeadquarters {
		t.Error("a command of a newer level was applied")
	}
	if err := m.Apply(found(FeatureLevel))[0].Err; err != nil || !m.isHeadquarters {
		t.Errorf("the newest level: %v", err)
	}
	if m.level != 0 {
		t.Errorf("level %d is left after Apply", m.level)
	}
	for level, want := range map[uint32]error{0: nil, FeatureLevel: nil, FeatureLevel + 1: ErrUnknown} {
		data, err := proto.Marshal(found(level))
		if err != nil {
			t.Fatal(err)
		}
		cmd, err := DecodeCommand(data)
		if !errors.Is(err, want) || err == nil && cmd.GetLevel() != level {
			t.Errorf("decoding level %d: %v, %v; want %v", level, cmd, err, want)
		}
	}
}

// TestSetLevel_NeverFalls raises the group's level. Snapshots keep it, and older versions refuse them.
func TestSetLevel_NeverFalls(t *testing.T) {
	set := func(level uint32) *catalogv1.Command {
		return &catalogv1.Command{Changes: []*catalogv1.Change{
			{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: level}}}}}
	}
	m := New()
	if err := m.Apply(set(FeatureLevel + 1))[0].Err; !errors.Is(err, ErrUnknown) || m.Snapshot().Level() != 0 {
		t.Errorf("a newer level: %v, want ErrUnknown; the group is at %d", err, m.Snapshot().Level())
	}
	for _, level := range []uint32{FeatureLevel, 0} {
		if err := m.Apply(set(level))[0].Err; err != nil || m.Snapshot().Level() != FeatureLevel {
			t.Errorf("after setting %d: level %d, %v", level, m.Snapshot().Level(), err)
		}
	}
	for _, test := range []struct {
		name          string
		snap          *Snapshot
		format, level uint32
	}{
		{"never raised", New().Snapshot(), 1, 0},
		{"raised", m.Snapshot(), 2, FeatureLevel},
		{"saved", m.Snapshot().Portable(), 1, 0},
	} {
		var b bytes.Buffer
		if _, err := test.snap.WriteTo(&b); err != nil {
			t.Fatal(err)
		}
		item, err := (&itemReader{reader: bufio.NewReader(bytes.NewReader(b.Bytes())), sum: sha256.New()}).next()
		if err != nil || item.GetHeader().GetFormat() != test.format {
			t.Errorf("%s: format %d, %v; want %d", test.name, item.GetHeader().GetFormat(), err, test.format)
		}
		if back, err := Restore(&b); err != nil || back.Snapshot().Level() != test.level {
			t.Errorf("%s: restoring: %v", test.name, err)
		}
	}
}

// TestRestore_Newer distinguishes a snapshot of a newer version from a damaged one.
func TestRestore_Newer(t *testing.T) {
	for _, h := range []*catalogv1.SnapshotHeader{
		{Format: 2, Level: FeatureLevel + 1},
		{Format: 3},
	} {
		h.Position = &catalogv1.Position{}
		var b bytes.Buffer
		w := &itemWriter{writer: bufio.NewWriter(&b), sum: sha256.New()}
		w.put(&catalogv1.SnapshotItem{Kind: &catalogv1.SnapshotItem_Header{Header: h}})
		if err := w.writer.Flush(); err != nil {
			t.Fatal(err)
		}
		if _, err := Restore(&b); !errors.Is(err, ErrNewer) || !errors.Is(err, ErrCorrupt) {
			t.Errorf("format %d, level %d: %v, want ErrNewer", h.Format, h.Level, err)
		}
	}
}
