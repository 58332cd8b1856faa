package catalog_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func snapshotBytes(t interface{ Fatal(...any) }, s *catalog.Snapshot) []byte {
	var buf bytes.Buffer
	if _, err := s.WriteTo(&buf); err != nil {
		t.Fatal(err)
	}
	return buf.Bytes()
}

func describe(results []catalog.Result) string {
	var b strings.Builder
	for _, r := range results {
		rec, _ := proto.MarshalOptions{Deterministic: true}.Marshal(r.Record)
		fmt.Fprintf(&b, "%d %v %v %x\n", r.Revision, r.Err, r.Refs, rec)
	}
	return b.String()
}

// TestReplicas_EqualAfterRestart: replicas that apply the same log are equal byte for byte, whether or
// not they were restored from snapshots, and old snapshots never change.
func TestReplicas_EqualAfterRestart(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		replicas := []*catalog.Machine{catalog.New(), catalog.New(), catalog.New()}
		type kept struct {
			snap *catalog.Snapshot
			want []byte
		}
		var old []kept
		for range rapid.IntRange(1, 40).Draw(t, "commands") {
			cmd := drawCommand(t, replicas[0].Snapshot())
			before := proto.CloneOf(cmd)
			want := describe(replicas[0].Apply(cmd))
			if !proto.Equal(before, cmd) {
				t.Fatal("Apply changed the command")
			}
			for i, r := range replicas[1:] {
				if got := describe(r.Apply(proto.CloneOf(cmd))); got != want {
					t.Fatalf("replica %d: results differ:\n%s", i+1, cmp.Diff(want, got))
				}
			}
			// If the caller modifies a command afterwards, the state does not change.
			for _, c := range cmd.Changes {
				if p := c.GetPublish(); p != nil {
					p.Target.Digest = "changed"
				}
				for _, it := range c.GetStartRollout().GetRollout().GetItems() {
					it.Target.Digest = "changed"
				}
				for _, w := range c.GetStartRollout().GetRollout().GetPlan().GetWaves() {
					w.Groups[0] = "changed"
				}
				for _, p := range c.GetSetPolicies().GetPolicies() {
					p.Repositories[0] = "changed"
				}
				for _, f := range append(c.GetSetFreezesAbove().GetFreezes(), c.GetSetFreeze().GetFreeze()) {
					if f != nil {
						f.Group = "changed"
					}
				}
				for _, rec := range append(c.GetImport().GetRecords(), c.GetRestoreCatalog().GetRecords()...) {
					rec.Target.Digest = "changed"
				}
				if k := c.GetNoteConflict().GetConflict(); k != nil {
					k.Target.Digest, k.WinnerPushedAt.Seconds, k.PushedBy = "changed", 99, "changed"
				}
			}
			data := snapshotBytes(t, replicas[0].Snapshot())
			old = append(old, kept{replicas[0].Snapshot(), data})
			for i := range replicas {
				if got := snapshotBytes(t, replicas[i].Snapshot()); !bytes.Equal(got, data) {
					t.Fatalf("replica %d: snapshots differ", i)
				}
				if i > 0 && rapid.IntRange(0, 4).Draw(t, "restart") == 0 {
					m, err := catalog.Restore(bytes.NewReader(data))
					if err != nil {
						t.Fatal(err)
					}
					replicas[i] = m
				}
			}
			checkInvariants(t, replicas[0].Snapshot())
		}
		for _, k := range old {
			if !bytes.Equal(snapshotBytes(t, k.snap), k.want) {
				t.Fatal("an old snapshot changed")
			}
		}
	})
}

// checkInvariants checks the invariants of every state, including that the indexes agree.
func checkInvariants(t *rapid.T, s *catalog.Snapshot) {
	checkInRollout(t, s)
	byRef := slices.Collect(s.Records())
	byRevision := slices.Collect(s.Since(0))
	if len(byRef) != s.Len() || len(byRevision) != s.Len() {
		t.Fatalf("%d records by ref, %d by revision, Len %d", len(byRef), len(byRevision), s.Len())
	}
	if !slices.IsSortedFunc(byRef, func(a, b *catalogv1.Record) int {
		return catalog.RefOf(a).Compare(catalog.RefOf(b))
	}) {
		t.Fatal("not sorted by ref")
	}
	live := 0
	for _, rec := range byRef {
		if !catalog.Tombstone(rec) {
			live++
		}
	}
	if live != s.Live() {
		t.Fatalf("%d live records, Live %d", live, s.Live())
	}
	for d := range s.AllDeletions() {
		if rec, ok := s.Get(catalog.Ref{Repository: d.Repository, Tag: d.Tag}); !s.Founded() || !ok ||
			catalog.Tombstone(rec) {
			t.Fatalf("a deletion of %s:%s is listed, which is not published", d.Repository, d.Tag)
		}
	}
	last := uint64(0)
	for _, rec := range byRevision {
		if rec.Revision < last || s.Founded() && rec.Revision == last {
			t.Fatalf("revision %d after %d", rec.Revision, last)
		}
		last = rec.Revision
		if got, ok := s.Get(catalog.RefOf(rec)); !ok || !proto.Equal(got, rec) {
			t.Fatalf("%s: Get and Since differ", catalog.RefOf(rec))
		}
		if slices.Contains(rec.History, rec.Target.Digest) || len(rec.History) > 10 {
			t.Fatalf("history %v of %s", rec.History, rec.Target.Digest)
		}
		if s.Founded() {
			if sum, ok := s.SumAt(rec.Revision); !ok || !bytes.Equal(sum, rec.Sum) {
				t.Fatalf("SumAt(%d) = %x, %v", rec.Revision, sum, ok)
			}
		}
	}
	if s.Founded() && last > s.Position().Revision {
		t.Fatalf("a record at %d, position %d", last, s.Position().Revision)
	}
}
