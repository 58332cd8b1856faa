package catalog

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// Two products can have a common image. For example, the releases of shop and of blog both contain
// lib/proxy:1. The rollout of shop brings that image, so the ref is one of its "items". The rollout of blog finds
// that all its groups have the image already, so it lists the ref in Rollout.Unchanged instead. The rollout of blog
// is then a "user" of the image. If shop is rolled back, the groups of blog must keep the image.
//
// A rollout gives an image to groups through its "layer" in the record: the image, and the groups that should
// serve it. A user adds no layer, so that the products do not block each other. It gets its layer only when it
// needs one: just before a rollback removes the layer of the first product. The layer above another one
// "covers" it: its rollout controls the ref.
//
// A rollout in which all refs are unchanged may only be another name, an "alias", of an earlier release. It is
// rolled back together with that release.
//
// A rollout "repeats" an earlier one if it brings the same images to the groups that were left out. A
// "settled" rollout is final, and can no longer be rolled back.

// Shared returns the refs whose images would stay in some groups if a rollout were rolled back now, because
// other rollouts need them. The value for each ref is the ID of the last of these rollouts.
func (s *Snapshot) Shared(r *catalogv1.Rollout) map[string]string {
	out := map[string]string{}
	if Ended(r) && !r.GetSettled() {
		for i, users := range s.groupRules().imageUsers(&s.state, r, s.repeatedBy(r)) {
			out[itemRef(r.Items[i]).String()] = users[len(users)-1].Id
		}
	}
	return out
}

// imageUsers returns the later rollouts that use the images of a release. The release consists of rollout and
// of the rollouts that it has repeated. The key of the result is the index of an item of rollout, and each
// list is sorted by the start of the users.
//
// It returns nil if the users are only aliases of the release: every image has a user, and no user changed a
// ref.
func (currentRules) imageUsers(
	s *state, rollout *catalogv1.Rollout, repeated []*catalogv1.Rollout,
) map[int][]*catalogv1.Rollout {
	// A user must have started no earlier than the first rollout of the release.
	since := rollout.GetStarted().AsTime()
	for _, other := range repeated {
		if at := other.Started.AsTime(); at.Before(since) {
			since = at
		}
	}

	out := map[int][]*catalogv1.Rollout{}
	onlyAliases := true
	for i, it := range rollout.GetItems() {
		s.rollouts.Scan(func(other *catalogv1.Rollout) bool {
			if other.Id != rollout.Id && !other.Started.AsTime().Before(since) && usesImage(other, rollout, it) {
				out[i] = append(out[i], other)
				onlyAliases = onlyAliases && len(other.Items) == 0
			}
			return true
		})
		slices.SortStableFunc(out[i], func(a, b *catalogv1.Rollout) int {
			return a.Started.AsTime().Compare(b.Started.AsTime())
		})
	}

	if onlyAliases && len(out) == len(rollout.GetItems()) {
		return nil
	}
	return out
}

// usesImage reports whether the rollout user needs the image of an item that belongs to the rollout owner.
func usesImage(user, owner *catalogv1.Rollout, item *catalogv1.RolloutItem) bool {
	switch {
	case !hasImage(user.Unchanged, item), UndoneOf(user) != nil:
		return false
	case len(user.Items) == 0:
		// The user changed no ref, so it needs the image only if it is another product. Two release files with
		// the same name belong to the same product.
		return user.GetRelease().GetName() != owner.GetRelease().GetName()
	}
	return !releasedNothing(user)
}

// shareImages prepares the rollback of a release, which consists of rollout and of the rollouts that it has
// repeated. It gives layers to the users of the release's images, so that their groups keep these images.
func (e *edit) shareImages(rollout *catalogv1.Rollout, repeated []*catalogv1.Rollout) {
	users := e.machine.groupRules().imageUsers(&e.machine.state, rollout, repeated)
	for _, i := range slices.Sorted(maps.Keys(users)) {
		item := rollout.Items[i]
		own := e.layerOf(rollout, item)
		if own == nil {
			continue
		}

		// Collect the groups that got the image from any rollout of the release.
		reached := own.Groups
		for _, other := range repeated {
			reached = mergeSorted(reached, e.layerOf(other, item).GetGroups())
		}
		usersWithLayer := e.insertLayers(rollout, item, reached, users[i])
		item.Shared = len(usersWithLayer) > 0
		if !item.Shared {
			continue
		}

		// Each of these rollouts is now covered by the next layer above its own.
		for _, other := range append(usersWithLayer, rollout) {
			if own := itemOf(other, itemRef(item)); own != nil {
				e.cover(own, e.rolloutAbove(other, own))
			}
		}
		e.rules.setCover(item, &catalogv1.Cover{Kind: catalogv1.Cover_KIND_SHARED})
	}
}

// insertLayers inserts a layer for each user of an item's image, directly above the layer of rollout. reached
// contains the groups that got the image from that release. It returns the users that got a layer.
func (e *edit) insertLayers(
	rollout *catalogv1.Rollout, item *catalogv1.RolloutItem, reached []string, users []*catalogv1.Rollout,
) (usersWithLayer []*catalogv1.Rollout) {
	rec := e.mutableRecord(itemRef(item))
	own := e.layerOf(rollout, item)
	below := e.recordBelow(rollout, item)

	// All settled users share one layer, since a record has no room for one layer each.
	var settledLayer *layer
	for _, user := range users {
		// The user's layer names the groups that have its release, or all its groups if it is settled.
		var groups []string
		for _, g := range user.Groups {
			if user.Settled || keepsRelease(g) {
				groups = append(groups, g.Group)
			}
		}
		groups = sortedOnce(groups)

		if user.Settled && settledLayer != nil {
			settledLayer.Groups = mergeSorted(settledLayer.Groups, groups)
			continue
		}
		// An ended user needs no layer if the rollback reaches none of its groups. If the record is full, the
		// user gets none either.
		isUnaffected := !overlaps(reached, groups) && Ended(user)
		if isUnaffected || len(rec.Releases) >= maxReleases {
			continue
		}

		l := &layer{
			Target:      own.Target,
			Referrers:   own.Referrers,
			Rollout:     user.Id,
			Traceparent: user.Traceparent,
			Groups:      groups,
		}
		rec.Releases = slices.Insert(rec.Releases, layerIndex(rec, rollout.Id)+len(usersWithLayer)+1, l)

		user = e.reviseRollout(user.Id)
		e.warn(user, storedtext.New("taken-from-rollback", "%s: taken over from rollout %s, which goes back",
			itemRef(item), rollout.Id))
		if user.Settled {
			settledLayer = l
		} else {
			adoptUnchangedRef(user, itemRef(item), below)
		}
		usersWithLayer = append(usersWithLayer, user)
	}
	return usersWithLayer
}

// adoptUnchangedRef turns an unchanged ref of a rollout into an item, so that a rollback of that rollout
// includes the ref. below is the record to which its groups would then return.
func adoptUnchangedRef(rollout *catalogv1.Rollout, ref Ref, below *catalogv1.Record) {
	i := slices.IndexFunc(rollout.Unchanged, func(u *catalogv1.RolloutItem) bool { return itemRef(u) == ref })
	rollout.Items = append(rollout.Items, rollout.Unchanged[i])
	rollout.Unchanged = slices.Delete(rollout.Unchanged, i, i+1)
	for _, g := range rollout.Groups {
		g.Before = append(g.Before, servedDigest(below, g.Group))
	}
}

// endAliases marks the later rollouts that changed no ref as rolled back, if one of their images goes back
// with r.
func (e *edit) endAliases(r *catalogv1.Rollout) {
	goesBack := func(unchanged *catalogv1.RolloutItem) bool {
		it := itemOf(r, itemRef(unchanged))
		return it != nil && !it.Shared && !e.machine.isCovered(it) && sameTarget(it.Target, unchanged.Target)
	}

	e.machine.rollouts.Scan(func(alias *catalogv1.Rollout) bool {
		if len(alias.Items) > 0 || UndoneOf(alias) != nil {
			return true
		}
		isEarlier := alias.Started.AsTime().Before(r.Started.AsTime())
		if isEarlier || !slices.ContainsFunc(alias.Unchanged, goesBack) {
			return true
		}

		alias = e.reviseRollout(alias.Id)
		alias.Phase = RolloutRolledBack
		alias.Reason = r.Reason
		alias.Why = r.Why
		alias.Undone = proto.CloneOf(r.Undone)
		for _, g := range alias.Groups {
			e.setGroupState(g, GroupRolledBack, nil /* reason */)
		}
		e.addStopStep(alias, catalogv1.RolloutStep_KIND_ROLLED_BACK,
			storedtext.New("bringer-goes-back", "rollout %s, which had brought its images, goes back", r.Id))
		return true
	})
}
