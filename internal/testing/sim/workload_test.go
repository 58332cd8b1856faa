package sim

import (
	"bytes"
	"compress/gzip"
	"encoding/hex"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// pushedOnly is a tag to which nobody promotes. Rival pushes and pushes with wrong clocks use it, since they check which
// push wins.
const pushedOnly = "latest"

var movingRefs = []string{"app/web:latest", "app/api:latest", "secret/keys:latest"}

// onRef returns an action on one of the moving tags.
func (s *sim) onRef(r *rand.Rand, what string, do func(*ref)) action {
	name := pick(r, movingRefs...)
	return action{what: fmt.Sprintf(what, name), locks: []string{name}, do: func() { do(s.ref(name)) }}
}

func pushNew(s *sim, r *rand.Rand) action { return s.pushVersion(r, pick(r, repositories...)) }

func (s *sim) pushVersion(r *rand.Rand, repo string) action {
	return action{what: "push a new version of " + repo, do: func() {
		f := s.nextVersion(repo)
		s.pushOrPublish(r, f, s.newImage(r, f, layerSize(r)))
	}}
}

func pushAgain(s *sim, r *rand.Rand) action {
	times := pick(r, 1, 1, 3)
	return s.onRef(r, fmt.Sprintf("push %d new images to %%s", times), func(f *ref) {
		for range times {
			s.pushOrPublish(r, f, s.newImage(r, f, layerSize(r)))
		}
	})
}

// pushImage pushes an existing image, even a purged one: to a tag that it has or had, or to another one.
func pushImage(s *sim, r *rand.Rand) action {
	tag := pick(r, ownTag, ownTag, newVersion, pushedOnly, "beta")
	return s.onImage(r, "push an image again, to "+tag, anyImage, func(img *image) {
		f := s.pickTag(r, img)
		if tag == newVersion {
			f = s.nextVersion(img.repo)
		} else if tag != ownTag {
			f = s.ref(img.repo + ":" + tag)
		}
		defer s.lock(f.name)()
		s.pushOrPublish(r, f, img)
		s.touch(img, verbPush)
	})
}

// pushOverImage pushes a new image to a tag of an existing one, even during a rollout.
func pushOverImage(s *sim, r *rand.Rand) action {
	movingTags := func(img *image) []*ref {
		return filter(s.allRefs(), func(f *ref) bool {
			return !f.isPin() && !f.isVersion() && f.last(s.hq()) == img.top.Digest
		})
	}
	hasMovingTag := func(img *image) bool { return len(movingTags(img)) > 0 }
	return s.onImage(r, "push over an image", hasMovingTag, func(img *image) {
		var tags []*ref
		s.locked(func() { tags = movingTags(img) })
		if s.excused(noImage, len(tags) == 0) {
			return
		}
		f := pick(r, tags...)
		defer s.lock(f.name)()
		if s.current(f) == img.top.Digest {
			s.touch(img, verbPush)
		}
		s.pushOrPublish(r, f, s.newImage(r, f, layerSize(r)))
	})
}

// pushEdits pushes images whose last layer is a small edit of an earlier one, so that it can travel as a delta.
func pushEdits(s *sim, r *rand.Rand) action {
	times, zipped := 2+r.IntN(2), r.IntN(4) == 0
	return s.onRef(r, fmt.Sprintf("push %d edits of a layer to %%s, gzip %v", times, zipped), func(f *ref) {
		tar := hex.AppendEncode(nil, registrytest.Bytes(r.Uint64(), 64<<10+r.IntN(128<<10))) // gzip halves it
		s.locked(func() {
			for _, digest := range f.values[s.hq()] {
				if img := s.images[digest]; img != nil && img.tar != nil {
					tar = img.tar
				}
			}
		})
		for range times {
			at := r.IntN(len(tar) - 500)
			tar = slices.Concat(tar[:at], registrytest.Bytes(r.Uint64(), 500+r.IntN(2000)), tar[at+r.IntN(500):])
			img, layer := &image{repo: f.repo, blobs: map[string][]byte{}, tar: tar}, tar
			if zipped {
				layer = gzipped(tar)
			}
			img.top = img.add(registrytest.NewImage(r.Uint64(), baseLayers[0], layer))
			s.pushOrPublish(r, f, s.register(img))
			s.sleep(between(r, 0, 8*time.Second)) // some sites have the base by then, and others do not
		}
	})
}

func gzipped(content []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write(content) // a buffer takes everything
	_ = w.Close()
	return b.Bytes()
}

// pushRivals pushes two images to one tag at two registries. Either may win, but the later one must not be lost
// in silence. A person then keeps the winner.
func pushRivals(s *sim, r *rand.Rand) action {
	apart := pick(r, 0, between(r, 0, 4*time.Second), between(r, 0, 4*time.Second))
	a := s.onRef(r, "push rivals to %s, "+apart.String()+" apart", func(f *ref) {
		if s.excused(noRivals, s.hq().registries < 2 || s.hq().shared) {
			return
		}
		defer s.lock(f.purgeLock())()
		at, leave := s.enter(r, f, 2)
		defer leave()
		first, second := s.newImage(r, f, layerSize(r)), s.newImage(r, f, layerSize(r))
		defer s.closeOrders(s.expectRivals(f, first, second)...)
		earlier := 0
		s.locked(func() { earlier = len(f.values[s.hq()]) })
		s.pushTo(at[0], f, first)
		s.sleep(apart)
		s.pushTo(at[1], f, second)
		winner, listed := "", false
		// An agent may put the first image over the second, and learn of that push only from its notification.
		s.until("durable: the later push to "+f.name+" wins, or is listed as a conflict", func() error {
			winner = at[0].shows(f)
			if err := errors.Join(unless(at[1].shows(f) == winner, "the registries differ"), s.inCatalog(f, winner)); err != nil {
				return err
			}
			losers := s.losers(f)
			listed = listed || slices.Contains(losers, second.top.Digest)
			if len(losers) > 0 {
				s.settleConflict(f)
			}
			return unless(winner == second.top.Digest || listed, "it has lost in silence")
		})
		if s.is(func() bool { return len(f.values[s.hq()]) > earlier+4 }) { // each is published, and may be put back once
			s.fail("monotonic: the rivals at %s keep replacing each other", f)
		}
		s.say("%s wins at %s", short(winner), f.name)
	})
	a.locks = append(a.locks, shared(trueClocks))
	return a
}

// publishAndLose destroys the site at which an image was published, right after publish has succeeded.
func publishAndLose(s *sim, r *rand.Rand) action {
	a := s.onRef(r, "publish %s, then lose that machine and its registry", func(f *ref) {
		at := s.publish(r, f, s.newImage(r, f, layerSize(r)))
		if len(s.hq().sites) > 1 && s.tryLock(at.name, at.registryLock()) {
			defer s.unlock(at.name, at.registryLock())
			at.lose(wholeDataDir, true, between(r, 0, 20*time.Second))
		}
	})
	a.locks = append(a.locks, "hq data")
	return a
}

func unpublishImage(s *sim, r *rand.Rand) action {
	undo, after, what := r.IntN(2) == 0 && s.holds == 0, between(r, 0, 20*time.Second), "unpublish a tag of an image"
	if undo {
		what += ", and undo that after " + after.String()
	}
	return s.onImage(r, what, s.mostlyTagged(r), func(img *image) {
		f := s.pickTag(r, img)
		defer s.lock(f.name)()
		defer s.protect(s.current(f))()
		deleted := s.unpublish(f)
		if undo && deleted != nil && !deleted.GetAlready() {
			defer s.protect(deleted.GetDigest())()
			s.sleep(after)
			s.undo(f, deleted)
		}
	})
}

// unpublish deletes a tag or a pin. It returns nil if that is refused.
func (s *sim) unpublish(f *ref) (resp *adminv1.UnpublishResponse) {
	o := s.expect(f, "", s.groups...)
	mayRefuse := func() bool { return o.overlapped || o.done } // a tombstone may have left the catalog
	s.carryOut(o, "unpublish "+f.name, mayRefuse, func() (err error) {
		resp, err = ask(s.hq(), (*process).Unpublish, &adminv1.UnpublishRequest{Ref: f.argument()})
		return err
	})
	return resp
}

// undo brings a deleted tag back, unless another action has changed its record.
func (s *sim) undo(f *ref, deleted *adminv1.UnpublishResponse) {
	hasChanged := func() bool { return f.record.GetRevision() != deleted.GetRevision() }
	if s.excused(noImage, s.is(hasChanged)) {
		return
	}
	mayRefuse := func() bool { return hasChanged() || f.deletedByRetention || s.images[deleted.GetDigest()].hadPurge() }
	s.carryOut(s.expect(f, deleted.GetDigest(), s.audience(f)...), "undo "+f.name, mayRefuse,
		send(s.hq(), (*process).Undo, &adminv1.UndoRequest{Ref: f.name}))
}
