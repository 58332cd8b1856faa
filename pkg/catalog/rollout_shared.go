package catalog

import (
	"maps"
	"slices"
	"time"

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
	releaseStart := rollout.GetStarted().AsTime()
	for _, other := range repeated {
		if at := other.Started.AsTime(); at.Before(releaseStart) {
			releaseStart = at
		}
	}

	usersByItem := map[int][]*catalogv1.Rollout{}
	anyUserChangedRef := false
	for i, item := range rollout.GetItems() {
		for _, user := range s.usersSince(releaseStart, rollout, item) {
			usersByItem[i] = append(usersByItem[i], user)
			if len(user.Items) > 0 {
				anyUserChangedRef = true
			}
		}
	}

	everyImageHasUser := len(usersByItem) == len(rollout.GetItems())
	if everyImageHasUser && !anyUserChangedRef {
		return nil
	}
	return usersByItem
}

// usersSince returns the users of the image of an item that belongs to the rollout owner, sorted by their start.
// It leaves out the rollouts that started before since.
func (s *state) usersSince(
	since time.Time, owner *catalogv1.Rollout, item *catalogv1.RolloutItem,
) (users []*catalogv1.Rollout) {
	s.rollouts.Scan(func(other *catalogv1.Rollout) bool {
		if other.Id == owner.Id || other.Started.AsTime().Before(since) {
			return true
		}
		if usesImage(other, owner, item) {
			users = append(users, other)
		}
		return true
	})
	slices.SortStableFunc(users, func(a, b *catalogv1.Rollout) int {
		return a.Started.AsTime().Compare(b.Started.AsTime())
	})
	return users
}

// usesImage reports whether the rollout user needs the image of an item that belongs to the rollout owner.
func usesImage(user, owner *catalogv1.Rollout, item *catalogv1.RolloutItem) bool {
	wasRolledBack := UndoneOf(user) != nil
	if !hasImage(user.Unchanged, item) || wasRolledBack {
		return false
	}
	if len(user.Items) == 0 {
		// The user changed no ref, so it needs the image only if it is another product. Two release files with
		// the same name belong to the same product.
		return user.GetRelease().GetName() != owner.GetRelease().GetName()
	}
	return !releasedNothing(user)
}

// shareImages prepares the rollback of a release, which consists of rollout and of the rollouts that it has
// repeated. It gives layers to the users of the release's images, so that their groups keep these images.
func (e *edit) shareImages(rollout *catalogv1.Rollout, repeated []*catalogv1.Rollout) {
	usersByItem := e.machine.groupRules().imageUsers(&e.machine.state, rollout, repeated)
	for _, i := range slices.Sorted(maps.Keys(usersByItem)) {
		item := rollout.Items[i]
		ownLayer := e.layerOf(rollout, item)
		if ownLayer == nil {
			continue
		}

		// Collect the groups that got the image from any rollout of the release.
		reached := ownLayer.Groups
		for _, other := range repeated {
			reached = mergeSorted(reached, e.layerOf(other, item).GetGroups())
		}

		usersWithLayer := e.insertLayers(rollout, item, reached, usersByItem[i])
		item.Shared = len(usersWithLayer) > 0
		if !item.Shared {
			continue
		}

		for _, user := range usersWithLayer {
			e.coverByLayerAbove(user, itemRef(item))
		}
		e.coverByLayerAbove(rollout, itemRef(item))
		e.rules.setCover(item, &catalogv1.Cover{Kind: catalogv1.Cover_KIND_SHARED})
	}
}

// coverByLayerAbove records that r's item for a ref is covered by the rollout with the next higher layer, if any.
// It does nothing for a settled user, which gets a layer but no item.
func (e *edit) coverByLayerAbove(r *catalogv1.Rollout, ref Ref) {
	if item := itemOf(r, ref); item != nil {
		e.cover(item, e.rolloutAbove(r, item))
	}
}

// insertLayers inserts a layer for each user of an item's image, directly above the layer of rollout and in the
// order of the users. reached contains the groups that got the image from that release. It returns the users that
// got a layer.
func (e *edit) insertLayers(
	rollout *catalogv1.Rollout, item *catalogv1.RolloutItem, reached []string, users []*catalogv1.Rollout,
) (usersWithLayer []*catalogv1.Rollout) {
	ref := itemRef(item)
	rec := e.mutableRecord(ref)
	ownLayer := e.layerOf(rollout, item)
	below := e.recordBelow(rollout, item)
	insertAt := layerIndex(rec, rollout.Id) + 1

	// All settled users share the layer of the first one, since a record has no room for one layer each.
	var settledLayer *layer
	for _, user := range users {
		groups := groupsNeedingImage(user)
		if user.Settled && settledLayer != nil {
			settledLayer.Groups = mergeSorted(settledLayer.Groups, groups)
			continue
		}
		if Ended(user) && !overlaps(reached, groups) {
			continue // The rollback reaches none of the user's groups.
		}
		if len(rec.Releases) >= maxReleases {
			continue // The record is full.
		}

		userLayer := &layer{
			Target:      ownLayer.Target,
			Referrers:   ownLayer.Referrers,
			Rollout:     user.Id,
			Traceparent: user.Traceparent,
			Groups:      groups,
		}
		rec.Releases = slices.Insert(rec.Releases, insertAt, userLayer)
		insertAt++

		mutableUser := e.reviseRollout(user.Id)
		e.warn(mutableUser, storedtext.New("taken-from-rollback", "%s: taken over from rollout %s, which goes back",
			ref, rollout.Id))
		if mutableUser.Settled {
			settledLayer = userLayer
		} else {
			adoptUnchangedRef(mutableUser, ref, below)
		}
		usersWithLayer = append(usersWithLayer, mutableUser)
	}
	return usersWithLayer
}

// groupsNeedingImage returns the sorted groups that the layer of a user must name. These are the groups that have
// the user's release, or all its groups if it is settled.
func groupsNeedingImage(user *catalogv1.Rollout) []string {
	var groups []string
	for _, g := range user.Groups {
		if user.Settled || keepsRelease(g) {
			groups = append(groups, g.Group)
		}
	}
	return sortedOnce(groups)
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

// endAliases marks the aliases of r as rolled back, for the same reason as r.
func (e *edit) endAliases(r *catalogv1.Rollout) {
	e.machine.rollouts.Scan(func(other *catalogv1.Rollout) bool {
		if !e.goesBackAsAlias(other, r) {
			return true
		}

		alias := e.reviseRollout(other.Id)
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

// goesBackAsAlias reports whether the rollback of r also rolls back the rollout other. It does if other is a later
// rollout that changed no ref, and the rollback takes one of its images away.
func (e *edit) goesBackAsAlias(other, r *catalogv1.Rollout) bool {
	if len(other.Items) > 0 {
		return false
	}
	if UndoneOf(other) != nil {
		return false // It was rolled back already.
	}
	if other.Started.AsTime().Before(r.Started.AsTime()) {
		return false
	}

	for _, unchanged := range other.Unchanged {
		item := itemOf(r, itemRef(unchanged))
		if item == nil || item.Shared || e.machine.isCovered(item) {
			continue // The rollback does not take the image of this ref away.
		}
		if sameTarget(item.Target, unchanged.Target) {
			return true
		}
	}
	return false
}
