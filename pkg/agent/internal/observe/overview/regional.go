package overview

// Only headquarters stores rollouts. But until a rollout is settled, the record of each of its refs has a
// release: an entry with the rollout's ID, its image, and the groups that should serve that image so far.
//
// From these records, a group below headquarters derives the progress of each rollout in its region, even
// while headquarters is down. It can't derive the phase or the waves.

import (
	"slices"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// maxRegionalRollouts limits the number of rollouts in one response.
	maxRegionalRollouts = 200
	// superseded is the state of a group that has the release of a later rollout.
	superseded states.Ref = "superseded"
)

// regionalOrder ranks the states that a rollout's refs can have at the sites of a group. Of the states that
// occur in a group, the last in this list is the state of the group.
var regionalOrder = []states.Ref{superseded, states.Delivered, states.Held, states.Waiting}

// RegionalRollouts returns a function that lists the rollouts that concern this group or a group below it. A
// request that watches the rollouts calls the function after each report, so the function searches the catalog
// only if the catalog has changed.
func (o *Overview) RegionalRollouts() func() []*adminv1.RegionalRollout {
	var searchedSnap *catalog.Snapshot
	var records []*catalogv1.Record
	return func() []*adminv1.RegionalRollout {
		if snap := o.Node.Catalog(); snap != searchedSnap {
			records = promotedRecords(snap)
			searchedSnap = snap
		}
		return o.regionalRollouts(records)
	}
}

// isPromotion reports whether a release was made by a rollout and has an image.
func isPromotion(r *catalogv1.Release) bool { return r.GetRollout() != "" && r.GetTarget() != nil }

// promotedRecords returns the records that have a release of a rollout, newest first. It leaves out signatures
// and pins.
func promotedRecords(snap *catalog.Snapshot) (records []*catalogv1.Record) {
	// Marked skips most of the catalog, but yields every record that has releases, the oldest first.
	for rec := range snap.Marked() {
		isOrdinaryTag := catalog.IsRelease(rec.GetTag()) // neither a signature nor a pin
		if isOrdinaryTag && slices.ContainsFunc(rec.GetReleases(), isPromotion) {
			records = append(records, rec)
		}
	}
	slices.Reverse(records)
	return records
}

// regionalRollouts returns an entry for each rollout in the given records, with its refs and the state of each
// group. It leaves out the records to which no site of this region subscribes.
func (o *Overview) regionalRollouts(records []*catalogv1.Record) (list []*adminv1.RegionalRollout) {
	byID := map[string]*adminv1.RegionalRollout{}
	versions := o.Versions()

	for _, rec := range records {
		ref := catalog.RefOf(rec)
		sites := o.siteRefs(o.Node.Health(ref), ref, rec, nil /* siteAnswers */)
		sites = slices.DeleteFunc(sites, func(s *adminv1.SiteRef) bool { return states.Of(s) == states.Unsubscribed })
		if len(sites) == 0 {
			continue
		}

		releases := rec.GetReleases()
		for i, release := range slices.Backward(releases) { // the newest first
			if !isPromotion(release) {
				continue
			}

			id := release.GetRollout()
			digest := release.GetTarget().GetDigest()
			entry := byID[id]
			if entry == nil {
				entry = &adminv1.RegionalRollout{Id: id, Groups: map[string]string{}}
				byID[id] = entry
				list = append(list, entry)
			}
			entry.Refs = append(entry.Refs, &adminv1.RegionalRollout_Ref{
				Ref:     ref.String(),
				Digest:  digest,
				Version: versions.Of(ref, digest),
			})

			laterReleases := releases[i+1:]
			for _, s := range sites {
				raiseGroupState(entry, s.GetGroup(), releaseState(s, release, laterReleases))
			}
		}
	}
	return list[:min(len(list), maxRegionalRollouts)]
}

// raiseGroupState sets the state of a group in a rollout, unless the group already has one that comes later in
// regionalOrder.
func raiseGroupState(entry *adminv1.RegionalRollout, group string, state states.Ref) {
	soFar, hasState := entry.Groups[group]
	if !hasState || slices.Index(regionalOrder, state) > slices.Index(regionalOrder, states.Ref(soFar)) {
		entry.Groups[group] = string(state)
	}
}

// releaseState returns the state of a release at a site. later contains the newer releases of the same record.
// The state is Waiting if the rollout has reached the site's group but the site does not serve the image yet,
// and Held if the rollout has not reached the group.
func releaseState(s *adminv1.SiteRef, release *catalogv1.Release, later []*catalogv1.Release) states.Ref {
	namesGroup := func(r *catalogv1.Release) bool { return slices.Contains(r.GetGroups(), s.GetGroup()) }
	switch {
	case slices.ContainsFunc(later, namesGroup):
		return superseded
	case states.Of(s).HasContent() && s.GetDigest() == release.GetTarget().GetDigest():
		return states.Delivered
	case namesGroup(release):
		return states.Waiting
	}
	return states.Held
}
