package desired

import (
	"cmp"
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxLatest bounds Current.Latest.
const maxLatest = 30

// Current are the images of a repository that a site must not lose to a retention rule.
type Current struct {
	Newest string          // the digest of the newest release that the group shows
	Only   bool            // the group shows no other image
	Live   map[string]bool // the digests that a rollout put there last
	// Latest has the newest record of each of the newest images, newest first.
	Latest []*catalogv1.Record
}

// Current returns the current images of a repository. The result is shared: read only.
func (v *View) Current(snap *catalog.Snapshot, repo string) Current {
	return v.currents.get(snap, repo, v.findCurrent)
}

func (v *View) findCurrent(snap *catalog.Snapshot, repo string) Current {
	var newest, live *catalogv1.Record
	group, images := v.config.Group, map[string]*catalogv1.Record{}
	byRollout := map[string]map[string]bool{}
	for record := range snap.Releases(repo) {
		digest := catalog.ShownBy(record, group)
		if digest == "" || catalog.Expired(record) || !v.KeepsIn(snap, catalog.RefOf(record)) {
			continue
		}
		if other := images[digest]; other == nil || catalog.CompareAge(record, other) < 0 {
			images[digest] = record
		}
		if newest == nil || catalog.CompareAge(record, newest) < 0 {
			newest = record
		}
		id, _ := lastRollout(record, group)
		if id == "" {
			continue
		}
		if byRollout[id] == nil {
			byRollout[id] = map[string]bool{}
		}
		byRollout[id][digest] = true
		if live == nil || releasedLater(record, live, group) {
			live = record
		}
	}
	id, _ := lastRollout(live, group)
	latest := slices.SortedFunc(maps.Values(images), catalog.CompareAge)
	latest = slices.Clone(latest[:min(len(latest), maxLatest)])
	return Current{Latest: latest, Newest: catalog.ShownBy(newest, group), Only: len(images) == 1, Live: byRollout[id]}
}

// lastRollout returns the rollout that gave a group the image of a record, or "". The rank is 2 while the record has
// its release, and 1 once that has become the base.
func lastRollout(record *catalogv1.Record, group string) (id string, rank int) {
	if id := ReleaseFor(record, group).GetRollout(); id != "" {
		return id, 2
	}
	if id := ChangedBy(record); id != "" {
		return id, 1
	}
	return "", 0
}

// releasedLater reports whether a rollout moved a later than b. When an earlier rollout settles, its record gets a new
// revision, so the revision alone does not tell.
func releasedLater(a, b *catalogv1.Record, group string) bool {
	_, x := lastRollout(a, group)
	_, y := lastRollout(b, group)
	return cmp.Or(cmp.Compare(x, y), cmp.Compare(a.GetRevision(), b.GetRevision())) > 0
}
