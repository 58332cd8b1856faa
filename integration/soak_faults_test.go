package integration

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// fault injects a fault, waits, and ends it.
func (r *run) fault(a action) {
	r.say("begin: %s", a)
	wait := func() { time.Sleep(a.last) }
	s := r.sites[a.what]
	defer r.disrupted(a, time.Now())
	switch a.kind {
	case killAgent:
		r.missing(s)
		r.end(s)
		wait()
		s.start()
	case killRegistry:
		r.missing(s)
		s.own.kill()
		wait()
		s.own.start()
	case stopAgent:
		r.missing(s)
		r.freeze(s, wait)
	case cutLink, holeLink, delayLink, slowLink:
		r.hamper(a, wait)
	case fillDisk:
		r.missing(s)
		r.disks[a.what].fill(r.t, 0)
		wait()
		r.disks[a.what].empty(r.t)
	case loseMemory:
		r.loseMemory(a, wait)
	case wipeRegistry:
		r.wipeRegistry(a, wait)
	case isolateRoot:
		a.what = cmp.Or(s.rootName(), a.what)
		a.from = slices.DeleteFunc(slices.Clone(soakHQ), func(name string) bool { return name == a.what })
		r.part(a, wait)
	default:
		r.part(a, wait)
	}
	r.say("over: %s", a)
}

// disrupted records a fault at headquarters that has ended. Until then, agents there may not have worked
// normally.
func (r *run) disrupted(a action, began time.Time) {
	if groupOf(a.what) != "hq" {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	t := disruption{span: span{began, time.Now()}, site: a.what}
	if a.kind != killRegistry && a.kind != wipeRegistry {
		t.site = "" // any agent may have had no root, or have lost its leadership
	}
	r.disruptions = append(r.disruptions, t)
}

// part cuts the network, or a part of it, between a member and some of the others.
func (r *run) part(a action, wait func()) {
	r.missing(r.sites[a.what])
	var links []*wire
	for _, other := range a.from {
		l := r.wires.pair(a.what, other)
		links = append(links, l)
		switch {
		case a.kind == muteMember:
			l.swallow(other)
		case a.kind == delayMember:
			l.delay.Store(int64(300 * time.Millisecond))
		case a.ends:
			l.sever()
		default:
			l.swallow()
		}
	}
	wait()
	for _, l := range links {
		l.restore()
		l.join()
		l.delay.Store(0)
	}
}

func (r *run) hamper(a action, wait func()) {
	l := r.wires.link(a.what, a.what[:strings.LastIndex(a.what, "/")])
	switch a.kind {
	case cutLink:
		l.sever()
		wait()
		l.join()
	case holeLink:
		l.swallow()
		wait()
		l.restore()
	case delayLink:
		l.delay.Store(int64(300 * time.Millisecond))
		wait()
		l.delay.Store(0)
	default:
		l.rate(linkRate / 2)
		wait()
		l.rate(linkRate)
	}
}

// keepOnly removes everything except keep from an agent's data directory.
func (r *run) keepOnly(s *site, keep string) {
	dir := s.dir
	if s.data != "" {
		dir = s.data
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		r.t.Error(err)
	}
	for _, e := range entries {
		if e.Name() != keep {
			if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
				r.t.Error(err)
			}
		}
	}
}

// loseMemory removes the data of one member of headquarters, or of all agents of a group below.
func (r *run) loseMemory(a action, wait func()) {
	if groupOf(a.what) == "hq" {
		open, ok := r.safe(a)
		defer open()
		if !ok {
			return
		}
	}
	var lost []*site
	if members, ok := soakGroups[a.what]; ok {
		lost = r.at(members...)
	} else {
		lost = r.at(a.what)
	}
	for _, s := range lost {
		r.lone(s)
		r.end(s)
	}
	for _, s := range lost {
		r.keepOnly(s, "registry")
	}
	wait()
	r.mu.Lock()
	r.accountOf(lost[0].group).resyncs++
	r.mu.Unlock()
	for _, s := range lost {
		s.start()
	}
	if groupOf(a.what) == "hq" {
		r.votes(r.sites[a.what])
	}
}

// votes waits until a member that lost its disk has a vote again. Until then, no other member may have a
// fault.
func (r *run) votes(s *site) {
	eventually(r.t, s.name+" votes again", func() error {
		for _, at := range r.at(soakHQ...) {
			if at == s {
				continue
			}
			list, err := at.memberList()
			if err != nil {
				return err
			}
			if m := list[s.name]; !m.Voter || m.State == "unreachable" {
				return fmt.Errorf("%v", list)
			}
			return nil
		}
		return nil
	})
}

func (r *run) wipeRegistry(a action, wait func()) {
	s := r.sites[a.what]
	if s.group == "hq" {
		open, ok := r.safe(a)
		defer open()
		if !ok {
			return
		}
	}
	r.missing(s)
	r.emptied(s)
	begin := time.Now()
	if s.own != nil {
		s.own.kill()
		_ = os.RemoveAll(s.own.Dir)
		wait()
		s.own.start()
	} else {
		dir := s.dir
		if s.data != "" {
			dir = s.data
		}
		r.end(s)
		_ = os.RemoveAll(filepath.Join(dir, "registry"))
		wait()
		s.start()
	}
	r.watcher.forget(s.name)
	r.mu.Lock()
	r.losses = append(r.losses, loss{s.name, span{begin, time.Now()}})
	r.mu.Unlock()
}

// safeTime is how long to wait for a safe moment to wipe a registry of headquarters.
const safeTime = 15 * time.Second

// safe closes a registry of headquarters to clients, and waits until it and its agent have nothing that is
// not elsewhere, too. open lets clients in again.
func (r *run) safe(a action) (open func(), ok bool) {
	door := r.doors[a.what]
	door.Lock()
	deadline := time.Now().Add(safeTime)
	for {
		err := r.depends()
		if err == nil {
			return door.Unlock, true
		}
		if time.Now().After(deadline) {
			r.say("not done: %s: %v", a, err)
			return door.Unlock, false
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// depends returns an error with what is not yet equal in the catalog and at all registries of headquarters.
func (r *run) depends() error {
	r.mu.Lock()
	refs := make([]string, 0, len(r.ops))
	for ref := range r.ops {
		refs = append(refs, ref)
	}
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	for _, ref := range refs {
		now, _ := r.history.now(ref)
		for _, s := range r.at(soakHQ...) {
			d, err := r.watcher.head(ctx, s, ref)
			if err != nil {
				return err
			}
			if again, _ := r.history.now(ref); d != now.digest || again != now {
				return fmt.Errorf("%s shows %q under %s, the catalog says %q", s.name, d, ref, now.digest)
			}
		}
	}
	return nil
}
