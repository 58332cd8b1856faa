package desired

import (
	"iter"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A change of subscribe.keep or subscribe.tags waits while it would remove too much. The group's settings keep their
// earlier values until then. Nothing else is stored: see ../refs/DESIGN.md.

const (
	// emptiedRepositoriesLimit is the number of repositories that a change must not empty without an approval.
	emptiedRepositoriesLimit = 5
	// removedTagsLimit is the number of tags from which a change by headquarters must not remove more than half of all.
	removedTagsLimit = 10
	// lossCheckInterval is the least time between two judgments of a change, since each may read the whole catalog.
	lossCheckInterval = time.Minute
)

// Loss is what a changed subscription would remove, and must not without an approval.
type Loss struct {
	Group string
	// Live is a live release.
	Live catalog.Ref
	// Emptied are the first repositories that would lose all their tags. Then Live is not set.
	Emptied []string
	// Tags is the number of tags that would be removed, if that is the only reason.
	Tags int
	// Central means that headquarters has made the change.
	Central bool
}

// lossCheck is the last answer to whether the change waits.
type lossCheck struct {
	mu        sync.Mutex
	snap      *catalog.Snapshot
	checkedAt time.Time
	loss      *Loss
}

// SubscriptionLoss returns why the subscription that this site wants waits for approval, or nil. The answer
// may be a minute old.
func (v *View) SubscriptionLoss() *Loss { return v.checkLoss(v.Catalog(), false) }

// HoldsSubscription reports whether the group must keep its active subscribe.keep and subscribe.tags.
func (v *View) HoldsSubscription(snap *catalog.Snapshot) bool { return v.checkLoss(snap, true) != nil }

// checkLoss returns why the change waits. With strict, only snap itself can show that it need not.
func (v *View) checkLoss(snap *catalog.Snapshot, strict bool) *Loss {
	wanted := v.wantedSettings(snap)
	active := snap.Settings().GetSubscribe()
	next := wanted.GetSubscribe()
	if v.config.Headquarters() || active == nil ||
		active.GetKeep() == next.GetKeep() && proto.Equal(active.GetTags(), next.GetTags()) ||
		snap.GroupConfigs().GetAllowRemovals() && groupconfig.ByHeadquarters(wanted, snap.Settings()) {
		return nil
	}
	j := &v.lossCheck
	j.mu.Lock()
	defer j.mu.Unlock()
	fresh := j.snap != nil && j.snap.Settings() == snap.Settings() && j.snap.GroupConfigs() == snap.GroupConfigs() &&
		time.Since(j.checkedAt) < lossCheckInterval
	if j.snap != snap && (!fresh || strict && j.loss == nil) {
		j.snap, j.checkedAt, j.loss = snap, time.Now(), v.wantedKeepChange(snap).loss(snap)
	}
	return j.loss
}

// wantedSettings returns the settings by this site's configuration and by headquarters.
func (v *View) wantedSettings(snap *catalog.Snapshot) *catalogv1.GroupSettings {
	return groupconfig.Wanted(v.settings, snap, v.config.Group)
}

// keepChange is a change of the tags that a group keeps.
type keepChange struct {
	group          string
	before, after  *catalog.Newest
	follows        func(repository string) bool // nil: the group follows all that the catalog has
	byHeadquarters bool                         // headquarters has made the change
}

// wantedKeepChange returns the change from the active settings to the wanted ones.
func (v *View) wantedKeepChange(snap *catalog.Snapshot) keepChange {
	group, wanted := v.config.Group, v.wantedSettings(snap)
	keep := wanted.GetSubscribe().GetKeep()
	rule := &catalogv1.KeepRule{Tags: wanted.GetSubscribe().GetTags(), Live: true}
	if rule.Tags == nil && snap.Level() < feature.Lifecycle { // as in Snapshot.KeepRule
		rule = nil
	}
	return keepChange{
		group:          group,
		byHeadquarters: groupconfig.ByHeadquarters(wanted, snap.Settings()),
		before:         v.keptSet(snap),
		after:          snap.Newest(keep).For(group).Under(rule),
	}
}

// loss returns the first reason for which a person must approve the change, or nil.
func (c keepChange) loss(snap *catalog.Snapshot) *Loss {
	group := c.group
	before := c.before
	after := c.after
	var emptied []string
	repositories := 0
	tags := 0
	removed := 0
	for repo := range snap.Repositories("**") {
		if c.follows != nil && !c.follows(repo) {
			continue
		}
		var served []*catalogv1.Record
		for record := range snap.Releases(repo) {
			if catalog.ShownBy(record, group) != "" && before.Has(catalog.RefOf(record)) {
				served = append(served, record)
			}
		}
		if len(served) == 0 {
			continue
		}
		stays := func(record *catalogv1.Record) bool { return after.Has(catalog.RefOf(record)) }
		for _, live := range before.Tags(repo).Live() {
			if ref := (catalog.Ref{Repository: repo, Tag: live.Name}); before.Has(ref) && !after.Has(ref) {
				return &Loss{Group: group, Central: c.byHeadquarters, Live: ref}
			}
		}
		all := len(served)
		gone := len(slices.DeleteFunc(served, stays))
		repositories++
		tags += all
		removed += gone
		if gone == all {
			emptied = append(emptied, repo)
			if len(emptied) == emptiedRepositoriesLimit {
				return &Loss{Group: group, Central: c.byHeadquarters, Emptied: emptied}
			}
		}
	}
	if 2*len(emptied) > repositories { // in a small group, that is many
		return &Loss{Group: group, Central: c.byHeadquarters, Emptied: emptied}
	}
	if c.byHeadquarters && removed >= removedTagsLimit && 2*removed > tags {
		return &Loss{Group: group, Central: true, Tags: removed}
	}
	return nil
}

// WouldRemove returns the records of the tags that the group shows, and would not show with the subscription that
// this site wants. They are sorted, and begin after a ref.
func (v *View) WouldRemove(snap *catalog.Snapshot, last catalog.Ref) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		change := v.wantedKeepChange(snap)
		for repo := range snap.Repositories("**") {
			if repo < last.Repository {
				continue
			}
			for record := range snap.Repository(repo) {
				ref := catalog.RefOf(record)
				if ref.Compare(last) > 0 && !catalog.Tombstone(record) && catalog.ShownBy(record, v.config.Group) != "" &&
					change.before.Has(ref) && !change.after.Has(ref) && !yield(record) {
					return
				}
			}
		}
	}
}
