package sim

import (
	"bytes"
	"compress/gzip"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// movingRefs are the tags that are pushed many times, and deleted.
var movingRefs = []string{"app/web:latest", "app/web:beta", "app/api:latest", "secret/keys:latest"}

// onRef returns an action on one of the moving tags.
func (s *sim) onRef(r *rand.Rand, what string, do func(*ref)) action {
	name := pick(r, movingRefs...)
	return action{what: fmt.Sprintf(what, name), locks: []string{name}, do: func() { do(s.ref(name)) }}
}

func pushNew(s *sim, r *rand.Rand) action {
	name := fmt.Sprintf("%s:v%d", pick(r, "app/web", "app/db", "secret/keys"), r.Uint32())
	return action{what: "push the new tag " + name, do: func() {
		f := s.ref(name)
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

func pushBack(s *sim, r *rand.Rand) action {
	return s.onRef(r, "push an earlier image to %s", func(f *ref) {
		var img *image
		if s.locked(func() { img = s.images[pick(r, f.values[s.hq()]...)] }); img != nil {
			s.pushOrPublish(r, f, img)
		}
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
		if s.hq().registries < 2 || s.hq().shared {
			return
		}
		at, leave := s.enter(r, f, 2)
		defer leave()
		first, second := s.newImage(r, f, layerSize(r)), s.newImage(r, f, layerSize(r))
		defer s.keep(first.top.Digest)()
		defer s.keep(second.top.Digest)()
		for _, img := range []*image{first, second, first, second} { // both orders, and a push that is put back
			s.expect(f, img.top.Digest, s.groups...)
		}
		at[0].push(f, first)
		s.sleep(apart)
		at[1].push(f, second)
		winner, listed := "", false
		// An agent may put the first image over the second, and learn of that push only from its notification.
		s.until("durable: the later push to "+f.name+" wins, or is listed as a conflict", func() error {
			winner = at[0].shows(f)
			if err := errors.Join(unless(at[1].shows(f) == winner, "the registries differ"), s.inCatalog(f, winner)); err != nil {
				return err
			}
			losers, err := s.losers(f)
			if listed = listed || slices.Contains(losers, second.top.Digest); len(losers) > 0 {
				_, err = ask(s.hq(), (*process).SettleConflict, &adminv1.SettleConflictRequest{Ref: f.name, Keep: winner})
			}
			return errors.Join(err, unless(winner == second.top.Digest || listed, "it has lost in silence"))
		})
		s.say("%s wins at %s", short(winner), f.name)
		s.expect(f, winner, s.groups...)
		s.settle(f)
	})
	a.locks = append(a.locks, trueClocks)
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

func unpublish(s *sim, r *rand.Rand) action {
	undo, after, what := r.IntN(2) == 0 && s.holds == 0, between(r, 0, 20*time.Second), "unpublish %s"
	if undo {
		what += ", and undo that after " + after.String()
	}
	return s.onRef(r, what, func(f *ref) {
		was := s.current(f)
		if was == "" {
			return
		}
		defer s.keep(was)()
		if s.unpublish(f, f.name); !undo {
			return
		}
		s.sleep(after)
		s.expect(f, was, s.groups...)
		s.until("undo "+f.name, func() error {
			_, err := ask(s.hq(), (*process).Undo, &adminv1.UndoRequest{Ref: f.name})
			return unless(err == nil || s.inCatalog(f, was) == nil, "%v", err) // an earlier attempt may have worked
		})
		s.settle(f)
	})
}

// pin pins an image, and moves its tag on. Each registry shows a pin as a tag, so all checks of tags apply.
func pin(s *sim, r *rand.Rand) action {
	ends, after, what := r.IntN(2) == 0, between(r, 0, 20*time.Second), "push to %s, pin that, and push again"
	if ends {
		what += "; unpublish the pin after " + after.String()
	}
	return s.onRef(r, what, func(f *ref) {
		s.pushOrPublish(r, f, s.newImage(r, f, layerSize(r)))
		unpin := s.pin(f)
		s.pushOrPublish(r, f, s.newImage(r, f, layerSize(r)))
		if ends {
			s.sleep(after)
			unpin()
		}
	})
}

// pin pins the current image of a tag.
func (s *sim) pin(f *ref) (unpin func()) {
	var img *image
	s.locked(func() { img = s.images[f.last(s.hq())] })
	name, pinned := f.repo+"@"+img.top.Digest, s.ref(img.pinName())
	s.expect(pinned, img.top.Digest, s.groups...)
	s.until("pin "+name, func() error {
		_, err := ask(s.hq(), all((*process).Publish), &adminv1.PublishRequest{Ref: name})
		return err
	})
	s.settle(pinned)
	return func() { s.unpublish(pinned, name) }
}

// unpublish deletes a ref, which the command knows by a name.
func (s *sim) unpublish(f *ref, name string) {
	s.expect(f, "", s.groups...)
	s.until("unpublish "+name, func() error {
		_, err := ask(s.hq(), (*process).Unpublish, &adminv1.UnpublishRequest{Ref: name})
		return err
	})
	s.settle(f)
}

// deleteInRegistry deletes a tag at headquarters. As in Harbor there is no webhook, so a sweep must find it.
func deleteInRegistry(s *sim, r *rand.Rand) action {
	if s.expires {
		return expire(s, r)
	}
	return s.onRef(r, "delete %s in a registry of headquarters", func(f *ref) {
		at, leave := s.enter(r, f, 1)
		defer leave()
		// An agent that has not seen the tag yet can't tell a deletion from a delivery that is still to come.
		s.until(at[0].name+" is synced", func() error { return s.reportedSynced(at[0]) })
		defer s.keep(s.current(f))()
		s.expect(f, "", s.groups...)
		s.say("%s is deleted at %s", f.name, at[0].name)
		at[0].registry.deleteTag(f.repo, f.tag)
		s.settle(f)
	})
}

// enter waits for n registries of headquarters that are open to clients and show a ref's current value. They lose
// no data until leave is called, since fanout promises nothing for a push that is not published yet.
func (s *sim) enter(r *rand.Rand, f *ref, n int) (at []*site, leave func()) {
	sites := withRegistry(s.hq().sites)
	r.Shuffle(len(sites), func(i, j int) { sites[i], sites[j] = sites[j], sites[i] })
	s.until("registries of headquarters show "+f.name, func() error {
		for _, t := range sites {
			unsure := false
			if s.locked(func() { unsure = t.unsure }); unsure && s.reportedSynced(t) == nil {
				s.locked(func() { t.unsure = time.Since(t.moved) < time.Second })
			}
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		at = slices.DeleteFunc(slices.Clone(sites), func(t *site) bool {
			return t.closed > 0 || t.broken.Load() || t.unsure && f.changes > 0 || t.shows(f) != f.last(s.hq())
		})
		if len(at) < n {
			return fmt.Errorf("only %d of them do", len(at))
		}
		at = at[:n]
		for _, t := range at {
			t.clients++
		}
		return nil
	})
	return at, func() {
		s.locked(func() {
			for _, t := range at {
				t.clients--
			}
		})
	}
}

// push pushes an image as a client does, the tag last. It tries again until the registry has accepted it.
func (t *site) push(f *ref, img *image) {
	s, c := t.s, t.registry.Client()
	defer c.CloseIdle()
	s.until("push to "+t.name, func() error {
		for _, digest := range slices.Sorted(maps.Keys(img.blobs)) {
			if _, err := c.PushBlob(s.ctx, f.repo, digest, registrytest.Whole(img.blobs[digest])); err != nil {
				return err
			}
		}
		for _, m := range slices.Concat(img.parts, img.signed) {
			if err := c.PutManifest(s.ctx, f.repo, m.Digest, m); err != nil {
				return err
			}
		}
		return c.PutManifest(s.ctx, f.repo, f.tag, img.top)
	})
	s.say("%s is pushed to %s as %s", short(img.top.Digest), t.name, f.name)
}

// audience returns the groups that show a push to a ref.
func (s *sim) audience(f *ref) []*group {
	if strings.HasPrefix(f.repo, stagedProject) {
		return s.groups[:1]
	}
	return s.groups
}

func (s *sim) pushOrPublish(r *rand.Rand, f *ref, img *image) {
	if r.IntN(3) == 0 {
		s.publish(r, f, img)
	} else {
		s.push(r, f, img)
	}
}

// push pushes an image, and waits until the catalog has it.
func (s *sim) push(r *rand.Rand, f *ref, img *image) {
	at, leave := s.enter(r, f, 1)
	defer leave()
	s.expect(f, img.top.Digest, s.audience(f)...)
	at[0].push(f, img)
	s.settle(f)
}

// publish pushes an image and confirms it with the command publish. It returns the site of the push.
func (s *sim) publish(r *rand.Rand, f *ref, img *image) *site {
	at, leave := s.enter(r, f, 1)
	defer leave()
	pushed, isNew := time.Now(), s.current(f) != img.top.Digest
	if !isNew { // it counts the copies of the earlier push, until an agent reports their loss
		pushed = img.made
	}
	s.expect(f, img.top.Digest, s.audience(f)...)
	at[0].push(f, img)
	s.until("publish "+f.name+" at "+at[0].name, func() error {
		ctx, cancel := s.call()
		defer cancel()
		progress, err := all((*process).Publish)(at[0].running(), ctx, &adminv1.PublishRequest{Ref: f.name})
		if err != nil {
			return err
		}
		done := progress[len(progress)-1]
		if done.GetDigest() != img.top.Digest {
			s.fail("durable: %s was pushed to %s, but publish confirms %v", short(img.top.Digest), at[0].name, done)
		}
		if n := s.copiesSince(pushed, img); n < min(2, s.hq().registries) {
			s.fail("durable: publish has succeeded, but only %d registries have the image: %v", n, done)
		}
		if s.hq().shared && done.GetCopies() != 1 {
			s.fail("durable: publish counts %d copies in one registry: %v", done.GetCopies(), done)
		}
		if n := s.logsSince(pushed); isNew && n <= len(s.hq().sites)/2 {
			s.fail("durable: publish has succeeded, but only %d members could write their log: %v", n, done)
		}
		s.locked(func() { f.changing, f.revision = false, done.GetRevision() })
		return nil
	})
	return at[0]
}

// copiesSince returns how many registries of headquarters have an image, or may have lost it since a time.
func (s *sim) copiesSince(since time.Time, img *image) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range withRegistry(s.hq().sites) {
		if t.lacks(img) == nil || !t.wiped.Before(since) {
			n++
		}
	}
	return n
}

// logsSince returns how many members of headquarters could write their raft log at any moment since a time.
func (s *sim) logsSince(since time.Time) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.hq().sites {
		if t.logFull.IsZero() || !t.logFull.Before(since) {
			n++
		}
	}
	return n
}

// settle waits until the catalog has the ref's current value.
func (s *sim) settle(f *ref) {
	want := s.current(f)
	s.until("the catalog has "+f.name+" as "+short(want), func() error { return s.inCatalog(f, want) })
	s.locked(func() { f.changing = false })
}

// inCatalog returns an error unless headquarters' catalog has a digest for a ref, and notes its revision.
func (s *sim) inCatalog(f *ref, digest string) error {
	rec, err := s.record(f)
	if err != nil {
		return err
	}
	if rec != nil {
		s.locked(func() { f.revision = rec.GetRevision() })
	}
	has := rec.GetDigest()
	if rec.GetDeleted() || rec.GetExpired() {
		has = ""
	}
	return unless(has == digest, "it has %s", short(has))
}

// record returns what headquarters' catalog has for a ref, or nil.
func (s *sim) record(f *ref) (*adminv1.ImagesResponse, error) {
	records, err := ask(s.hq(), all((*process).Images), &adminv1.ImagesRequest{Repository: f.repo, All: true})
	for _, rec := range records {
		if rec.GetRef() == f.name {
			return rec, nil
		}
	}
	return nil, err
}

// losers returns the digests that are listed as having lost a conflict over a ref.
func (s *sim) losers(f *ref) (digests []string, err error) {
	resp, err := ask(s.hq(), (*process).Conflicts, &adminv1.ConflictsRequest{})
	for _, c := range resp.GetConflicts() {
		if c.GetRef() == f.name {
			digests = append(digests, c.GetLoser().GetDigest())
		}
	}
	return digests, err
}
