package catalog

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// retained is a headquarters with one registry and a witness.
type retained struct {
	// commandLevel is the feature level of its commands, if that is above LifecycleLevel.
	commandLevel uint32

	*Machine
	t   *testing.T
	now time.Time
}

func newRetained(t *testing.T) *retained {
	r := &retained{Machine: New(), t: t, now: time.Unix(1e9, 0)}
	r.must(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	r.members = []*catalogv1.Member{
		{Site: "a", Incarnation: "1", RegistryType: "oci"}, {Site: "w", Incarnation: "1", RegistryType: "none"}}
	return r
}

func (r *retained) do(c *catalogv1.Change) error {
	level := max(r.commandLevel, LifecycleLevel)
	r.now = r.now.Add(time.Millisecond)
	return r.Apply(&catalogv1.Command{Time: timestamppb.New(r.now), Level: level, Changes: []*catalogv1.Change{c}})[0].Err
}

func (r *retained) must(c *catalogv1.Change) {
	r.t.Helper()
	if err := r.do(c); err != nil {
		r.t.Fatal(err)
	}
}

func (r *retained) record(ref Ref) *catalogv1.Record { rec, _ := r.get(ref); return rec }

func numbered(n int) string { return fmt.Sprintf("sha256:%064x", n) }

func (r *retained) push(ref Ref, n int) Ref {
	r.t.Helper()
	r.must(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision: r.position.Revision + 1, Expect: r.record(ref).GetRevision(), Repository: ref.Repository, Tag: ref.Tag,
		Group: "hq", Origin: "a", Target: &catalogv1.Descriptor{MediaType: "a/b", Digest: numbered(n), Size: 1}}}})
	return ref
}

func (r *retained) note(ref Ref, expires bool) {
	r.t.Helper()
	r.must(&catalogv1.Change{Kind: &catalogv1.Change_NoteDeletion{NoteDeletion: &catalogv1.NoteDeletion{
		Repository: ref.Repository, Tag: ref.Tag, Site: "a", Expect: r.record(ref).Revision, Expires: expires}}})
}

// expireAll proposes Expire for all records.
func (r *retained) expireAll(unused bool) {
	x := &catalogv1.Expire{Unused: unused}
	for rec := range r.Snapshot().Records() {
		x.Revisions = append(x.Revisions, rec.Revision)
	}
	_ = r.do(&catalogv1.Change{Kind: &catalogv1.Change_Expire{Expire: x}}) // it is refused if none is due
}

func (r *retained) held() (n int) {
	for d := range r.Snapshot().AllDeletions() {
		if d.Held {
			n++
		}
	}
	return n
}

func TestExpire_ThousandTagsAreNotHeld(t *testing.T) {
	r := newRetained(t)
	for n := range 1000 {
		r.note(r.push(Ref{fmt.Sprint("app/", n%20), fmt.Sprint(n)}, n), true)
	}
	kept := r.push(Ref{"app/0", "kept"}, 1000)
	if r.held() > 0 {
		t.Errorf("%d deletions are held", r.held())
	}
	r.expireAll(false)
	if r.deletions.Len() > 0 || Expired(r.record(kept)) || !Expired(r.record(Ref{"app/0", "0"})) {
		t.Errorf("%d deletions are left, and the kept record is %v", r.deletions.Len(), r.record(kept))
	}
	if CompareAge(r.record(kept), r.record(Ref{"app/0", "0"})) > 0 {
		t.Error("its expiry has made an image the newest")
	}
	r.expireAll(true)
	if r.records.live != 1 {
		t.Errorf("%d records are no tombstones, want 1", r.records.live)
	}
}

func TestExpire_PinsAndLiveReleasesLast(t *testing.T) {
	r := newRetained(t)
	signature := func(n int) Ref { return Ref{"prod/web", SignatureTags(numbered(n))[0]} }
	old, pinned, live := r.push(Ref{"prod/web", "1"}, 1), r.push(Ref{"prod/web", "2"}, 2), r.push(Ref{"prod/web", "3"}, 3)
	pin := r.push(PinRef("prod/web", numbered(2)), 2)
	r.policies = []*catalogv1.Policy{{Name: "p", Repositories: []string{"prod/**"}, Delivery: DeliveryStaged}}
	skipped, next := r.push(Ref{"prod/web", "4"}, 4), r.push(Ref{"prod/web", "5"}, 5) // for headquarters only
	want := map[Ref]bool{old: true, pinned: true, skipped: true, live: false, next: false, pin: false,
		r.push(signature(1), 11): true, r.push(signature(2), 12): false, r.push(signature(3), 13): false}
	for ref := range want {
		r.note(ref, true)
	}
	r.expireAll(false)
	for ref, expired := range want {
		if Expired(r.record(ref)) != expired {
			t.Errorf("%s: expired is %t", ref, !expired)
		}
	}
	r.expireAll(true)
	if !Tombstone(r.record(old)) || !Tombstone(r.record(skipped)) || Tombstone(r.record(pinned)) {
		t.Errorf("only what has no pin must leave: %v, %v, %v", r.record(old), r.record(skipped), r.record(pinned))
	}
	r.policies = nil
	if r.expireAll(false); !Expired(r.record(live)) {
		t.Error("a release that is no longer live has not expired")
	}
}

func TestExpire_StagedPushLeavesTheBaseExpired(t *testing.T) {
	r := newRetained(t)
	ref := r.push(Ref{"prod/web", "1"}, 1)
	r.note(ref, true)
	r.expireAll(false)
	r.policies = []*catalogv1.Policy{{Name: "p", Repositories: []string{"prod/**"}, Delivery: DeliveryStaged}}
	for _, n := range []int{2, 3, 1} { // the last one is the base
		rec := r.record(r.push(ref, n))
		if Optional(rec) || Optional(Project(rec, "hq")) || Expired(Project(rec, "hq/p")) != (n != 1) {
			t.Errorf("after a push of image %d: %v", n, rec)
		}
	}
}

func TestNoteDeletion_Limit(t *testing.T) {
	for _, c := range []struct {
		name              string
		limit             uint32
		old, newest, held int
	}{
		{"the default", 0, 10, 0, 0},
		{"above the default", 0, 11, 0, 11},
		{"a higher limit", 30, 26, 4, 0},
		{"above a higher limit", 30, 31, 0, 31},
		{"the newest of many repositories", 1000, 3, 5, 8},
	} {
		r := newRetained(t)
		r.settings = &catalogv1.GroupSettings{Publish: &catalogv1.PublishSettings{DeleteLimit: c.limit}}
		for n := range 80 {
			r.push(Ref{fmt.Sprint("app/", n%40), fmt.Sprint(n / 40)}, n)
		}
		for n := range c.newest {
			r.note(Ref{fmt.Sprint("app/", n), "1"}, false)
		}
		for n := range c.old {
			r.note(Ref{fmt.Sprint("app/", 39-n), "0"}, false)
		}
		if r.held() != c.held {
			t.Errorf("%s: %d deletions are held, want %d", c.name, r.held(), c.held)
		}
	}
}

func TestNewest_ExpiredImagesAreNotCounted(t *testing.T) {
	r := newRetained(t)
	var refs []Ref
	for n := range 4 {
		refs = append(refs, r.push(Ref{"app/web", fmt.Sprint(n)}, n))
	}
	r.note(refs[0], true)
	r.note(refs[3], true)
	r.expireAll(false)
	kept := r.Snapshot().Newest(1)
	kept.rule = &catalogv1.KeepRule{}
	for n, want := range []bool{false, false, true, true} {
		if kept.Has(refs[n]) != want {
			t.Errorf("%s is kept: %t", refs[n], !want)
		}
	}
}

// Headquarters retains fewer images than a site keeps. The site still has no more than its number.
func TestNewest_ExpiredImagesDoNotPileUp(t *testing.T) {
	r := newRetained(t)
	var refs []Ref
	for n := range 5 {
		refs = append(refs, r.push(Ref{"app/web", fmt.Sprint(n)}, n))
	}
	for _, ref := range refs[:4] {
		r.note(ref, true)
	}
	r.expireAll(false)
	kept := r.Snapshot().Newest(3).Under(&catalogv1.KeepRule{})
	for n, ref := range refs {
		if want := n >= 2; kept.Has(ref) != want {
			t.Errorf("%s is kept: %t", ref, !want)
		}
	}
}

// A group below LifecycleLevel counts pins as tags, and orders by pushed_at.
func TestNewest_PinDisplacesNoReleaseInAnOlderGroup(t *testing.T) {
	r := newRetained(t)
	release := r.push(Ref{"app/web", "2"}, 2)
	r.push(PinRef("app/web", numbered(1)), 1)
	if !r.Snapshot().Newest(1).Has(release) {
		t.Error("the pin has displaced the release")
	}
}
