package health

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// ledgerSite is a catalog, and a ledger that was told the refs in pending.
type ledgerSite struct {
	*Ledger
	catalog *catalog.Machine
	head    uint64
	pending map[catalog.Ref]*treev1.PendingRef
}

func nthRef(i int) catalog.Ref {
	return catalog.Ref{Repository: fmt.Sprint("app", i/100), Tag: fmt.Sprint(i)}
}

// newLedgerSite returns a site at which all of n refs are waiting.
func newLedgerSite(n int) *ledgerSite {
	s := &ledgerSite{Ledger: NewLedger("hq"), catalog: catalog.New(), pending: map[catalog.Ref]*treev1.PendingRef{}}
	s.apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}})
	for i := range n {
		s.push(nthRef(i))
		s.set(nthRef(i), "waiting")
	}
	return s
}

func (s *ledgerSite) apply(c *catalogv1.Change) {
	cmd := &catalogv1.Command{Actor: "test", Time: timestamppb.Now(), Changes: []*catalogv1.Change{c}}
	if err := s.catalog.Apply(cmd)[0].Err; err != nil {
		panic(err)
	}
}

func (s *ledgerSite) push(ref catalog.Ref) {
	s.head++
	held, _ := s.catalog.Snapshot().Get(ref)
	s.apply(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision: s.head, Expect: held.GetRevision(), Repository: ref.Repository, Tag: ref.Tag,
		Target: &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json",
			Digest: fmt.Sprintf("sha256:%064x", s.head), Size: 1}}}})
}

// set gives a ref a state; "" is synced.
func (s *ledgerSite) set(ref catalog.Ref, state string) {
	var p *treev1.PendingRef
	if rec, _ := s.catalog.Snapshot().Get(ref); state != "" {
		p = &treev1.PendingRef{Repository: ref.Repository, Tag: ref.Tag, Revision: rec.GetRevision(), State: state}
	}
	s.pending[ref] = p
	s.Update(s.catalog.Snapshot(), map[catalog.Ref]*treev1.PendingRef{ref: p}, func(_, _ *treev1.PendingRef) {})
}

// After any changes of refs and records, a ledger reports the same as a new one. Its list has no gap that it does not
// declare.
func TestLedger(t *testing.T) {
	const n = 3000
	s, random := newLedgerSite(n), rand.New(rand.NewPCG(1, 2))
	report := func(l *Ledger) (*treev1.SiteHealth, map[string]*treev1.PendingRef) {
		h := &treev1.SiteHealth{}
		entries := l.listRefs(h, nil)
		maps.Copy(entries, l.makeIndex(h, nil))
		return h, entries
	}
	for round := range 8 {
		for range 300 * round {
			if random.IntN(4) == 0 {
				s.push(nthRef(random.IntN(n)))
			}
			s.set(nthRef(random.IntN(n)), strings.Split(",waiting,failed,held,accepted", ",")[random.IntN(5)])
		}
		fresh := NewLedger("hq")
		fresh.Update(s.catalog.Snapshot(), s.pending, func(_, _ *treev1.PendingRef) {})
		h, got := report(s.Ledger)
		wantHealth, want := report(fresh)
		if !proto.Equal(h, wantHealth) || !maps.EqualFunc(got, want, func(x, y *treev1.PendingRef) bool { return proto.Equal(x, y) }) {
			t.Fatalf("round %d: %v with %d entries, want %v with %d", round, h, len(got), wantHealth, len(want))
		}
		for ref, p := range s.pending {
			declared := p.GetRevision() < h.UnlistedBelow
			if isOpen(p.GetState()) {
				declared = h.PendingFrom > 0 && p.GetRevision() >= h.PendingFrom
			}
			if p != nil && got[ref.String()] == nil && !declared {
				t.Fatalf("round %d: %v is missing in %v", round, p, h)
			}
		}
	}
}

// BenchmarkReport makes a report after one of many pending refs has changed.
func BenchmarkReport(b *testing.B) {
	for _, n := range []int{20_000, 200_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			s, table := newLedgerSite(n), NewFixture("hq", "hq-a", "hq-a")
			table.t.ReportLedger(table.s, &treev1.SiteHealth{}, s.Ledger)
			for i := 0; b.Loop(); i++ {
				s.set(nthRef(i%n), "failed")
				table.t.ReportLedger(table.s, &treev1.SiteHealth{}, s.Ledger)
			}
		})
	}
}

// A backlog is reported five times a second, so a ref that has not changed must cost no copy.
func TestLedger_ReusesEntries(t *testing.T) {
	l, snap := NewLedger("hq/gd"), catalog.New().Snapshot()
	set := func(tag, reason string) {
		p := &treev1.PendingRef{Repository: "app", Tag: tag, Revision: 1, State: "waiting", Reason: reason}
		l.replace(l.find(catalog.Ref{Repository: "app", Tag: tag}), p, snap)
	}
	set("1", "first")
	set("2", "first")
	before := l.listRefs(&treev1.SiteHealth{}, nil)
	set("2", "second")
	after := l.listRefs(&treev1.SiteHealth{}, nil)
	if after["app:1"] == nil || after["app:1"] != before["app:1"] {
		t.Error("an unchanged ref was copied again")
	}
	if after["app:2"].GetReason() != "second" || len(l.lastListed) != 2 {
		t.Errorf("the changed ref is %v, and %d entries are kept", after["app:2"], len(l.lastListed))
	}
}
