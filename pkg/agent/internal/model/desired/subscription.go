package desired

import (
	"iter"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// subscribe.keep and subscribe.tags limit the tags that a group keeps. The active values are those in the
// group's settings in the catalog. The wanted values follow from this site's configuration and headquarters'
// Group documents.
//
// If the two differ, the change waits for approval while it would remove too many tags. Until then, the active
// values stay. Nothing else is stored about a waiting change: see "A changed subscription" in
// pkg/agent/internal/site/refs/DESIGN.md.

const (
	// emptiedRepositoriesLimit is the number of emptied repositories at which a change needs approval.
	emptiedRepositoriesLimit = 5
	// removedTagsLimit is the number of removed tags at which a change by headquarters needs approval, provided
	// that these are more than half of the group's tags.
	removedTagsLimit = 10
	// lossCheckInterval is how long the result of checking a change is reused, since a check may read the whole
	// catalog.
	lossCheckInterval = time.Minute
)

// Loss describes what a changed subscription would remove, and thus why the change needs approval. Exactly one of
// Live, Emptied and Tags is set.
type Loss struct {
	Group string
	// Live is the tag of a live release that would be removed.
	Live catalog.Ref
	// Emptied lists the first few repositories that would lose all their tags.
	Emptied []string
	// Tags is the number of tags that would be removed.
	Tags int
	// Central means that the change comes from headquarters' Group documents, and not from the group's own
	// configuration.
	Central bool
}

// lossCheck is the cached result of the last check of a changed subscription.
type lossCheck struct {
	mu        sync.Mutex
	snap      *catalog.Snapshot // the snapshot that was checked, or nil before the first check
	checkedAt time.Time
	loss      *Loss // nil if the change did not need approval
}

// SubscriptionLoss returns why the changed subscription of this group waits for approval. It returns nil if no
// change waits. The result may be up to a minute old.
func (v *View) SubscriptionLoss() *Loss { return v.checkLoss(v.Catalog(), false /* confirmNoLoss */) }

// HoldsSubscription reports whether the group must keep its active values of subscribe.keep and subscribe.tags,
// because the new values wait for approval.
func (v *View) HoldsSubscription(snap *catalog.Snapshot) bool {
	return v.checkLoss(snap, true /* confirmNoLoss */) != nil
}

// checkLoss returns why the change from the active to the wanted subscription needs approval. It returns nil
// at headquarters, and for a change that is empty, approved or harmless.
//
// A check is expensive, so a recent result for an earlier snapshot may be reused. A caller that applies the
// change must not rely on an old "no loss", and sets confirmNoLoss. That result is then checked again for snap.
func (v *View) checkLoss(snap *catalog.Snapshot, confirmNoLoss bool) *Loss {
	if !v.hasUnapprovedChange(snap) {
		return nil
	}

	last := &v.lossCheck
	last.mu.Lock()
	defer last.mu.Unlock()
	if !last.isReusable(snap, confirmNoLoss) {
		last.snap = snap
		last.checkedAt = time.Now()
		last.loss = v.wantedKeepChange(snap).loss(snap)
	}
	return last.loss
}

// hasUnapprovedChange reports whether the wanted values of subscribe.keep and subscribe.tags differ from the active
// ones, and headquarters has not approved that in advance.
func (v *View) hasUnapprovedChange(snap *catalog.Snapshot) bool {
	active := snap.Settings().GetSubscribe()
	if v.config.Headquarters() || active == nil {
		return false
	}

	wantedSettings := v.wantedSettings(snap)
	wanted := wantedSettings.GetSubscribe()
	if active.GetKeep() == wanted.GetKeep() && proto.Equal(active.GetTags(), wanted.GetTags()) {
		return false
	}

	isApproved := snap.GroupConfigs().GetAllowRemovals() && groupconfig.ChangedByHeadquarters(wantedSettings, snap.Settings())
	return !isApproved
}

// isReusable reports whether the last result may serve as the result for snap. c.mu must be held.
func (c *lossCheck) isReusable(snap *catalog.Snapshot, confirmNoLoss bool) bool {
	if c.snap == snap {
		return true
	}
	if c.snap == nil {
		return false // Nothing has been checked yet.
	}
	if confirmNoLoss && c.loss == nil {
		return false
	}

	// The catalog replaces settings when they change, so equal pointers mean equal settings.
	hasSameSettings := c.snap.Settings() == snap.Settings() && c.snap.GroupConfigs() == snap.GroupConfigs()
	return hasSameSettings && time.Since(c.checkedAt) < lossCheckInterval
}

// wantedSettings returns the settings that the group should have according to this site's configuration and
// headquarters' Group documents.
func (v *View) wantedSettings(snap *catalog.Snapshot) *catalogv1.GroupSettings {
	return groupconfig.Wanted(v.settings, snap, v.config.Group)
}

// keepChange is a change of the set of tags that a group keeps.
type keepChange struct {
	group string
	// before and after are the sets of kept tags with the old and the new settings.
	before, after *catalog.Newest
	// follows reports whether the group gets a repository. If it is nil, the group gets all repositories in the
	// catalog.
	follows func(repository string) bool
	// byHeadquarters means that the change comes from headquarters' Group documents.
	byHeadquarters bool
}

// wantedKeepChange returns the change from the group's active settings to its wanted settings.
func (v *View) wantedKeepChange(snap *catalog.Snapshot) keepChange {
	group := v.config.Group
	wanted := v.wantedSettings(snap)
	keep := wanted.GetSubscribe().GetKeep()

	// Choose the rule in the same way as Snapshot.KeepRule does. With a rule, keep counts images, and live
	// releases are kept regardless of their age. Without one, as in older versions, keep counts tags.
	rule := &catalogv1.KeepRule{Tags: wanted.GetSubscribe().GetTags(), Live: true}
	if rule.Tags == nil && snap.Level() < feature.Lifecycle {
		rule = nil
	}

	return keepChange{
		group:          group,
		byHeadquarters: groupconfig.ChangedByHeadquarters(wanted, snap.Settings()),
		before:         v.keptSet(snap),
		after:          snap.Newest(keep).For(group).Under(rule),
	}
}

// loss returns the first reason why a person must approve the change, or nil if there is none. The reasons are
// that the change removes a live release, that it empties many repositories, or that it comes from headquarters
// and removes most tags.
func (c keepChange) loss(snap *catalog.Snapshot) *Loss {
	var emptied []string
	servedRepositories := 0
	servedTags := 0
	removedTags := 0
	for repo := range snap.Repositories("**") {
		if c.follows != nil && !c.follows(repo) {
			continue
		}

		served, removed := c.countServedTags(snap, repo)
		if served == 0 {
			continue
		}
		if live, isRemoved := c.removedLiveRelease(repo); isRemoved {
			return &Loss{Group: c.group, Central: c.byHeadquarters, Live: live}
		}

		servedRepositories++
		servedTags += served
		removedTags += removed
		if removed == served {
			emptied = append(emptied, repo)
			if len(emptied) == emptiedRepositoriesLimit {
				return &Loss{Group: c.group, Central: c.byHeadquarters, Emptied: emptied}
			}
		}
	}

	// Even below emptiedRepositoriesLimit, a change needs approval if it empties more than half of the
	// repositories.
	emptiesMostRepositories := 2*len(emptied) > servedRepositories
	if emptiesMostRepositories {
		return &Loss{Group: c.group, Central: c.byHeadquarters, Emptied: emptied}
	}

	removesMostTags := removedTags >= removedTagsLimit && 2*removedTags > servedTags
	if c.byHeadquarters && removesMostTags {
		return &Loss{Group: c.group, Central: true, Tags: removedTags}
	}
	return nil
}

// countServedTags returns how many tags of a repository the group serves before the change, and how many of those
// the change removes. Signatures and pins do not count.
func (c keepChange) countServedTags(snap *catalog.Snapshot, repo string) (served, removed int) {
	for record := range snap.Releases(repo) {
		ref := catalog.RefOf(record)
		hasImageForGroup := catalog.ShownBy(record, c.group) != ""
		if !hasImageForGroup || !c.before.Has(ref) {
			continue
		}

		served++
		if !c.after.Has(ref) {
			removed++
		}
	}
	return served, removed
}

// removedLiveRelease returns the tag of a live release that the change removes from a repository, if there is one.
// A live release is the image of a channel tag such as "live", or the last promoted version.
func (c keepChange) removedLiveRelease(repo string) (_ catalog.Ref, isRemoved bool) {
	for _, live := range c.before.Tags(repo).Live() {
		ref := catalog.Ref{Repository: repo, Tag: live.Name}
		if c.removes(ref) {
			return ref, true
		}
	}
	return catalog.Ref{}, false
}

// removes reports whether the group keeps a ref before the change, but not after it.
func (c keepChange) removes(ref catalog.Ref) bool { return c.before.Has(ref) && !c.after.Has(ref) }

// WouldRemove yields the records of the tags that the group serves now, but would not serve with its wanted
// subscription. The records are sorted by ref, and start after the ref startAfter.
func (v *View) WouldRemove(snap *catalog.Snapshot, startAfter catalog.Ref) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		change := v.wantedKeepChange(snap)
		for repo := range snap.Repositories("**") {
			if repo < startAfter.Repository {
				continue
			}

			for record := range snap.Repository(repo) {
				ref := catalog.RefOf(record)
				if ref.Compare(startAfter) <= 0 {
					continue
				}
				isServed := !catalog.Tombstone(record) && catalog.ShownBy(record, v.config.Group) != ""
				if !isServed || !change.removes(ref) {
					continue
				}
				if !yield(record) {
					return
				}
			}
		}
	}
}
