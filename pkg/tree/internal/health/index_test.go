package health_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// backlog is a city with many pending refs, which reports to headquarters through its province.
type backlog struct {
	*chain
	records health.Records
	pending map[string]*treev1.PendingRef
}

func newBacklog(t *testing.T) *backlog {
	b := &backlog{newChain(t, 0), health.Records{}, map[string]*treev1.PendingRef{}}
	b.city.Records, b.province.Records, b.hq.Records = b.records, b.records, b.records
	b.city.SetItems(500)
	b.province.SetItems(300)
	return b
}

// publish gives a tag a new record, which is pending in a state; empty: it is delivered.
func (b *backlog) publish(tag int, state string) catalog.Ref {
	b.head++
	ref := catalog.Ref{Repository: "team/app", Tag: fmt.Sprint("v", tag)}
	b.records[ref] = &catalogv1.Record{Repository: ref.Repository, Tag: ref.Tag, Revision: b.head,
		Target: &catalogv1.Descriptor{Digest: "sha256:wanted"}}
	b.set(ref, state)
	return ref
}

func (b *backlog) set(ref catalog.Ref, state string) {
	if delete(b.pending, ref.String()); state != "" {
		text := strings.Repeat("x", 150)
		b.pending[ref.String()] = &treev1.PendingRef{Revision: b.records[ref].GetRevision(), State: state,
			Reason: text, Trouble: &treev1.Trouble{Cause: "drift", Summary: text, Mend: text}}
	}
}

func (b *backlog) report() {
	b.city.Report(&treev1.SiteHealth{Site: "sz-a", Group: "hq/gd/sz", State: "syncing", Revision: b.head}, b.pending)
}

// send reports to headquarters, and returns the bytes that left the city.
func (b *backlog) send() (size int) {
	b.report()
	for more := true; more; {
		var u *treev1.HealthUpdate
		if u, more = b.city.Diff(); u != nil {
			size += proto.Size(u)
			if _, err := b.provinceIn.Merge(proto.CloneOf(u)); err != nil {
				b.t.Fatal(err)
			}
		}
	}
	forward(b.t, b.province, b.hqIn)
	return size
}

// checkExact fails unless the province and headquarters know the state of every ref.
func (b *backlog) checkExact() {
	b.t.Helper()
	refs := slices.Collect(maps.Keys(b.records))
	for _, table := range []*health.Fixture{b.province, b.hq} {
		v := table.View(refs...)
		h := siteOf(v, "sz-a")
		if h.GetPendingFrom() != 0 || h.GetUnlistedBelow() != 0 || h.GetPendingTotal() != uint64(len(b.pending)) {
			b.t.Fatalf("%d refs are pending, and the site says: %v", len(b.pending), h)
		}
		for _, ref := range refs {
			if got, want := v.Pending("sz-a", ref).GetState(), b.pending[ref.String()].GetState(); got != want {
				b.t.Fatalf("%s is %q, and is reported as %q", ref, want, got)
			}
		}
	}
}

var allStates = []string{"", "waiting", "drifted", "failed", "held", "accepted", "unpublished"}

// TestIndex_EveryRefIsKnown: each tier knows the state of each of thousands of refs, old or new, also if a group
// in between withholds the list.
func TestIndex_EveryRefIsKnown(t *testing.T) {
	for _, withholds := range []bool{false, true} {
		b, rng := newBacklog(t), rand.New(rand.NewPCG(1, 1))
		if withholds {
			b.province.SetBudget(120, 90)
		}
		for range 3 {
			for range 5000 {
				b.publish(rng.IntN(9000), allStates[rng.IntN(len(allStates))])
			}
			b.send()
			b.checkExact()
		}
		if all, some := b.hq.Indexed("sz-a", 1e6), b.hq.Indexed("sz-a", 7); len(all) != len(b.pending) || len(some) != 7 {
			t.Errorf("the index has %d of %d refs, and %d with a limit of 7", len(all), len(b.pending), len(some))
		}
		clear(b.pending)
		b.send()
		b.checkExact()
		if n := b.hqIn.Stored(); n != 0 {
			t.Errorf("%d entries are left", n)
		}
	}
}

// TestIndex_NeverDeceives: while parts of reports are on their way, a ref that was never delivered is pending or
// not known.
func TestIndex_NeverDeceives(t *testing.T) {
	b, rng := newBacklog(t), rand.New(rand.NewPCG(2, 1))
	b.city.SetItems(40)
	b.province.SetItems(30)
	var refs []catalog.Ref
	for step := range 600 {
		switch {
		case step%40 == 0: // newer refs take the places of older ones in the list
			for range 150 {
				refs = append(refs, b.publish(len(refs), "held"))
				b.set(refs[rng.IntN(len(refs))], allStates[1+rng.IntN(5)])
			}
			b.report()
		case rng.IntN(2) == 0:
			b.pass(b.city, b.provinceIn)
		default:
			b.pass(b.province, b.hqIn)
		}
		v := b.hq.View(refs...)
		h := siteOf(v, "sz-a")
		for _, ref := range refs {
			revision := b.records[ref].GetRevision()
			known := revision <= h.GetRevision() && (h.GetPendingFrom() == 0 || revision < h.GetPendingFrom())
			if known && v.Pending("sz-a", ref) == nil {
				t.Fatalf("step %d: %s counts as delivered: %v", step, ref, h)
			}
		}
	}
	b.send()
	b.checkExact()
}

// TestIndex_IsSmall: the report on 20,000 scattered refs crosses a link of 64 kbit/s in half a minute, and a
// change in a quarter of a second.
func TestIndex_IsSmall(t *testing.T) {
	const perSecond = 8000
	b := newBacklog(t)
	for i := range 40_000 {
		b.publish(i, []string{"drifted", ""}[i%2])
	}
	if size := b.send(); size > 30*perSecond {
		t.Errorf("the report has %d bytes", size)
	}
	if size := b.send(); size != 0 {
		t.Errorf("%d bytes were sent without a change", size)
	}
	b.set(catalog.Ref{Repository: "team/app", Tag: "v20000"}, "")
	if size := b.send(); size > perSecond/4 {
		t.Errorf("a change has %d bytes", size)
	}
}

// TestIndex_Details: a rollout gets the details of its refs among thousands of newer ones. Of the others it is
// known whether they show what they should.
func TestIndex_Details(t *testing.T) {
	b := newBacklog(t)
	var refs []catalog.Ref
	for i := range 3000 {
		refs = append(refs, b.publish(i, "failed"))
	}
	released, wanted, other, missing := refs[1500], refs[1501], refs[1502], refs[1503]
	b.records[released].Releases = []*catalogv1.Release{{Rollout: "r1"}}
	b.pending[released.String()].Attempts = 7
	b.pending[wanted.String()].Digest, b.pending[other.String()].Digest = "sha256:wanted", "sha256:other"
	b.send()
	v := b.hq.View(refs...)
	if p := v.Pending("sz-a", released); p.GetAttempts() != 7 {
		t.Errorf("the ref of a rollout: %v", p)
	}
	for ref, want := range map[catalog.Ref]string{wanted: "sha256:wanted false", other: " true", missing: " false"} {
		p := v.Pending("sz-a", ref)
		if got := fmt.Sprint(p.GetDigest(), " ", p.GetDigestUnknown()); got != want || p.GetTrouble().GetCause() != "drift" {
			t.Errorf("%s: %v", ref, p)
		}
	}
	b.publish(1503, "")
	if p := b.hq.View(missing).Pending("sz-a", missing); p.GetState() != "waiting" {
		t.Errorf("a record that the site has not received: %v", p)
	}
}
