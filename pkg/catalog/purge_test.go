package catalog

import (
	"errors"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (r *retained) purgeOf(ref Ref) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{Purge: true,
		Revision: r.position.Revision + 1, Expect: r.record(ref).GetRevision(), Repository: ref.Repository, Tag: ref.Tag}}}
}

func TestPurge_OutlivesTheTag(t *testing.T) {
	r := newRetained(t)
	ref, leaked := r.push(Ref{"app/web", "1"}, 1), numbered(1)
	signature := r.push(Ref{"app/web", "sha256-" + leaked[len(digestAlgo):] + ".att"}, 9)
	if res := r.Apply(&catalogv1.Command{Level: LifecycleLevel - 1, Changes: []*catalogv1.Change{r.purgeOf(ref)}}); res[0].Err == nil {
		t.Fatal("it was purged below the feature level")
	}
	r.must(r.purgeOf(ref))
	if !IsPurge(r.record(ref)) || !r.isPurged("app/web", numbered(9)) || !Tombstone(r.record(signature)) {
		t.Fatalf("the records are %v and %v", r.record(ref), r.record(signature))
	}
	if err := r.do(r.purgeOf(ref)); !errors.Is(err, ErrUnchanged) {
		t.Errorf("a second purge: %v", err)
	}
	r.push(ref, 2)
	undo := &catalogv1.Publish{Revision: r.position.Revision + 1, Repository: "app/web", Tag: "2", Group: "hq",
		Target: &catalogv1.Descriptor{Digest: leaked}}
	if err := r.do(&catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: undo}}); !errors.Is(err, ErrInvalid) {
		t.Errorf("the image came back without a push: %v", err)
	}
	prune := func(after time.Duration) {
		r.now = r.now.Add(after)
		r.push(Ref{"app/other", "1"}, int(r.position.Revision))
		r.must(&catalogv1.Change{Kind: &catalogv1.Change_Prune{Prune: &catalogv1.Prune{Through: r.position.Revision}}})
	}
	if prune(30 * 24 * time.Hour); !r.isPurged("app/web", leaked) {
		t.Error("a push and a prune have ended the purge")
	}
	if prune(purgeRetention); r.record(PinRef("app/web", leaked)) != nil {
		t.Error("the purge is never pruned")
	}
}

func TestPurge_WaitsForOtherRecords(t *testing.T) {
	r := newRetained(t)
	ref, pin := r.push(Ref{"app/web", "1"}, 1), r.push(PinRef("app/web", numbered(1)), 1)
	latest := r.push(Ref{"app/web", "latest"}, 1)
	for _, next := range []Ref{ref, pin} {
		if r.must(r.purgeOf(next)); r.isPurged("app/web", numbered(1)) || Tombstone(r.record(latest)) {
			t.Fatalf("the purge of %s has taken the image of %s", next, latest)
		}
	}
	if r.push(latest, 2); !r.isPurged("app/web", numbered(1)) {
		t.Error("the image stays without a record")
	}
}

// lackingRecord returns the catalog of a group that has not got the record of a ref yet.
func (r *retained) lackingRecord(ref Ref) *Snapshot {
	below := New()
	for rec := range r.Snapshot().Records() {
		if RefOf(rec) != ref {
			below.put(rec)
		}
	}
	return below.Snapshot()
}

func TestPurge_OnlyHeadquartersDecides(t *testing.T) {
	r := newRetained(t)
	r.commandLevel = feature.SuspendedPurges
	ref, latest := r.push(Ref{"app/web", "1"}, 1), r.push(Ref{"app/web", "latest"}, 1)
	r.must(r.purgeOf(ref))
	if r.lackingRecord(latest).Purged("app/web", numbered(1)) {
		t.Error("a group takes the missing record for the end of the image")
	}

	pin := PinRef("app/web", numbered(1))
	requested := r.record(pin)
	r.push(latest, 2)
	if !r.lackingRecord(latest).Purged("app/web", numbered(1)) {
		t.Error("the purge does not take effect with the last record")
	}

	// A group follows revisions, and the time of a purge decides which pushes end it.
	effective := r.record(pin)
	if effective.Revision <= requested.Revision || !proto.Equal(effective.PublishedAt, requested.PublishedAt) {
		t.Errorf("the purge was %v, and is %v", requested, effective)
	}
	if suspended := r.record(ref).Lifecycle.PurgeSuspended; len(suspended) > 0 {
		t.Errorf("the purge of the tag still waits for %v", suspended)
	}
}

func TestPurge_UpgradeMarksSuspendedPurges(t *testing.T) {
	r := newRetained(t)
	ref, latest := r.push(Ref{"app/web", "1"}, 1), r.push(Ref{"app/web", "latest"}, 1)
	r.must(r.purgeOf(ref))
	if r.Snapshot().Purged("app/web", numbered(1)) || len(r.record(ref).Lifecycle.PurgeSuspended) > 0 {
		t.Fatalf("an older headquarters has stored %v", r.record(ref))
	}

	raise := &catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: feature.SuspendedPurges}}}
	res := r.Apply(&catalogv1.Command{Level: r.groupLevel, Changes: []*catalogv1.Change{raise}})
	if len(res[0].Refs) != 2 || r.lackingRecord(latest).Purged("app/web", numbered(1)) {
		t.Errorf("the upgrade has changed %v, and left %v", res[0].Refs, r.record(ref))
	}
}

func TestPurge_EndsWithAPush(t *testing.T) {
	for _, tag := range []string{"1", "2"} {
		r := newRetained(t)
		ref := r.push(Ref{"app/web", "1"}, 1)
		r.must(r.purgeOf(ref))
		deletion := r.purgeOf(r.push(Ref{"app/web", tag}, 1))
		deletion.GetUnpublish().Purge = false
		r.must(deletion)
		for rec := range r.Snapshot().Records() {
			if IsPurge(rec) || !Tombstone(rec) {
				t.Errorf("after a push to %s and its deletion: %v", tag, rec)
			}
		}
	}
}

// A staged tag has one image at headquarters and another at the sites. Only a person knows which has leaked.
func TestPurge_RefusesSeveralImages(t *testing.T) {
	r := newRetained(t)
	ref := r.push(Ref{"app/web", "stable"}, 1)
	r.policies = []*catalogv1.Policy{{Name: "p", Repositories: []string{"app/**"}, Delivery: DeliveryStaged}}
	r.push(ref, 2)
	if err := r.do(r.purgeOf(ref)); !errors.Is(err, ErrInvalid) {
		t.Errorf("while it is live: %v", err)
	}
	deletion := r.purgeOf(ref)
	deletion.GetUnpublish().Purge = false
	r.must(deletion)
	if err := r.do(r.purgeOf(ref)); !errors.Is(err, ErrInvalid) {
		t.Errorf("after its deletion: %v", err)
	}
}

func TestPurge_ResumesWhenThePinEnds(t *testing.T) {
	r := newRetained(t)
	ref, pin := r.push(Ref{"app/web", "1"}, 1), r.push(PinRef("app/web", numbered(1)), 1)
	r.must(r.purgeOf(ref))
	unpin := r.purgeOf(pin)
	unpin.GetUnpublish().Purge = false
	if res := r.Apply(&catalogv1.Command{Level: feature.ResumePurge, Changes: []*catalogv1.Change{unpin}}); res[0].Err != nil {
		t.Fatal(res[0].Err)
	}
	r.push(ref, 2)
	if !r.isPurged("app/web", numbered(1)) {
		t.Errorf("the purge is lost: %v", r.record(pin))
	}
}
