package catalog

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// deleter pushes and deletes the tags of a headquarters.
type deleter struct {
	*Machine
	at time.Time
}

func newDeleter() *deleter {
	d := &deleter{New(), time.Unix(1e9, 0)}
	d.do(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e"}}})
	return d
}

func (d *deleter) do(c *catalogv1.Change) error {
	return d.Apply(&catalogv1.Command{Time: timestamppb.New(d.at), Actor: "test", Level: FeatureLevel,
		Changes: []*catalogv1.Change{c}})[0].Err
}

func (d *deleter) revision(ref Ref) uint64 {
	rec, _ := d.get(ref)
	return rec.GetRevision()
}

func (d *deleter) push(ref Ref) error {
	next := d.position.Revision + 1
	return d.do(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision: next, Expect: d.revision(ref), Repository: ref.Repository, Tag: ref.Tag, Origin: "hq-a",
		Target: &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json",
			Digest: fmt.Sprintf("sha256:%064x", next), Size: 1}}}})
}

func (d *deleter) note(ref Ref, site string, expires bool) error {
	return d.do(&catalogv1.Change{Kind: &catalogv1.Change_NoteDeletion{NoteDeletion: &catalogv1.NoteDeletion{
		Repository: ref.Repository, Tag: ref.Tag, Site: site, Expect: d.revision(ref), Expires: expires}}})
}

func (d *deleter) unpublish(ref Ref, origin string) error {
	return d.do(&catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
		Revision: d.position.Revision + 1, Expect: d.revision(ref), Repository: ref.Repository, Tag: ref.Tag,
		Origin: origin, Observed: origin != ""}}})
}

// recount reads the whole catalog for what the caches know.
func (d *deleter) recount() (vanished, propagated, hit int) {
	snap := d.Snapshot()
	var all []*catalogv1.Record
	for x := range snap.AllDeletions() {
		if rec, _ := snap.Get(Ref{x.Repository, x.Tag}); !x.Expires && (all == nil || RefOf(all[len(all)-1]) != RefOf(rec)) {
			all = append(all, rec)
		}
	}
	vanished = len(all)
	for _, rec := range slices.Backward(slices.Collect(snap.Since(0))) {
		if rec.PublishedAt.AsTime().Before(d.time().Add(-deletionWindow)) {
			break
		}
		if Tombstone(rec) && rec.Origin != "" {
			all = append(all, rec)
		}
	}
	repos := map[string]bool{}
	for _, rec := range all {
		newer := func(other *catalogv1.Record) bool { return !Optional(other) && CompareAge(other, rec) < 0 }
		if !slices.ContainsFunc(slices.Collect(snap.Releases(rec.Repository)), newer) {
			repos[rec.Repository] = true
		}
	}
	return vanished, len(all) - vanished, len(repos)
}

// Replicas have caches of different ages, so a cache must always agree with the catalog.
func TestRecentDeletions(t *testing.T) {
	seen := map[bool]int{}
	for seed := range uint64(12) {
		d, random := newDeleter(), rand.New(rand.NewPCG(seed, 0))
		for step := range 700 {
			ref := Ref{fmt.Sprint("app", random.IntN(8)), fmt.Sprint(random.IntN(3))}
			site := []string{"hq-a", "hq-b"}[random.IntN(2)]
			d.at = d.at.Add([]time.Duration{0, 6 * time.Second, time.Minute, 3 * time.Minute}[random.IntN(4)])
			switch n := random.IntN(100); {
			case n < 25:
				_ = d.push(ref)
			case n < 55:
				_ = d.note(ref, site, n < 30)
			case n < 85:
				_ = d.unpublish(ref, site)
			case n < 88:
				_ = d.unpublish(ref, "")
			case n < 97:
				_ = d.do(&catalogv1.Change{Kind: &catalogv1.Change_SettleDeletion{SettleDeletion: &catalogv1.SettleDeletion{
					Repository: ref.Repository, Tag: ref.Tag, Restore: n == 88}}})
			case n < 98:
				_ = d.do(&catalogv1.Change{Kind: &catalogv1.Change_Prune{Prune: &catalogv1.Prune{Through: d.position.Revision}}})
			default:
				d.at = d.at.Add(time.Duration(random.IntN(240)-120) * time.Minute)
			}
			if random.IntN(3) > 0 {
				continue
			}
			r := d.recentDeletions()
			vanished, propagated, hit := d.recount()
			many := r.manyLoseNewest(&d.state)
			if seen[many]++; vanished != d.deletions.vanishedRefs || propagated != len(r.propagated) || many != (hit >= manyRepositories) {
				t.Fatalf("seed %d, step %d: %d listed, %d propagated, many: %v; want %d, %d, %d repositories", seed, step,
					d.deletions.vanishedRefs, len(r.propagated), many, vanished, propagated, hit)
			}
		}
	}
	if seen[true] == 0 || seen[false] == 0 {
		t.Errorf("the answers were %v", seen)
	}
}

// BenchmarkDeletions lists the deletion of every tag of one repository, which were all pushed within the last hour.
func BenchmarkDeletions(b *testing.B) {
	for _, n := range []int{5000, 50_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			for b.Loop() {
				b.StopTimer()
				d, err := newDeleter(), error(nil)
				for i := range n {
					err = cmp.Or(err, d.push(Ref{"app", fmt.Sprint(i)}))
				}
				b.StartTimer()
				for i := range n {
					err = cmp.Or(err, d.note(Ref{"app", fmt.Sprint(i)}, "hq-a", false))
				}
				if err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
