package sim

import (
	"cmp"
	"slices"
	"time"
)

// Orders may overlap, and then only headquarters knows which came first. So the model reads the sequence of each tag
// from the catalog, but believes none of it: each change needs an order, and each order must take effect.

// order is a client's wish that some groups show a digest under a tag. Rollouts have a type of their own.
type order struct {
	client *sim
	ref    *ref
	digest string // empty: no tag
	groups []*group
	opened time.Time
	purges bool
	// needsApproval is set for the deletion of a live tag in a registry, until a person allows it.
	needsApproval bool
	// rival means that another push may win, so that a registry may lose this one.
	rival bool
	// done is set once the catalog has had the digest, and repeats if it had that from the start.
	done, repeats bool
	// overlapped is set if something else was ordered for the tag or the image while the order was open.
	overlapped bool
}

// expect opens an order. The caller then gives it to fanout.
func (s *sim) expect(f *ref, digest string, groups ...*group) *order {
	s.mu.Lock()
	defer s.mu.Unlock()
	o := &order{client: s, ref: f, digest: digest, groups: groups, opened: time.Now(), overlapped: s.overlap(f)}
	o.repeats = s.fulfills(o)
	o.done = o.repeats
	f.orders, f.ordered = append(f.orders, o), time.Now()
	f.changes++
	if img := s.images[digest]; img != nil && !f.isPin() {
		img.orders++
		img.firstTag = cmp.Or(img.firstTag, f)
	}
	return o
}

// expectRivals opens the orders of pushes that may be published in any sequence.
func (s *sim) expectRivals(f *ref, images ...*image) (orders []*order) {
	for _, img := range images {
		o := s.expect(f, img.top.Digest, s.groups...)
		s.locked(func() { o.rival = true })
		orders = append(orders, o)
	}
	return orders
}

// overlap tells the open orders and the active rollouts of a tag that another one begins. It reports whether there are
// any. s.mu is held.
func (s *sim) overlap(f *ref) (found bool) {
	for _, o := range f.orders {
		o.overlapped, found = true, true
	}
	for _, x := range f.rollouts {
		if x.isActive() {
			x.overlapped, found = true, true
		}
	}
	if found {
		s.reach(ordersOverlap)
	}
	return found
}

// fulfills reports whether the catalog is as an order wants it. s.mu is held.
func (s *sim) fulfills(o *order) bool {
	f, groups := o.ref, o.groups
	if o.digest != "" && len(f.rollouts) > 0 { // a push of what a wave has given to headquarters changes nothing
		groups = s.groups[:1]
	}
	differs := func(g *group) bool { return f.last(g) != o.digest || o.digest != "" && f.expired[g] }
	return !slices.ContainsFunc(groups, differs)
}

// allows reports whether the order explains that a group gets a digest. s.mu is held.
func (o *order) allows(s *sim, g *group, digest string) bool {
	if digest != o.digest || o.needsApproval {
		return false
	}
	return slices.Contains(o.groups, g) || o.ref.isPin() && s.wasGiven(g, digest)
}

// wasGiven reports whether a group has ever had an image under any tag. s.mu is held.
func (s *sim) wasGiven(g *group, digest string) bool {
	return slices.ContainsFunc(s.allRefs(), func(f *ref) bool { return slices.Contains(f.values[g], digest) })
}

// closeOrders ends orders, so that they explain no later change.
func (s *sim) closeOrders(orders ...*order) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, o := range orders {
		o.ref.orders = slices.DeleteFunc(o.ref.orders, func(open *order) bool { return open == o })
		o.ref.changes++
	}
}

// carryOut gives an order as a command to headquarters, and closes it. If the command succeeds, the order must have
// taken effect. See attempt for the arguments and the result.
func (s *sim) carryOut(o *order, what string, mayRefuse func() bool, call func() error) bool {
	defer s.closeOrders(o)
	if !s.attempt(s.hq(), what, mayRefuse, call) {
		return false
	}
	if !s.is(func() bool { return o.done }) {
		s.fail("explained: %s has succeeded, but has had no effect", what)
	}
	s.say("done: %s", what)
	return true
}
