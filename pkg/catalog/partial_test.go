package catalog_test

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var partialSeeds = flag.Uint64("partial.seeds", 16, "seeds of TestPartial_KeepsWhatAFullCatalogKeeps_Long")

// follower is a group at the current feature level, with the state that a parent has of its stream.
type follower struct {
	*catalog.Machine
	t       testing.TB
	path    string
	demand  *catalogv1.Scope
	partial *catalogv1.Partial
	feed    *catalog.Feed // nil: not attached
	// The parent is too old for differences, and the hello has no refs.
	oldParent, noRefs bool
	noLive            bool // the parent ignores the field live
	received          int
}

func newFollower(t testing.TB, path string, patterns ...string) *follower {
	f := &follower{Machine: catalog.New(), t: t, path: path, demand: scopeOf(patterns...)}
	f.do(setLevel(catalog.FeatureLevel))
	return f
}

func (f *follower) do(c *catalogv1.Change) error {
	return f.Apply(&catalogv1.Command{Level: catalog.FeatureLevel, Changes: []*catalogv1.Change{c}})[0].Err
}

func (f *follower) keep(keep uint32, exclude ...string) {
	f.partial, f.feed = &catalogv1.Partial{Group: f.path, Keep: keep, Live: keep > 0}, nil
	if exclude != nil {
		f.partial.Tags = &catalogv1.TagFilter{Exclude: exclude}
	} else if keep == 0 {
		f.partial = nil
	}
}

// step imports one message of about limit records, and reports whether the parent had nothing to send.
func (f *follower) step(parent *catalog.Snapshot, limit int) (done bool) {
	if snap := f.Snapshot(); f.feed == nil {
		f.feed = &catalog.Feed{At: snap.Reached(), Progress: snap.Progress()}
		if !f.oldParent {
			f.feed.Child.Holding = snap.Holding()
		}
		if !f.noRefs && f.partial != nil {
			f.feed.Child.Refs = snap.RefHashes()
		}
	}
	parent = parent.Served()
	v := parent.Offer(parent.Part(f.demand)).For(f.path)
	if !f.oldParent {
		asked := proto.CloneOf(f.partial)
		if f.noLive && asked != nil {
			asked.Live = false
		}
		v = v.Partial(asked)
	}
	budget := func() func(*catalogv1.Record) bool {
		n := 0
		return func(*catalogv1.Record) bool { n++; return n <= limit }
	}
	im, ok := &catalogv1.Import{Ancestors: parent.Ancestors(), Demand: v.Demand()}, false
	switch v.Relation(f.feed.At) {
	case catalog.RelationAhead:
		return true
	case catalog.RelationFollows:
		if im.Records, im.Position, ok = f.feed.Changes(v, budget()); ok && proto.Equal(im.Position, f.feed.At) {
			return true
		}
	}
	if ok {
		f.feed.Sent(v, im.Position)
	} else {
		if !f.feed.Resume(v) {
			f.feed.Begin(v, fmt.Sprint("r", resyncs.Add(1)))
		}
		id, part := f.feed.Next(v, budget())
		im.Resync, im.Records, im.Position, im.Since, im.End = id, part.Records, part.Position, &part.Since, part.End
		im.Pruned, im.Difference = v.Pruned(), part.Difference
		if v.IsPartial() {
			im.Partial = catalog.GrantedPartial(f.partial, im)
		}
	}
	if err := f.do(&catalogv1.Change{Kind: &catalogv1.Change_Import{Import: im}}); err != nil {
		f.t.Fatalf("%s refuses an import: %v", f.path, err)
	}
	f.received += len(im.Records)
	return false
}

// catchUp returns the number of records that it takes.
func (f *follower) catchUp(parent *catalog.Machine) int {
	f.received = 0
	for i := 0; !f.step(parent.Snapshot(), 500); i++ {
		if i > 10_000 {
			f.t.Fatal("it does not converge")
		}
	}
	return f.received
}

// shed offers the machine some or all of the records.
func (f *follower) shed(offers func() bool) {
	c := &catalogv1.Shed{Seen: f.Snapshot().Position().Revision}
	for rec := range f.Snapshot().Records() {
		if offers() {
			c.Revisions = append(c.Revisions, rec.Revision)
		}
	}
	_ = f.do(&catalogv1.Change{Kind: &catalogv1.Change_Shed{Shed: c}}) // it is refused if all are needed
}

func (f *follower) restart() {
	var saved bytes.Buffer
	_, err := f.Snapshot().WriteTo(&saved)
	if err == nil {
		f.Machine, err = catalog.Restore(&saved)
	}
	if f.feed = nil; err != nil {
		f.t.Fatal(err)
	}
}

// check compares the kept records and the purges with those of a full catalog at the same position.
func (f *follower) check(full *catalog.Snapshot) {
	// Groups prune at their own times, and a tombstone decides about a purge and about the signatures of its images.
	pruned := map[string]bool{}
	for rec := range f.Snapshot().Marked() {
		if _, ok := full.Get(catalog.RefOf(rec)); !ok && catalog.Tombstone(rec) {
			pruned[catalog.RefOf(rec).String()] = true
			for _, d := range append(rec.History, rec.Target.GetDigest()) {
				pruned[rec.Repository+"@"+d] = true
			}
		}
	}
	kept := func(snap *catalog.Snapshot) map[string]uint64 {
		out, set := map[string]uint64{}, snap.KeptUnder(cmp.Or(f.Snapshot().Partial(), f.partial))
		for rec := range snap.Records() {
			ref := catalog.RefOf(rec)
			if pruned[ref.String()] || pruned[ref.Repository+"@"+catalog.SignedDigest(ref.Tag)] {
				continue
			}
			if catalog.MatchScope(f.demand, ref.Repository) && (!catalog.Tombstone(rec) && set.Has(ref) || catalog.IsPurge(rec)) {
				out[ref.String()] = rec.Revision
			}
		}
		return out
	}
	if got, want := kept(f.Snapshot()), kept(full); !maps.Equal(got, want) {
		f.t.Fatalf("%s with %v keeps\n%v, and with a full catalog\n%v", f.path, f.partial, got, want)
	}
	for rec := range f.Snapshot().Records() {
		now, _ := full.Get(catalog.RefOf(rec))
		if !catalog.Tombstone(rec) && (now.GetRevision() != rec.Revision || !catalog.MatchScope(f.demand, rec.Repository)) {
			f.t.Fatalf("%s has %s at revision %d, and headquarters at %d", f.path, catalog.RefOf(rec), rec.Revision, now.GetRevision())
		}
	}
}

// lifeChanges draws what the workload of rollouts lacks: many tags, signatures, indexes, expiry and purges.
func lifeChanges(w *workload, snap *catalog.Snapshot) (changes []*catalogv1.Change) {
	numbered := func(n int) string { return fmt.Sprintf("sha256:%016x%048d", n, 0) }
	recent := func() int { return w.images - w.IntN(min(w.images, 8)+1) }
	image := func() string { return numbered(recent()) }
	ref := catalog.Ref{Repository: pick(w, "app", "app", "staged", "db"), Tag: fmt.Sprint(pick(w, "v", "v", "dev"), w.IntN(8))}
	if w.oneIn(3) {
		ref.Tag = catalog.SignatureTags(image())[w.IntN(2)]
	}
	held, _ := snap.Get(ref)
	next := snap.Position().Revision + 1
	switch n := w.IntN(12); {
	case n < 2:
		return append(changes, &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
			Revision: next, Expect: held.GetRevision(), Repository: ref.Repository, Tag: ref.Tag, Purge: w.oneIn(5)}}})
	case n < 4:
		return append(changes, &catalogv1.Change{Kind: &catalogv1.Change_NoteDeletion{NoteDeletion: &catalogv1.NoteDeletion{
			Repository: ref.Repository, Tag: ref.Tag, Site: "hq-a", Expect: held.GetRevision(), Expires: true}}},
			&catalogv1.Change{Kind: &catalogv1.Change_Expire{Expire: &catalogv1.Expire{
				Revisions: []uint64{held.GetRevision()}, Unused: catalog.Expired(held)}}})
	}
	w.images++
	n := recent()
	p := &catalogv1.Publish{Revision: next, Expect: held.GetRevision(), Repository: ref.Repository, Tag: ref.Tag, Group: "hq",
		Origin: "hq-a", Target: &catalogv1.Descriptor{MediaType: "a/b", Size: 1, Digest: numbered(n)},
		PushedAt: timestamppb.New(time.Unix(w.clock-pick[int64](w, 0, 0, 0, 900), 0))}
	if w.oneIn(25) {
		ref = catalog.PinRef(ref.Repository, p.Target.Digest)
		held, _ = snap.Get(ref)
		p.Tag, p.Expect, p.Pin = ref.Tag, held.GetRevision(), &catalogv1.Pin{}
	}
	if n%5 == 4 { // a digest decides what an index has
		child := []string{numbered(n - 1 - n%3)}
		p.Target.MediaType, p.Children = "application/vnd.oci.image.index.v1+json", pick(w, nil, child, child)
	}
	return append(changes, &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: p}})
}

// TestPartial_KeepsWhatAFullCatalogKeeps_Long: whatever headquarters does, and however streams break, subscriptions change
// and records are shed, a city that has caught up keeps the same tags as with a full catalog.
func TestPartial_KeepsWhatAFullCatalogKeeps_Long(t *testing.T) {
	seeds := *partialSeeds
	if testing.Short() {
		seeds = min(seeds, 4)
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { t.Parallel(); followAtRandom(t, newWorkload(seed)) })
	}
}

func followAtRandom(t *testing.T, w *workload) {
	hq := headquarters(catalog.FeatureLevel)
	hq.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_SetMember{SetMember: &catalogv1.SetMember{
		Member: &catalogv1.Member{Site: "hq-a", Incarnation: "1", RegistryType: "oci"}}}}}})
	province, city := newFollower(t, "", "**"), newFollower(t, "hq/a", "**") // the province's releases name all groups
	demands := []*catalogv1.Scope{scopeOf("**"), scopeOf("app"), scopeOf("app", "staged"), scopeOf("staged", "db")}
	city.keep(1)
	direct := false
	for range 600 {
		parent := map[bool]*catalog.Machine{true: hq, false: province.Machine}[direct]
		switch n := w.IntN(100); {
		case n < 45:
			cmd := w.next(hq.Snapshot())
			if !w.oneIn(4) {
				cmd.Changes = lifeChanges(w, hq.Snapshot())
			}
			hq.Apply(cmd)
		case n < 58:
			province.step(hq.Snapshot(), pick(w, 1, 3, 50))
		case n < 80:
			city.step(parent.Snapshot(), pick(w, 1, 3, 50, 50))
		case n < 86:
			city.shed(func() bool { return !w.oneIn(4) })
		case n < 90:
			f := pick(w, city, city, province)
			if f.restart(); f == province {
				city.feed = nil
			}
			f.oldParent, f.noRefs, direct = w.oneIn(8), w.oneIn(3), direct != (f == city && w.oneIn(3))
			f.noLive = w.oneIn(5)
		case n < 92:
			city.keep(pick[uint32](w, 0, 1, 1, 2, 3), pick(w, nil, nil, []string{"dev*"})...)
		case n < 94:
			city.demand, city.feed = pick(w, demands...), nil
			province.demand, province.feed = catalog.Union(city.demand, pick(w, demands...)), nil
		case n < 95:
			pick(w, hq, province.Machine).Apply(&catalogv1.Command{Level: catalog.FeatureLevel, Changes: []*catalogv1.Change{
				{Kind: &catalogv1.Change_Prune{Prune: &catalogv1.Prune{Through: province.Snapshot().Position().Revision}}}}})
		default:
			province.catchUp(hq)
			province.check(hq.Snapshot())
			city.catchUp(parent)
			city.check(parent.Snapshot())
			city.shed(func() bool { return true })
			city.check(parent.Snapshot())
		}
	}
}

func imageOf(revision uint64) string { return fmt.Sprintf("sha256:%016x%048d", revision, 0) }

// pushAll pushes some tags to each of some repositories, of which a tenth is named db/….
func pushAll(hq *catalog.Machine, repositories int, tags ...string) {
	for _, tag := range tags {
		cmd := &catalogv1.Command{Level: catalog.FeatureLevel, Time: timestamppb.New(hq.Snapshot().Clock().Add(time.Hour))}
		for i := range uint64(repositories) {
			revision := hq.Snapshot().Position().Revision + 1 + i
			cmd.Changes = append(cmd.Changes, &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
				Revision: revision, Repository: fmt.Sprintf("%s/r%d", map[bool]string{true: "db", false: "app"}[i%10 == 0], i), Tag: tag,
				Group: "hq", Target: &catalogv1.Descriptor{MediaType: "a/b", Size: 1, Digest: imageOf(revision)}}}})
		}
		hq.Apply(cmd)
	}
}

func numberedTags(prefix string, n int) (tags []string) {
	for i := range n {
		tags = append(tags, fmt.Sprint(prefix, i))
	}
	return tags
}

func filled(repositories, tags int) *catalog.Machine {
	hq := headquarters(catalog.FeatureLevel)
	hq.Apply(&catalogv1.Command{Time: timestamppb.New(time.Unix(1e9, 0))})
	pushAll(hq, repositories, numberedTags("v", tags)...)
	return hq
}

// TestResync_SendsTheDifference counts the records that each change costs, with 20 tags in each of 100 repositories.
func TestResync_SendsTheDifference(t *testing.T) {
	hq, f := filled(100, 20), newFollower(t, "hq/a", "**")
	subscribe := func(patterns ...string) func() { return func() { f.demand, f.feed = scopeOf(patterns...), nil } }
	for _, c := range []struct {
		name           string
		change         func()
		received, held int
	}{
		{"a new city keeps one", func() { f.keep(1) }, 100, 100},
		{"pushes", func() { pushAll(hq, 100, "new") }, 100, 100},
		{"it keeps three", func() { f.keep(3) }, 200, 300},
		{"more pushes", func() { pushAll(hq, 100, "newer") }, 100, 300},
		{"it keeps one again", func() { f.keep(1) }, 0, 100},
		{"a long absence", func() { pushAll(hq, 100, numberedTags("w", 18)...); f.feed = nil }, 200, 100},
		{"it narrows", subscribe("db/**"), 0, 10},
		{"a child attaches", func() { f.keep(0) }, 390, 400},
		{"it widens", subscribe("db/**", "app/r1"), 40, 440},
		{"it narrows within a pattern", subscribe("db/r1*"), 0, 40},
		{"an older parent", func() { f.keep(1); f.oldParent = true; f.demand = scopeOf("db/**") }, 400, 400},
	} {
		c.change()
		received := f.catchUp(hq)
		f.shed(func() bool { return true })
		if f.check(hq.Snapshot()); received != c.received || f.Snapshot().Len() != c.held {
			t.Errorf("%s: %d records received and %d held, want %d and %d", c.name, received, f.Snapshot().Len(), c.received, c.held)
		}
	}
}

// TestPartial_ImportedSignatures: signatures have no date of their own, so those of an import all seem recent.
func TestPartial_ImportedSignatures(t *testing.T) {
	hq, f := filled(1, 50), newFollower(t, "hq/a", "**")
	for image := range 50 {
		pushAll(hq, 1, catalog.SignatureTags(imageOf(uint64(image + 1)))[0])
	}
	f.keep(1)
	f.catchUp(hq)
	if f.check(hq.Snapshot()); f.Snapshot().Len() != 10 {
		t.Errorf("it holds %d records, want the last five images and their signatures", f.Snapshot().Len())
	}
}

// TestShed_NotAfterAChange: a record that was not kept when the members were asked may have been delivered since.
func TestShed_NotAfterAChange(t *testing.T) {
	hq, f := filled(1, 1), newFollower(t, "hq/a", "**")
	f.keep(1)
	f.catchUp(hq)
	pushAll(hq, 1, "a")
	f.catchUp(hq)
	seen := f.Snapshot().Position().Revision
	needless := f.Snapshot().Needless("db/r0", seen)
	pushAll(hq, 1, "b")
	f.catchUp(hq)
	if !slices.Equal(needless, []uint64{1}) ||
		f.do(&catalogv1.Change{Kind: &catalogv1.Change_Shed{Shed: &catalogv1.Shed{Revisions: needless, Seen: seen}}}) == nil {
		t.Errorf("%v are needless, and %d records are left", needless, f.Snapshot().Len())
	}
}

// TestShed_LongVersions: a group gets the long versions in its range and does not shed them. But if an older root does,
// all members drop them.
func TestShed_LongVersions(t *testing.T) {
	hq, f := filled(1, 1), newFollower(t, "hq/a", "**")
	pushAll(hq, 1, "2.1.0.345", "2.2")
	f.partial = &catalogv1.Partial{Group: f.path, Tags: &catalogv1.TagFilter{Include: []string{">=2"}}}
	f.catchUp(hq)
	if snap := f.Snapshot(); snap.Len() != 2 || snap.Needless("db/r0", snap.Position().Revision) != nil {
		t.Fatalf("it has %d records, or would shed some", snap.Len())
	}
	if f.shed(func() bool { return true }); f.Snapshot().Len() != 1 {
		t.Error("the record stays, unlike at an older member")
	}
}

// BenchmarkResync measures both ends of a city's resyncs, with 100 tags in each repository.
func BenchmarkResync(b *testing.B) {
	for _, repositories := range []int{200, 2000} {
		hq := filled(repositories, 100)
		run := func(name string, keep uint32, from, to string) {
			b.Run(fmt.Sprintf("%s/tags=%d", name, 100*repositories), func(b *testing.B) {
				for b.Loop() {
					b.StopTimer()
					f := newFollower(b, "hq/a", from)
					if f.keep(keep); from != to {
						f.catchUp(hq)
					}
					f.demand, f.feed = scopeOf(to), nil
					b.StartTimer()
					b.ReportMetric(float64(f.catchUp(hq)), "records")
				}
			})
		}
		run("first-keep-1", 1, "**", "**")
		run("narrow", 0, "**", "app/**")
		run("widen", 0, "app/**", "**")
	}
}
