package sim

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// enter waits for n registries of headquarters that are open to clients and show a ref's current value. They lose
// no data until leave is called, since fanout promises nothing for a push that is not published yet.
func (s *sim) enter(r *rand.Rand, f *ref, n int) (at []*site, leave func()) {
	return s.enterIf(r, f, n, func(t *site) bool { return !s.excused(masterAvoided, t.lags(f)) })
}

// lags reports whether the site's agent may take a push to a ref for a rival of its last value. s.mu is held.
func (t *site) lags(f *ref) bool {
	// A new headquarters has no earlier value. If the image is lost, the site is never synced before this push.
	last := f.last(t.group)
	isLost := t.s.restored && last != "" && t.s.isNowhere(last)
	if isLost || f.restored && t.shows(f) == "" {
		return false
	}
	isUnsure, isBehind := t.unsure && f.changes > 0, !t.isCurrent(f) && !f.restored
	return isUnsure || isBehind
}

// enterIf is enter with another condition, which is called with s.mu held.
func (s *sim) enterIf(r *rand.Rand, f *ref, n int, fits func(*site) bool) (at []*site, leave func()) {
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
			return t.closed > 0 || t.broken.Load() || !fits(t)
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

func (t *site) push(f *ref, img *image) { t.s.pushTo(t, f, img) }

// pushTo pushes an image as a client does, the tag last. It tries again until the registry has accepted it.
func (s *sim) pushTo(t *site, f *ref, img *image) {
	c := t.registry.Client()
	defer c.CloseIdle()
	s.locked(func() { f.pushing[t.registry] = img.top.Digest })
	defer s.locked(func() { delete(f.pushing, t.registry) })
	s.command(t.group, "push to "+t.name, func() error {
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
	if isStaged(f.repo) {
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
func (s *sim) push(r *rand.Rand, f *ref, img *image) { s.pushAnd(r, f, img, func(*site, *order) {}) }

// publish pushes an image and confirms it with the command publish. It returns the site of the push.
func (s *sim) publish(r *rand.Rand, f *ref, img *image) *site {
	began := time.Now()
	return s.pushAnd(r, f, img, func(at *site, o *order) { at.confirm(o, img, began) })
}

// pushAnd pushes an image, calls then, and waits for the result of the push. It returns the site of the push.
func (s *sim) pushAnd(r *rand.Rand, f *ref, img *image, then func(*site, *order)) *site {
	// The model can judge a push to a lagging master only if its image is new, and the clocks are true.
	mayLag := s.is(func() bool { return img.orders == 0 && !s.hq().jumped && s.locks[trueClocks] == 0 })
	at, leave := s.enterIf(r, f, 1, func(t *site) bool {
		followsBalancer := t.offered && mayLag
		return t.getsClients() && (followsBalancer || !s.excused(masterAvoided, t.lags(f)))
	})
	defer leave()
	o := s.expect(f, img.top.Digest, s.audience(f)...)
	defer s.closeOrders(o)
	s.locked(func() {
		if at[0].offered && at[0].lags(f) && f.changes > 1 {
			s.reach(pushedAtLaggingMaster)
			o.rival, o.overlapped = true, true
		}
		img.pushes++
		img.pushed = time.Now()
		if img.purged {
			s.reach(purgedImagePushed)
		}
		if slices.ContainsFunc(f.rollouts, (*rollout).isActive) {
			s.reach(pushDuringRollout)
		}
	})
	defer s.locked(func() { img.pushes-- })
	s.pushTo(at[0], f, img)
	then(at[0], o)
	at[0].awaitPush(o, img)
	return at[0]
}

// awaitPush waits until a push is published. One that overlaps another order may lose, but a new image never in silence.
func (t *site) awaitPush(o *order, img *image) {
	s, f, listed := o.client, o.ref, false
	s.until(fmt.Sprintf("the push of %s to %s is published", img, f), func() error {
		if slices.Contains(s.losers(f), o.digest) && s.is(func() bool { return o.overlapped }) {
			listed = true
			s.settleConflict(f)
			return errors.New("it is listed as a conflict")
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.fulfills(o) {
			return nil
		}
		if t.shows(f) == o.digest {
			return fmt.Errorf("the catalog has %s", short(f.last(s.hq())))
		}
		lostToOrder := o.overlapped && slices.Contains(f.values[s.hq()], o.digest)
		isOvertaken := lostToOrder || img.purgeChanged.After(o.opened)
		return unless(o.done || listed || s.excused(pushOvertaken, isOvertaken), "%s has lost it", t.name)
	})
}

// confirm runs publish for a push, and checks that its success is durable.
func (t *site) confirm(o *order, img *image, began time.Time) {
	s, f := o.client, o.ref
	var done *adminv1.PublishResponse
	mayRefuse := func() bool { return o.overlapped || img.purgeChanged.After(o.opened) }
	succeeded := s.attempt(s.hq(), "publish "+f.name+" at "+t.name, mayRefuse, func() error {
		progress, err := ask(t.alone(), all((*process).Publish), &adminv1.PublishRequest{Ref: f.name + "@" + o.digest})
		if err == nil {
			done = progress[len(progress)-1]
		}
		return err
	})
	if !succeeded {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if done.GetDigest() != o.digest || !o.done {
		s.violated("durable: %s was pushed to %s, but publish confirms %v", img, t.name, done)
	}
	delivered := began
	if o.repeats { // the copies may be from an earlier push, until the next sweep
		delivered = began.Add(-unnoticedLoss)
	}
	if n := s.confirmedCopies(img, delivered); n < min(2, s.hq().registries) {
		s.violated("durable: publish has succeeded, but only %d registries have the image: %v", n, done)
	}
	if s.hq().shared && done.GetCopies() != 1 {
		s.violated("durable: publish counts %d copies in one registry: %v", done.GetCopies(), done)
	}
	if n := s.logsSince(began); img.orders == 1 && n <= len(s.hq().sites)/2 {
		s.violated("durable: publish has succeeded, but only %d members could write their log: %v", n, done)
	}
}

// confirmedCopies returns how many registries of headquarters have an image, or had all of it since a time. s.mu is
// held.
func (s *sim) confirmedCopies(img *image, since time.Time) (n int) {
	for _, t := range withRegistry(s.hq().sites) {
		if t.lacks(img) == nil || s.excused(copyDestroyed, !t.destroyed[img].Before(since)) ||
			s.excused(purgeUnderWay, img.purged) {
			n++
		}
	}
	return n
}

// logsSince returns how many members of headquarters could write their raft log at any moment since a time. s.mu is held.
func (s *sim) logsSince(since time.Time) (n int) {
	for _, t := range s.hq().sites {
		if t.logFull.IsZero() || !t.logFull.Before(since) {
			n++
		}
	}
	return n
}

// inCatalog returns an error unless headquarters' catalog has a digest for a ref.
func (s *sim) inCatalog(f *ref, digest string) error {
	has := s.current(f)
	return unless(has == digest, "the catalog has %s", short(has))
}

// losers returns the digests that are listed as having lost a conflict over a ref.
func (s *sim) losers(f *ref) (digests []string) {
	s.locked(func() { digests = s.losersLocked(f) })
	return digests
}

func (s *sim) losersLocked(f *ref) (digests []string) {
	for c := range s.catalog.Conflicts(catalog.Ref{Repository: f.repo, Tag: f.tag}) {
		digests = append(digests, c.GetTarget().GetDigest())
	}
	return digests
}

// settleConflict keeps the image that the catalog has.
func (s *sim) settleConflict(f *ref) {
	s.countExcuse(conflictSettled)
	keep := s.current(f)
	mayRefuse := func() bool { return len(s.losersLocked(f)) == 0 || f.last(s.hq()) != keep }
	s.attempt(s.hq(), "settle the conflict over "+f.name, mayRefuse,
		send(s.hq(), (*process).SettleConflict, &adminv1.SettleConflictRequest{Ref: f.name, Keep: keep}))
}
