package sim

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// checkMove is called for every tag that moves in the site's registry, before the agent learns of its success.
func (t *site) checkMove(name, digest string) {
	s := t.s
	repo, tag, _ := strings.Cut(name, ":")
	if strings.HasPrefix(repo, "fanout/") { // the agent's marker
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	f, img := s.refs[name], s.images[digest]
	switch {
	case t.isSpare():
	case digest == "" && registry.IsHoldTag(tag): // a hold ends, also after the subscription has
	case !t.group.demands(repo) && !s.excused(demandChanges, t.group.wavers) && !t.appliesHeldDeletion(f, digest):
		s.violated("least reach: %s has written %s, to which it does not subscribe", t.name, name)
	case registry.IsHoldTag(tag) && s.isPlatform(repo, digest): // an agent that does not know the index holds what runs
	case digest != "" && (img == nil || img.repo != repo):
		s.violated("unchanged: %s shows %s as %s, which nobody has pushed", t.name, name, digest)
	case registry.IsHoldTag(tag):
	case f == nil:
		s.violated("least reach: %s shows %s as %s, which was not published", t.name, name, short(digest))
	case s.excused(onlyInBackup, f.onlyAtHeadquarters):
	case t.group.parent == nil && f.pushing[t.registry] == "" && s.mayReturnAs(f, digest):
		f.shown[t] = append(f.shown[t], digest)
	default:
		s.note("%s shows %s as %s", t.name, name, short(digest))
		t.checkMoveOf(f, digest)
		f.shown[t], f.lost[t], t.moved = append(f.shown[t], digest), false, time.Now()
		delete(f.lapsed, t)
	}
}

// appliesHeldDeletion reports whether a move is the deletion of a tag that headquarters has deleted, and that a freeze
// has kept beyond the end of the group's subscription. The site still owes that deletion. s.mu is held.
func (t *site) appliesHeldDeletion(f *ref, digest string) bool {
	g := t.group
	isOrderedDeletion := digest == "" && f != nil && f.last(g) == ""
	return isOrderedDeletion && !g.settled.IsZero() && g.frozenSince(g.settled)
}

// checkMoveOf checks the move of a tag that the model knows. s.mu is held.
func (t *site) checkMoveOf(f *ref, digest string) {
	s, g, img := t.s, t.group, t.s.images[digest]
	if img != nil && t.lacks(img) != nil && !s.excused(purgeUnderWay, t.mayPurge(img)) {
		s.violated("complete: %s has moved, but %v", f, t.lacks(img))
	}
	isClient := digest != "" && f.pushing[t.registry] == digest
	if isClient {
		if digest != f.last(g) {
			f.pushedOver[t] = len(f.values[g])
		}
		return
	}
	defer delete(f.pushedOver, t)
	knowsExpiry := f.expired[g] && !f.restored && t.knowsRevision(f.record.GetRevision())
	steps := slices.Index(f.values[g][f.reached[t]:], digest)
	switch {
	case digest == "" && s.excused(purgeUnderWay, t.mayPurge(s.images[t.lastMove(f)])):
		f.countsUntil[t] = time.Now().Add(concurrentRemoval)
	case digest == "" && g.trims && !f.isPin():
		t.checkRemoval(f)
	case t.recoversPush(f, digest):
	case !slices.Contains(f.values[g], digest):
		s.violated("least reach: %s shows %s as %s, which was not published for it", t.name, f, short(digest))
	case steps < 0 && f.lost[t] && digest == t.lastMove(f): // a city that was away during a restore gets back what it had
	case steps < 0:
		s.violated("monotonic: %s has moved %s back to %s, from number %d of %v",
			t.name, f, short(digest), f.reached[t], shorts(f.values[g]))
	case t.overwritesPush(f, digest):
		s.violated("monotonic: %s has replaced a newer push to %s with %s", t.name, f, short(digest))
	case knowsExpiry && !g.frozenSince(time.Now()): // a frozen site gets back what it had
		s.violated("least reach: %s has moved %s, although it knows that the tag has expired", t.name, f)
	default:
		f.reached[t] += steps
		t.checkFrozen(f, f.reached[t])
	}
}

// recoversPush reports whether the agent puts back a client's push that one of its deliveries has replaced. s.mu is held.
func (t *site) recoversPush(f *ref, digest string) bool {
	isOpen := func(o *order) bool { return o.digest == digest && o.overlapped }
	return t.group.parent == nil && digest != "" && digest != f.last(t.group) &&
		slices.Contains(f.shown[t], digest) && slices.ContainsFunc(f.orders, isOpen)
}

// overwritesPush reports whether a digest is older than an unpublished push at the site. If that push overlaps an order
// that has taken effect elsewhere, its own action checks the result. s.mu is held.
func (t *site) overwritesPush(f *ref, digest string) bool {
	mayLose := func(o *order) bool { return o.rival || o.overlapped && (len(f.rollouts) > 0 || digest == "") }
	return !slices.Contains(f.values[t.group][f.pushedOver[t]:], digest) && !slices.ContainsFunc(f.orders, mayLose)
}

// watch runs the checks that no move of a tag triggers, until the run ends.
func (s *sim) watch() {
	ctx, stop := context.WithCancel(s.ctx)
	var checks sync.WaitGroup
	defer s.background.Go(checks.Wait)
	s.stopWatching = func() {
		stop()
		checks.Wait()
	}
	every := func(interval time.Duration, check func(*rand.Rand)) {
		r := s.hq().sites[0].host.Env().Rand
		checks.Go(func() {
			for wait.Sleep(ctx, between(r, 0, 2*interval)) {
				check(r)
			}
		})
	}
	every(2*time.Second, s.checkTree)
	every(time.Second, s.checkWhere)
	every(4*time.Second, s.checkWhy)
	every(10*time.Second, s.checkCatalog)
	every(time.Second, s.checkSpool)
	every(time.Second, s.checkServes)
	every(3*time.Second, s.checkPullable)
	every(5*time.Second, func(r *rand.Rand) {
		pick(r, s.sites...).readCounters()
		s.checkLinks()
	})
}

// rearrange changes which machines the tree has, while no check runs.
func (s *sim) rearrange(change func()) {
	s.stopWatching()
	s.locked(change)
	s.watch()
}

// asked returns the agent for a question, which is most often one of headquarters.
func (s *sim) asked(r *rand.Rand) *site { return pick(r, pick(r, s.hq().sites, s.sites)...) }

// settled returns a function that reports whether a ref has had no change under way from now until it is called,
// and is part of a revision. s.mu is held for that call.
func (s *sim) settled() func(f *ref, revision uint64) bool {
	before := map[*ref]int{}
	s.locked(func() {
		for _, f := range s.refs {
			if !f.isChanging() {
				before[f] = f.changes
			}
		}
	})
	return func(f *ref, revision uint64) bool {
		changes, ok := before[f]
		return ok && changes == f.changes && revision >= f.record.GetRevision()
	}
}

// checkTree checks that a site is called synced only if it is, and that a group knows only its subtree.
func (s *sim) checkTree(r *rand.Rand) {
	at, settled, began := s.asked(r), s.settled(), time.Now()
	ctx, cancel := s.call()
	defer cancel()
	trees, err := all((*process).Tree)(at.running(), ctx, &adminv1.TreeRequest{})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checkError(at.group, "tree", began, err)
	for _, tree := range trees {
		isSettled := func(f *ref) bool { return settled(f, tree.GetGroups()[0].GetRevision()) }
		for _, g := range tree.GetGroups() {
			if !at.group.covers(g.GetGroup()) {
				s.violated("least reach: %s reports about %s", at.name, g.GetGroup())
			}
			for _, m := range g.GetMembers() {
				t := s.site(m.GetSite())
				if t.isSpare() {
					continue
				}
				t.checkListed(at.group, tree, m, began)
				if m.GetState() != "synced" || t.registry == nil {
					continue
				}
				err := t.checkSynced(isSettled)
				if at.group == s.hq() {
					err = errors.Join(err, t.checkSyncedAfterRestore(at))
				}
				if err != nil {
					s.violated("explained: %s reports %s as synced, but %v: %v", at.name, t.name, err, m)
				}
			}
		}
	}
}

// checkSynced returns an error if the site must not be called synced. s.mu is held.
func (t *site) checkSynced(isSettled func(*ref) bool) error {
	s, g := t.s, t.group
	for _, f := range s.allRefs() {
		isExplained := t.shows(f) == f.last(g) || t.mayLagBehind(f) || s.excused(reportOverlaps, !isSettled(f))
		if !isExplained {
			return fmt.Errorf("it shows %s as %s, not %s", f, short(t.shows(f)), short(f.last(g)))
		}
	}
	return nil
}

// mayLagBehind reports whether the site may be synced although it does not show a ref's last value. s.mu is held.
func (t *site) mayLagBehind(f *ref) bool {
	s, g := t.s, t.group
	switch {
	case !t.mustShow(f), t.mayNotKnow(f):
	case s.excused(lossUnnoticed, t.mayNotHaveNoticedLoss(f)):
	case s.excused(frozenSynced, g.frozenSince(time.Now()) && !t.hasLostFrozenTag(f)):
	case s.excused(freezeBypassed, t.missesThaw()):
	case s.excused(trimmedTag, t.mayRemove(f)):
	default:
		return false
	}
	return true
}

// mayNotHaveNoticedLoss reports whether a fault has removed a tag, and the site has had no undisturbed sweep since.
// s.mu is held.
func (t *site) mayNotHaveNoticedLoss(f *ref) bool {
	isRecent := time.Now().Before(f.countsUntil[t])
	return f.lost[t] && (isRecent || t.group.pathImpairedSince(time.Now().Add(-unnoticedLoss)))
}

// checkSyncedAfterRestore returns an error if a member of a restored headquarters must not call the site synced. The
// model does not know the new revision of a restored tag, but it knows what the site's province had. s.mu is held.
func (t *site) checkSyncedAfterRestore(reader *site) error {
	s, g := t.s, t.group
	epoch := s.catalog.Position().GetEpoch()
	hasEpoch := func(snap *catalog.Snapshot) bool { return snap.Position().GetEpoch() == epoch }
	if !s.restored || g.parent == nil || !reader.knows(hasEpoch) {
		return nil
	}

	// A member that has just started or lost its data has no catalog yet.
	hasOtherEpoch := func(snap *catalog.Snapshot) bool { return snap.Position().GetEpoch() != "" && !hasEpoch(snap) }
	if t.knows(hasOtherEpoch) && !g.pathImpairedSince(time.Now()) {
		return errors.New("it has not followed the restore")
	}

	// A province returns its records before it follows the restore. Until then, only a city with a fallback parent can follow.
	hasFollowed := func(member *site) bool { return member.knows(hasEpoch) }
	hasPassedProvince := g.fallback && !slices.ContainsFunc(g.parent.sites, hasFollowed)

	for _, f := range s.allRefs() {
		if !f.restored || len(f.orders) > 0 {
			continue
		}
		isAsNewAsProvince := slices.Contains(f.values[g][f.survives[g]:], t.shows(f))
		if !isAsNewAsProvince && !t.mayLagBehind(f) && !s.excused(provinceUnheard, hasPassedProvince) {
			return fmt.Errorf("it shows %s as %s, although its province had a later value of %v", f, short(t.shows(f)), shorts(f.values[g]))
		}
	}
	return nil
}

// checkWhere checks that a ref is called delivered only where it is.
func (s *sim) checkWhere(r *rand.Rand) {
	var refs []*ref
	if s.locked(func() { refs = s.allRefs() }); len(refs) == 0 {
		return
	}
	at, f, settled := s.asked(r), pick(r, refs...), s.settled()
	mayBeUnknown := func() bool {
		g, isDeleted := at.group, f.record == nil || catalog.Tombstone(f.record)
		mayBeLeftOut := g.trims || isSecret(f.repo) && (g.wavers || !g.demands(f.repo))
		return isDeleted || mayBeLeftOut || f.restored || !at.knowsRevision(f.record.GetRevision())
	}
	began, wasUnknown := time.Now(), s.is(mayBeUnknown)
	ctx, cancel := s.call()
	defer cancel()
	answers, err := all((*process).Where)(at.running(), ctx, &adminv1.WhereRequest{Ref: f.name, Reported: r.IntN(4) > 0})
	s.mu.Lock()
	defer s.mu.Unlock()
	isUnknown := status.Code(err) == codes.NotFound && (wasUnknown || mayBeUnknown() || at.group.pathImpairedSince(began))
	// A group that is cut off does not deny a ref that it lacks.
	isCutOff := status.Code(err) == codes.Unavailable && wasUnknown && at.group.pathImpairedSince(began)
	if !s.excused(unknownRef, isUnknown || isCutOff) {
		s.checkError(at.group, "where "+f.name, began, err)
	}
	for _, where := range answers {
		for _, claim := range where.GetSites() {
			s.checkClaim(at, f, claim, settled(f, where.GetRevision()))
		}
	}
}

// checkWhy is checkWhere for the answer of why about one site.
func (s *sim) checkWhy(r *rand.Rand) {
	var refs []*ref
	s.locked(func() { refs = filter(s.allRefs(), func(f *ref) bool { return f.record != nil }) })
	if len(refs) == 0 {
		return
	}
	at, t, f := pick(r, s.hq().sites...), pick(r, s.sites...), pick(r, refs...)
	settled, began := s.settled(), time.Now()
	ctx, cancel := s.call()
	defer cancel()
	why, err := at.running().Why(ctx, &adminv1.WhyRequest{Ref: f.name, Site: t.name})
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		mayBeUnknown := f.record == nil || catalog.Tombstone(f.record) || f.restored
		isExplained := s.excused(unknownRef, status.Code(err) == codes.NotFound && mayBeUnknown) ||
			s.excused(errorByFault, t.group.pathImpairedSince(began) && mayComeFromFault(err))
		if !isExplained {
			s.violated("explained: why %s %s fails without a fault that explains it: %v", f.name, t.name, err)
		}
		return
	}
	last := why.GetHops()[len(why.GetHops())-1]
	claim := &adminv1.SiteRef{Site: t.name, State: why.GetState(), Digest: last.GetDigest(), Reason: why.GetAnswer(),
		Offline: !last.GetLive(), LastSeen: last.GetLastContact()}
	s.checkClaim(at, f, claim, settled(f, why.GetRevision()))
}

// checkClaim checks what an agent says of a ref at a site. s.mu is held.
func (s *sim) checkClaim(at *site, f *ref, claim *adminv1.SiteRef, isSettled bool) {
	t, digest := s.site(claim.GetSite()), claim.GetDigest()
	if claim.GetState() != "delivered" || t.isSpare() || t.registry == nil || t.shows(f) == digest {
		return
	}
	// A report is old news, so the tag may have moved on, or a fault may have removed it.
	once := digest == "" || slices.Contains(f.shown[t], digest)
	lastSeen := claim.GetLastSeen().AsTime()
	isNewMachine := claim.GetOffline() && t.moved.After(lastSeen) && t.forgotSince(lastSeen)
	isExcused := !t.mustShow(f) || s.excused(reportOverlaps, !isSettled) ||
		s.excused(lossUnnoticed, t.mayNotHaveNoticedLoss(f)) || s.excused(newMachineAhead, isNewMachine && t.knows(isFrozen))
	if !once || !isExcused {
		s.violated("explained: %s reports %s as delivered, but the registry shows %s: %v",
			at.name, f.name, short(t.shows(f)), claim)
	}
}

// checkCatalog checks that a group has no record that neither it nor a group below it subscribes to.
func (s *sim) checkCatalog(r *rand.Rand) {
	at := pick(r, s.sites...)
	secrets, _ := at.secrets()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(secrets) > 0 && !at.group.demands(secrets[0]) && !s.excused(demandChanges, at.group.wavers) {
		s.violated("least reach: %s has the records of %v", at.name, secrets)
	}
}

// secrets returns the refs in the site's catalog that not all groups subscribe to. A group keeps its tombstones
// when it no longer subscribes, since a member may still have to apply them.
func (t *site) secrets() (refs []string, err error) {
	ctx, cancel := t.s.call()
	defer cancel()
	began := time.Now()
	records, err := all((*process).Images)(t.running(), ctx, &adminv1.ImagesRequest{All: true, Local: true})
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	t.s.checkError(t.group, "images", began, err)
	for _, rec := range records {
		if isSecret(rec.GetRef()) && !t.s.excused(tombstoneStays, rec.GetDeleted() && t.hasDropped(rec.GetRef())) {
			refs = append(refs, rec.GetRef())
		}
	}
	return refs, err
}

// checkSpool checks the size of the blobs in one spool.
func (s *sim) checkSpool(r *rand.Rand) {
	t, size := pick(r, s.sites...), int64(0)
	s.still(func() {
		spool := filepath.Join(t.running().dataDir, "store", "spool")
		s.must(filepath.WalkDir(spool, func(path string, entry fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) { // a new agent waits for its disk
				return nil
			}
			if err != nil || entry.IsDir() || filepath.Ext(path) == ".pieces" {
				return err
			}
			if t.mayMoveIntoRegistry(entry.Name()) {
				return nil
			}
			info, err := entry.Info()
			if err == nil {
				size += info.Size()
			}
			return err
		}))
	})
	if size > t.group.spool {
		s.violated("bounded: the spool of %s has %d bytes, and the limit is %d", t.name, size, t.group.spool)
	}
}

// mayMoveIntoRegistry reports whether a file in the site's spool may be on its way into an embedded registry that lacks it.
// The limit of the spool does not apply to such a file.
func (t *site) mayMoveIntoRegistry(name string) bool {
	r, isEmbedded := t.registry.(*embedded)
	if !isEmbedded || t.s.twoMounts {
		return false
	}

	sum, _, hasDigest := strings.Cut(name, ".")
	if !hasDigest {
		return false // it is a window
	}
	_, err := os.Stat(r.path("blobs/sha256", sum[:2], sum, "data"))
	return err != nil
}

// converge waits until all registries show the last values, and headquarters reports that.
func (s *sim) converge() { s.convergeAt(s.sites) }

func (s *sim) convergeAt(sites []*site) {
	s.until("all registries are as they should be", func() error {
		err := s.equalAt(sites)
		if err != nil {
			_ = s.synced() // for the approvals that it gives
		}
		return err
	})
	s.until("all sites are synced", func() error { return s.reportedSynced(sites...) })
	s.must(s.equalAt(sites))
	s.locked(s.checkOnlyAdmitted)
	s.checkLinks()
	s.say("%d of %d sites have converged", len(sites), len(s.sites))
}

func (s *sim) equal() error { return s.equalAt(s.sites) }

func (s *sim) equalAt(sites []*site) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, f := range s.allRefs() {
		if n := len(f.orders); n > 0 && !s.fulfills(f.orders[n-1]) {
			errs = append(errs, fmt.Errorf("the catalog lacks the last change of %s", f))
		}
		for _, t := range withRegistry(sites) {
			if got, want := t.shows(f), f.last(t.group); got != want && t.mustShow(f) {
				errs = append(errs, fmt.Errorf("%s shows %s as %s, not %s", t.name, f.name, short(got), short(want)))
			} else if got != "" && got == want {
				errs = append(errs, t.lacks(s.images[got]))
			}
		}
	}
	for _, t := range withRegistry(sites) {
		errs = append(errs, t.checkKept(), t.checkPurged())
	}
	return errors.Join(errs...)
}

// synced returns an error unless headquarters reports all sites as synced.
func (s *sim) synced() error { return s.reportedSynced(s.sites...) }

// reportedSynced is synced for some sites. As an operator would, it allows the subscriptions that wait for approval.
func (s *sim) reportedSynced(sites ...*site) error {
	began := time.Now()
	trees, err := ask(s.hq(), all((*process).Tree), &adminv1.TreeRequest{})
	if err != nil {
		s.locked(func() { s.checkError(s.hq(), "tree", began, err) })
		return err
	}
	members := map[string]*adminv1.TreeMember{}
	for _, g := range trees[0].GetGroups() {
		for _, m := range g.GetMembers() {
			members[m.GetSite()] = m
		}
	}
	for _, t := range s.sites {
		if members[t.name].GetTrouble().GetExactCause() == "subscription-waits" && !t.broken.Load() {
			s.approveRemovals(t.group)
		}
	}
	for _, t := range sites {
		if m := members[t.name]; m.GetState() != "synced" && m.GetState() != "witness" {
			return fmt.Errorf("%s is %q: %s", t.name, m.GetState(), m.GetReason())
		}
	}
	return nil
}
