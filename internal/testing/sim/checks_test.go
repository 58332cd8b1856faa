package sim

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/registry"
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
	case digest == "" && registry.IsHoldTag(tag): // a hold ends, also after the subscription has
	case !t.group.mayGet(repo):
		s.violated("least reach: %s has written %s, to which it does not subscribe", t.name, name)
	case digest != "" && (img == nil || img.repo != repo):
		s.violated("unchanged: %s shows %s as %s, which nobody has pushed", t.name, name, digest)
	case registry.IsHoldTag(tag), f != nil && f.onlyAtHeadquarters:
	case img != nil && img.trial.forbids(t.group):
		s.violated("stops at the canary: %s shows %s as %s, which %s at %s",
			t.name, name, short(digest), img.trial.what, img.trial.canary.path)
	case f == nil || !slices.Contains(f.values[t.group], digest):
		s.violated("least reach: %s shows %s as %s, which was not published for it", t.name, name, short(digest))
	case digest == "" && t.group.trims && !f.isPin():
		t.checkRemoval(f)
		f.shown[t] = append(f.shown[t], "")
	case time.Now().Before(f.thaw) && (t.group == f.frozen || t.group.parent == f.frozen && !t.group.mayFallBack()):
		s.violated("frozen: %s has moved %s during the freeze of %s", t.name, name, f.frozen.path)
	case f.forgotten:
		s.violated("least reach: %s has moved %s, although it knows that the tag has expired", t.name, name)
	case !slices.Contains(f.values[t.group][f.reached[t]:], digest):
		s.violated("monotonic: %s has moved %s back to %s, from number %d of %v",
			t.name, name, short(digest), f.reached[t], shorts(f.values[t.group]))
	case digest != "" && t.lacks(img) != nil:
		s.violated("complete: %s has moved, but %v", name, t.lacks(img))
	default:
		f.reached[t] += slices.Index(f.values[t.group][f.reached[t]:], digest)
		f.shown[t], f.lost[t], t.moved = append(f.shown[t], digest), false, time.Now()
		fmt.Fprintf(s, "%s %s shows %s as %s\n", time.Now().UTC().Format(clock), t.name, name, short(digest))
	}
}

// watch runs the checks that no move of a tag triggers, until the run ends.
func (s *sim) watch() {
	every := func(interval time.Duration, check func(*rand.Rand)) {
		r := s.hq().sites[0].host.Env().Rand
		s.background.Go(func() {
			for {
				s.sleep(between(r, 0, 2*interval))
				check(r)
			}
		})
	}
	every(2*time.Second, s.checkTree)
	every(time.Second, s.checkWhere)
	every(10*time.Second, s.checkCatalog)
	every(time.Second, s.checkSpool)
	every(time.Second, s.checkServes)
	every(3*time.Second, s.checkPullable)
	every(5*time.Second, func(r *rand.Rand) {
		pick(r, s.sites...).readCounters()
		s.checkLinks()
	})
}

// asked returns the agent for a question, which is most often one of headquarters.
func (s *sim) asked(r *rand.Rand) *site { return pick(r, pick(r, s.hq().sites, s.sites)...) }

// settled returns a function that reports whether a ref has had no change under way from now until it is called,
// and is part of a revision. s.mu is held for that call.
func (s *sim) settled() func(f *ref, revision uint64) bool {
	before := map[*ref]int{}
	s.locked(func() {
		for _, f := range s.refs {
			if !f.changing {
				before[f] = f.changes
			}
		}
	})
	return func(f *ref, revision uint64) bool {
		changes, ok := before[f]
		return ok && changes == f.changes && revision >= f.revision
	}
}

// follows reports whether the site must show a ref's last value. s.mu is held.
func (t *site) follows(f *ref) bool {
	return t.group.demands(f.repo) && !(t.group.wavers && isSecret(f.repo)) && !t.excused(f) && !f.onlyAtHeadquarters
}

// checkTree checks that a site is called synced only if it is, and that a group knows only its subtree.
func (s *sim) checkTree(r *rand.Rand) {
	at, settled := s.asked(r), s.settled()
	ctx, cancel := s.call()
	defer cancel()
	trees, _ := all((*process).Tree)(at.running(), ctx, &adminv1.TreeRequest{})
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, tree := range trees {
		for _, g := range tree.GetGroups() {
			if !at.group.covers(g.GetGroup()) {
				s.violated("least reach: %s reports about %s", at.name, g.GetGroup())
			}
			for _, m := range g.GetMembers() {
				t := s.site(m.GetSite())
				if m.GetState() != "synced" || t.registry == nil || t.group.frozen() { // a held tag is no lag
					continue
				}
				for _, f := range s.allRefs() {
					if t.group.mayNotKnow(f.repo) || t.mayRemove(f) {
						continue
					}
					want := f.last(t.group)
					if t.follows(f) && settled(f, tree.GetGroups()[0].GetRevision()) && t.shows(f) != want && !f.lost[t] {
						s.violated("explained: %s reports %s as synced, but it shows %s as %s, not %s: %v",
							at.name, t.name, f.name, short(t.shows(f)), short(want), m)
					}
				}
			}
		}
	}
}

// checkWhere checks that a ref is called delivered only where it is.
func (s *sim) checkWhere(r *rand.Rand) {
	var refs []*ref
	if s.locked(func() { refs = s.allRefs() }); len(refs) == 0 {
		return
	}
	at, f, settled := s.asked(r), pick(r, refs...), s.settled()
	ctx, cancel := s.call()
	defer cancel()
	answers, _ := all((*process).Where)(at.running(), ctx, &adminv1.WhereRequest{Ref: f.name, Reported: r.IntN(4) > 0})
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, where := range answers {
		for _, claim := range where.GetSites() {
			t, digest := s.site(claim.GetSite()), claim.GetDigest()
			if claim.GetState() != "delivered" || t.shows(f) == digest {
				continue
			}
			// A report is old news, so the tag may have moved on, or a fault may have removed it.
			once := digest == "" || slices.Contains(f.shown[t], digest)
			if !once || t.follows(f) && settled(f, where.GetRevision()) && !f.lost[t] {
				s.violated("explained: %s reports %s as delivered, but the registry shows %s: %v",
					at.name, f.name, short(t.shows(f)), claim)
			}
		}
	}
}

// checkCatalog checks that a group has no record that neither it nor a group below it subscribes to.
func (s *sim) checkCatalog(r *rand.Rand) {
	at := pick(r, s.sites...)
	secrets, _ := at.secrets()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(secrets) > 0 && !at.group.mayGet(secrets[0]) {
		s.violated("least reach: %s has the records of %v", at.name, secrets)
	}
}

// secrets returns the refs in the site's catalog that not all groups subscribe to. A group keeps its tombstones
// when it no longer subscribes, since a member may still have to apply them.
func (t *site) secrets() (refs []string, err error) {
	ctx, cancel := t.s.call()
	defer cancel()
	records, err := all((*process).Images)(t.running(), ctx, &adminv1.ImagesRequest{All: true, Local: true})
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	for _, rec := range records {
		if isSecret(rec.GetRef()) && !(rec.GetDeleted() && t.group.wavered) {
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
	s.checkLinks()
	s.say("%d of %d sites have converged", len(sites), len(s.sites))
}

func (s *sim) equal() error { return s.equalAt(s.sites) }

func (s *sim) equalAt(sites []*site) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	var errs []error
	for _, f := range s.allRefs() {
		for _, t := range withRegistry(sites) {
			if !t.follows(f) {
				continue
			}
			if got, want := t.shows(f), f.last(t.group); got != want {
				errs = append(errs, fmt.Errorf("%s shows %s as %s, not %s", t.name, f.name, short(got), short(want)))
			} else if got != "" {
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
	trees, err := ask(s.hq(), all((*process).Tree), &adminv1.TreeRequest{})
	if err != nil {
		return err
	}
	members := map[string]*adminv1.TreeMember{}
	for _, g := range trees[0].GetGroups() {
		for _, m := range g.GetMembers() {
			members[m.GetSite()] = m
		}
	}
	for _, t := range s.sites {
		if members[t.name].GetTrouble().GetExactCause() == "subscription-waits" { // the change of keep is intended
			_, _ = ask(t.group, (*process).AllowDeletions, &adminv1.AllowDeletionsRequest{All: true}) // else it is tried again
		}
	}
	for _, t := range sites {
		if m := members[t.name]; m.GetState() != "synced" && m.GetState() != "witness" {
			return fmt.Errorf("%s is %q: %s", t.name, m.GetState(), m.GetReason())
		}
	}
	return nil
}
