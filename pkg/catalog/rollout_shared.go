package catalog

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// Two products can have a common image. The second one finds it in all of its groups, and lists the ref as
// unchanged. It adds no layer then, so that the products do not block each other. It gets its layer when it needs
// one: just before the layer of the first product is removed.

// Shared returns the refs that stay in some groups if a rollout is rolled back now, each with the ID of the last
// rollout that needs it.
func (s *Snapshot) Shared(r *catalogv1.Rollout) map[string]string {
	out := map[string]string{}
	if Ended(r) && !r.GetSettled() {
		for i, users := range s.groupRules().users(&s.state, r, s.repeated(r)) {
			out[itemRef(r.Items[i]).String()] = users[len(users)-1].Id
		}
	}
	return out
}

// users returns the later rollouts that found an image of a release in place, by the index of r's item and oldest
// first. The release is r and the rollouts that it repeated. If all of its images have users and these changed
// nothing at all, they are only other names of the same release, and do not count.
func (current) users(s *state, r *catalogv1.Rollout, repeated []*catalogv1.Rollout) map[int][]*catalogv1.Rollout {
	since := r.GetStarted().AsTime()
	for _, x := range repeated {
		if at := x.Started.AsTime(); at.Before(since) {
			since = at
		}
	}
	out := map[int][]*catalogv1.Rollout{}
	aliases := true
	for i, it := range r.GetItems() {
		s.rollouts.Scan(func(x *catalogv1.Rollout) bool {
			if x.Id != r.Id && !x.Started.AsTime().Before(since) && uses(x, r, it) {
				out[i] = append(out[i], x)
				aliases = aliases && len(x.Items) == 0
			}
			return true
		})
		slices.SortStableFunc(out[i], func(a, b *catalogv1.Rollout) int {
			return a.Started.AsTime().Compare(b.Started.AsTime())
		})
	}
	if aliases && len(out) == len(r.GetItems()) {
		return nil
	}
	return out
}

// uses reports whether rollout x needs an image that r brought.
func uses(x, r *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	switch {
	case !hasImage(x.Unchanged, it), UndoneOf(x) != nil:
		return false
	case len(x.Items) == 0: // with the same name, only the release file changed
		return x.GetRelease().GetName() != r.GetRelease().GetName()
	}
	return !releasedNothing(x)
}

// share gives layers to the users of a release's images, before the release is rolled back.
func (e *edit) share(r *catalogv1.Rollout, repeated []*catalogv1.Rollout) {
	users := e.m.groupRules().users(&e.m.state, r, repeated)
	for _, i := range slices.Sorted(maps.Keys(users)) {
		it := r.Items[i]
		own := e.layerOf(r, it)
		if own == nil {
			continue
		}
		reach := own.Groups
		for _, x := range repeated {
			reach = mergeSorted(reach, e.layerOf(x, it).GetGroups())
		}
		keepers := e.insertLayers(r, it, reach, users[i])
		it.Shared = len(keepers) > 0
		if !it.Shared {
			continue
		}
		for _, x := range append(keepers, r) {
			if own := itemOf(x, itemRef(it)); own != nil {
				e.cover(own, e.rolloutAbove(x, own))
			}
		}
		e.rules.setCover(it, &catalogv1.Cover{Kind: catalogv1.Cover_KIND_SHARED})
	}
}

// insertLayers inserts a layer for each user of an item's image, directly above the layer of r. reach has the
// groups that got the image from r's release. It returns the users that got a layer.
func (e *edit) insertLayers(
	r *catalogv1.Rollout, it *catalogv1.RolloutItem, reach []string, users []*catalogv1.Rollout,
) (keepers []*catalogv1.Rollout) {
	rec := e.record(itemRef(it))
	own := e.layerOf(r, it)
	below := e.recordBelow(r, it)
	var settled *layer // all settled users have one layer together, since a record has no room for one each
	for _, x := range users {
		var groups []string
		for _, g := range x.Groups {
			if x.Settled || keepsRelease(g) {
				groups = append(groups, g.Group)
			}
		}
		groups = sortedOnce(groups)
		if x.Settled && settled != nil {
			settled.Groups = mergeSorted(settled.Groups, groups)
			continue
		}
		if !overlaps(reach, groups) && Ended(x) || len(rec.Releases) >= maxReleases {
			continue
		}
		l := &layer{Target: own.Target, Referrers: own.Referrers, Rollout: x.Id, Traceparent: x.Traceparent, Groups: groups}
		rec.Releases = slices.Insert(rec.Releases, layerIndex(rec, r.Id)+len(keepers)+1, l)
		x = e.revise(x.Id)
		e.warn(x, storedtext.New("taken-from-rollback", "%s: taken over from rollout %s, which goes back", itemRef(it), r.Id))
		if x.Settled {
			settled = l
		} else {
			adopt(x, itemRef(it), below)
		}
		keepers = append(keepers, x)
	}
	return keepers
}

// adopt turns an unchanged ref of a rollout into an item, which its rollback removes.
func adopt(x *catalogv1.Rollout, ref Ref, below *catalogv1.Record) {
	i := slices.IndexFunc(x.Unchanged, func(u *catalogv1.RolloutItem) bool { return itemRef(u) == ref })
	x.Items = append(x.Items, x.Unchanged[i])
	x.Unchanged = slices.Delete(x.Unchanged, i, i+1)
	for _, g := range x.Groups {
		g.Before = append(g.Before, servedDigest(below, g.Group))
	}
}

// endAliases marks the later rollouts that changed nothing as rolled back, if one of their images goes back with r.
func (e *edit) endAliases(r *catalogv1.Rollout) {
	goesBack := func(u *catalogv1.RolloutItem) bool {
		it := itemOf(r, itemRef(u))
		return it != nil && !it.Shared && !e.m.covered(it) && sameTarget(it.Target, u.Target)
	}
	e.m.rollouts.Scan(func(x *catalogv1.Rollout) bool {
		if len(x.Items) > 0 || UndoneOf(x) != nil || x.Started.AsTime().Before(r.Started.AsTime()) ||
			!slices.ContainsFunc(x.Unchanged, goesBack) {
			return true
		}
		x = e.revise(x.Id)
		x.Phase, x.Reason, x.Why, x.Undone = RolloutRolledBack, r.Reason, r.Why, proto.CloneOf(r.Undone)
		for _, g := range x.Groups {
			e.set(g, GroupRolledBack, nil)
		}
		e.stepWithReason(x, catalogv1.RolloutStep_KIND_ROLLED_BACK,
			storedtext.New("bringer-goes-back", "rollout %s, which had brought its images, goes back", r.Id))
		return true
	})
}
