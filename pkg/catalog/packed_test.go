package catalog

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func FuzzShorten(f *testing.F) {
	for _, s := range []string{"", "\xff\xff\x08", "sha256:" + strings.Repeat("a", 63), strings.Repeat("0f", 600) + "application/vnd"} {
		f.Add([]byte(s + strings.Join(commonWords[:], s)))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		if out := unshorten(nil, string(shorten(nil, in))); !bytes.Equal(in, out) {
			t.Errorf("%q came back as %q", in, out)
		}
	})
}

// usual returns a record as a push leaves it.
func usual(i int) *catalogv1.Record {
	sum := sha256.Sum256(fmt.Append(nil, i))
	at := func() *timestamppb.Timestamp { return timestamppb.New(time.Unix(1.8e9+int64(i), 123456789)) }
	return &catalogv1.Record{
		Repository: fmt.Sprint("team/service-", i/100), Tag: fmt.Sprintf("1.%d.0", i), Revision: uint64(i + 1), Sum: sum[:],
		Target:      &catalogv1.Descriptor{MediaType: commonWords[2], Digest: fmt.Sprintf("sha256:%x", sum), Size: 1000},
		PublishedAt: at(), PushedAt: at(), PublishedBy: "webhook", Origin: "hq-a", Lifecycle: &catalogv1.Lifecycle{OrderedAt: at()},
	}
}

// A delivery reads the record for each referrer, so the cost of a read must not grow with their number.
func TestRecordSet_ManyReferrers(t *testing.T) {
	s, rec := state{records: newRecordSet()}, usual(0)
	for i := range MaxReferrers {
		rec.Referrers = append(rec.Referrers, usual(i+1).Target)
	}
	s.records.put(rec)
	var got *catalogv1.Record
	if n := testing.AllocsPerRun(10, func() { got, _ = s.get(RefOf(rec)) }); n > 10 {
		t.Errorf("a read takes %v allocations", n)
	}
	if !proto.Equal(got, rec) {
		t.Error("the record has changed")
	}
	if s.records.put(usual(0)); s.records.whole.Len() > 0 {
		t.Error("the replaced record stays in memory")
	}
}

// TestRecordSet compares the set and its indexes with a map, also in a copy that later changes must not reach.
func TestRecordSet(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		set, model := newRecordSet(), map[Ref]*catalogv1.Record{}
		before, modelBefore := set.copy(), maps.Clone(model)
		for i := range rapid.IntRange(0, 40).Draw(t, "steps") {
			rec := usual(i)
			rec.Repository = rapid.SampledFrom([]string{"a", "a-b", "a/b"}).Draw(t, "repository")
			rec.Tag = rapid.SampledFrom([]string{"1", "2"}).Draw(t, "tag")
			switch rapid.IntRange(0, 7).Draw(t, "kind") {
			case 0:
				set.drop(RefOf(rec))
				delete(model, RefOf(rec))
				continue
			case 1:
				rec.Deleted = true
			case 2:
				rec.Releases = []*catalogv1.Release{{Groups: []string{"hq"}}}
			case 3:
				rec.Releases = []*catalogv1.Release{{Rollout: "r"}, {Rollout: "s"}}
			case 4:
				rec.Signature = &catalogv1.Signature{Value: []byte{escape, 0, escape}}
				rec.ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 1}) // a field of a later version
			case 5:
				rec.PublishedBy = "\xff" // can't be encoded
			case 6:
				before, modelBefore = set.copy(), maps.Clone(model)
			}
			set.put(rec)
			model[RefOf(rec)] = rec
		}
		checkRecordSet(t, set, model)
		checkRecordSet(t, before, modelBefore)
	})
}

func checkRecordSet(t *rapid.T, set recordSet, model map[Ref]*catalogv1.Record) {
	type list = []*catalogv1.Record
	same := func(what string, got, all list, in func(*catalogv1.Record) bool) {
		want := slices.DeleteFunc(slices.Clone(all), func(rec *catalogv1.Record) bool { return !in(rec) })
		if !slices.EqualFunc(got, want, func(a, b *catalogv1.Record) bool { return proto.Equal(a, b) }) {
			t.Fatalf("%s: got %v, want %v", what, got, want)
		}
	}
	s := &Snapshot{state: state{records: set}}
	byRef := slices.SortedFunc(maps.Values(model), func(a, b *catalogv1.Record) int { return RefOf(a).Compare(RefOf(b)) })
	byRevision := slices.SortedFunc(maps.Values(model), func(a, b *catalogv1.Record) int { return int(a.Revision) - int(b.Revision) })
	same("Records", slices.Collect(s.Records()), byRef, func(*catalogv1.Record) bool { return true })
	same("Repository", slices.Collect(s.Repository("a")), byRef, func(r *catalogv1.Record) bool { return r.Repository == "a" })
	same("InRollout", slices.Collect(s.InRollout("s")), byRef, func(r *catalogv1.Record) bool { return len(r.Releases) == 2 })
	for _, rec := range byRef {
		digest := rec.Target.Digest
		same("Mentioning", slices.Collect(s.Mentioning(digest)), byRef, func(r *catalogv1.Record) bool {
			return r.Target.Digest == digest || pack(r).has(flagWhole)
		})
	}
	same("Since", slices.Collect(s.Since(9)), byRevision, func(r *catalogv1.Record) bool { return r.Revision > 9 })
	same("Marked", slices.Collect(s.Marked()), byRevision, func(r *catalogv1.Record) bool { return r.Deleted || r.Releases != nil })
	if want := len(slices.DeleteFunc(byRef, Tombstone)); s.Live() != want {
		t.Fatalf("%d live records, want %d", s.Live(), want)
	}
}

// BenchmarkRecordMemory reports the heap for each record, at headquarters and with the signatures that other groups
// store. The time is that of reading all records.
func BenchmarkRecordMemory(b *testing.B) {
	random := sha256.Sum256(nil)
	signed := &catalogv1.Signature{KeyId: strings.Repeat("a", 16), Epoch: strings.Repeat("b", 32),
		Value: bytes.Repeat(random[:], 2), Lifecycle: bytes.Repeat(random[:], 2)}
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	for _, n := range []int{100_000, 1_000_000} {
		for _, sig := range []*catalogv1.Signature{nil, signed} {
			b.Run(fmt.Sprintf("%d/signed=%t", n, sig != nil), func(b *testing.B) {
				before, m := heap(), New()
				for i := range n {
					m.put(WithSignature(usual(i), sig))
				}
				used := heap() - before
				for b.Loop() {
					for range m.Snapshot().Records() {
					}
				}
				b.ReportMetric(used/float64(n), "B/record")
			})
		}
	}
}

// BenchmarkMentioning searches for a digest in all records.
func BenchmarkMentioning(b *testing.B) {
	for _, n := range []int{100_000, 1_000_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			m := New()
			for i := range n {
				m.put(usual(i))
			}
			for b.Loop() {
				if found := slices.Collect(m.Snapshot().Mentioning(usual(7).Target.Digest)); len(found) != 1 {
					b.Fatalf("found %d", len(found))
				}
			}
		})
	}
}
