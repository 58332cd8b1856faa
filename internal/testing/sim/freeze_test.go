package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// freezeImage freezes a group that has an image. The freeze runs out, or is thawed.
func freezeImage(s *sim, r *rand.Rand) action {
	g, lasts, thaws := pick(r, s.groups[1:]...), between(r, 20*time.Second, time.Minute), r.IntN(2) == 0
	what := fmt.Sprintf("freeze %s for %s, with a thaw: %v", g.path, lasts, thaws)
	a := s.onImage(r, what, s.givenTo(g), func(img *image) {
		end := s.freeze(g, lasts, thaws)
		defer s.touch(img, verbFreeze)()
		end()
	})
	a.locks = g.freezeLocks()
	return a
}

// wipeFrozenSite freezes a group that has not got the last push yet. Then one of its sites loses its registry, and perhaps
// its agent's data.
func wipeFrozenSite(s *sim, r *rand.Rand) action {
	t, path := pick(r, withRegistry(s.sites[len(s.hq().sites):])...), pick(r, "", "", wholeDataDir)
	g := t.group
	what := fmt.Sprintf("freeze %s behind a push to %%s, and wipe %s with its agent's data: %v", g.path, t.name, path != "")
	a := s.onRef(r, what, func(f *ref) {
		signed := s.drawImage(r, f, 1<<10)
		s.pushOrPublish(r, f, s.register(signed.sign()))
		s.sleep(5 * time.Second)
		lift := s.limitLink(g, 0)
		s.sleep(time.Second)
		s.pushOrPublish(r, f, s.newImage(r, f, 60<<10))
		s.sleep(time.Second)
		end := s.freeze(g, 90*time.Second, false) // longer than the time between two sweeps
		lift()
		s.sleep(between(r, 0, 10*time.Second))
		locks := []string{t.name, t.registryLock(), g.path + " data"}
		if s.tryLock(locks...) {
			t.lose(path, true, 0)
			s.unlock(locks...)
		} else {
			s.countExcuse(lockMissed)
		}
		end()
	})
	a.locks = slices.Concat(a.locks, g.freezeLocks(), []string{g.path + " budget"})
	return a
}

// freezeLocks returns what a freeze needs. Its end is a time of day.
func (g *group) freezeLocks() []string { return []string{g.path + " freeze", shared(trueClocks)} }

// freeze freezes a group. end waits until the time is over, and then thaws the group if that is wanted.
func (s *sim) freeze(g *group, lasts time.Duration, thaws bool) (end func()) {
	s.locked(func() { g.freezing = true })
	var until time.Time
	s.whileDataIsSafe(g, func() {
		s.command(g, "freeze "+g.path, func() error {
			until = time.Now().Add(lasts)
			req := &adminv1.SetFreezeRequest{Group: g.path, Reason: "test", Until: timestamppb.New(until)}
			if thaws {
				req.Until = timestamppb.New(until.Add(time.Hour))
			}
			_, err := ask(g, (*process).SetFreeze, req)
			return err
		})
		s.say("%s is frozen", g.path)
		s.locked(func() { g.frozenFrom, g.frozenUntil = time.Now(), until })
		s.until("the groups above know of the freeze of "+g.path, func() error {
			if time.Now().After(until) {
				return nil
			}
			return g.checkFreezeReported(true)
		})
	})
	return func() {
		s.sleep(time.Until(until))
		if thaws {
			s.whileDataIsSafe(g, func() {
				s.thaw(g)
				s.until("the groups above know of the thaw of "+g.path, func() error { return g.checkFreezeReported(false) })
			})
		}
		s.locked(func() { g.freezing, g.thawed = false, time.Now() })
	}
}

// thaw ends a freeze. A group that has lost its data needs its parent for that, so a fault above explains an error, too.
func (s *sim) thaw(g *group) {
	s.until("thaw "+g.path, func() error {
		began := time.Now()
		_, err := ask(g, (*process).SetFreeze, &adminv1.SetFreezeRequest{Group: g.path, Thaw: true})
		s.mu.Lock()
		defer s.mu.Unlock()
		if !s.excused(errorByFault, status.Code(err) == codes.Unavailable && g.pathImpairedSince(began)) {
			s.checkError(g, "thaw", began, err)
		}
		return err
	})
}

// whileDataIsSafe calls f while no member of a group loses its data. A freeze or a thaw that the group has not reported
// yet would be lost with it, as the manual says.
func (s *sim) whileDataIsSafe(g *group, f func()) {
	defer s.lock(shared(g.path + " data"))()
	f()
}

// checkFreezeReported returns an error unless all members of the groups above know whether g is frozen.
func (g *group) checkFreezeReported(frozen bool) error {
	isActive := func(f *catalogv1.Freeze) bool {
		return f.GetGroup() == g.path && f.GetUntil().AsTime().After(time.Now())
	}
	for above := g.parent; above != nil; above = above.parent {
		var members []*site
		g.sites[0].s.locked(func() { members = above.sites }) // a standby may take over
		for _, t := range members {
			p := t.running()
			if p == nil || p.alive.Err() != nil || p.supervisor.Agent() == nil {
				return fmt.Errorf("%s is down", t.name)
			}
			if slices.ContainsFunc(p.supervisor.Agent().Node.Catalog().FreezesBelow(), isActive) != frozen {
				return fmt.Errorf("%s does not", t.name)
			}
		}
	}
	return nil
}

// frozenSince reports whether a freeze may have applied to the group since a time. s.mu is held.
func (g *group) frozenSince(since time.Time) bool {
	return g != nil && (g.freezing || g.thawed.Add(aftermath).After(since) || g.parent.frozenSince(since))
}

// missesThaw reports whether the site still has the freeze of a province that it bypasses. s.mu is held.
func (t *site) missesThaw() bool {
	return t.group.mayFallBack() && t.group.parent.frozenSince(t.s.began) && t.knows(isFrozen)
}

// hasLostFrozenTag reports whether a fault has removed a tag that the site must keep during a freeze. s.mu is held.
func (t *site) hasLostFrozenTag(f *ref) bool {
	hasAlwaysExisted := func(frozen *group) bool { return !f.wantedSince(t.group, "", frozen.frozenFrom) }
	return f.lost[t] && t.shows(f) == "" && slices.ContainsFunc(t.group.frozenBy(), hasAlwaysExisted)
}

func isFrozen(snap *catalog.Snapshot) bool { return len(snap.Freezes(time.Now())) > 0 }

// frozenBy returns the groups whose freezes certainly apply to this one now. s.mu is held.
func (g *group) frozenBy() (groups []*group) {
	for ; g != nil; g = g.parent {
		if time.Now().Before(g.frozenUntil) {
			groups = append(groups, g)
		}
	}
	return groups
}

// knowsFreeze reports whether the site is frozen, and has heard of that. s.mu is held.
func (t *site) knowsFreeze() bool {
	return len(t.group.frozenBy()) > 0 && t.knows(isFrozen)
}

// checkFrozen checks the move of a tag to the value with an index. A frozen site shows nothing that was published
// after the start of the freeze. Once it knows of the freeze, it only puts back what it has lost. s.mu is held.
func (t *site) checkFrozen(f *ref, index int) {
	s, g := t.s, t.group
	digest := f.values[g][index]
	for _, frozen := range g.frozenBy() {
		isNew := f.times[g][index].After(frozen.frozenFrom)
		if isNew && !s.excused(freezeBypassed, frozen != g && g.mayFallBack()) {
			s.violated("frozen: %s has moved %s to %s during the freeze of %s", t.name, f, short(digest), frozen.path)
		}
		if !f.lost[t] || digest == "" {
			continue
		}
		s.reach(frozenTagRefilled)
		if !f.wantedSince(g, digest, frozen.frozenFrom) && len(s.images[digest].signed) > 0 {
			s.reach(frozenBehindRefilled)
		}
	}
	putsBack := digest == t.lastShown(f)
	if putsBack || !t.knowsFreeze() {
		return
	}
	wasMissing := f.lost[t] || t.lastMove(f) == ""
	hasForgotten := slices.ContainsFunc(t.registryUsers(), func(user *site) bool {
		return slices.ContainsFunc(g.frozenBy(), func(frozen *group) bool { return user.forgotSince(frozen.frozenFrom) })
	})
	if !s.excused(newMachineAhead, wasMissing && hasForgotten) {
		s.violated("frozen: %s has moved %s from %s to %s, although it knows of a freeze", t.name, f, short(t.lastMove(f)), short(digest))
	}
}
