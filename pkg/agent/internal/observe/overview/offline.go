package overview

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// markAllowedOffline marks the groups whose outage is still within their setting maxOffline, by setting
// MayBeOfflineUntil. The mark only lowers the severity of the group's problem. sites contains the reports of each
// group's sites.
//
// An outage ends only when the group's agents have started, so a group with a starting site is marked, too.
//
// A group that has missed a purge or a rollback is not marked, because it may still serve an image that should
// be gone. The other functions in this file find out whether that is so.
func (o *Overview) markAllowedOffline(groups []*adminv1.TreeGroup, sites map[string][]*treev1.SiteHealth) {
	snap := o.Node.Catalog()

	// These two results are computed at most once, and only if a group is down.
	outageStarts := sync.OnceValue(func() map[string]*timestamppb.Timestamp { return recordedOutages(snap) })
	purges := sync.OnceValue(func() []*catalogv1.Record { return purgesIn(snap) })

	for _, g := range groups {
		isStarting := problem.IsStarting(g, o.Env.Now())
		if !problem.IsDown(g) && !isStarting {
			continue
		}
		maxOffline := groupconfig.MaxOffline(snap.GroupConfigs(), g.Group)
		if maxOffline == 0 {
			continue
		}

		// If the start of the outage is not known, it is taken as the year 1970, and so the group is not marked.
		since := cmp.Or(g.LastContact, outageStarts()[g.Group]).AsTime()
		if isStarting {
			since = o.Env.Now()
		}
		until := since.Add(maxOffline)
		if !until.After(o.Env.Now()) || missesRollback(snap, g.Group) {
			continue
		}

		missesPurgeOrRollback := func(h *treev1.SiteHealth) bool {
			return o.missesPurge(h, purges(), since) || o.missesRollbackByRecords(h, since)
		}
		if !slices.ContainsFunc(sites[g.Group], missesPurgeOrRollback) {
			g.MayBeOfflineUntil = timestamppb.New(until)
		}
	}
}

// recordedOutages returns, by group, the start of each ongoing outage in the history of problems (the
// episodes). A new leader needs this, because it has no time of the last contact with a group that is down.
func recordedOutages(snap *catalog.Snapshot) map[string]*timestamppb.Timestamp {
	since := map[string]*timestamppb.Timestamp{}
	for _, e := range snap.Episodes() {
		isOngoingOutage := e.GetGroupLost() && e.GetEnd() == nil
		if !isOngoingOutage {
			continue
		}

		// The outage also counts for the groups that it cuts off. The first episode of a group decides.
		for _, group := range append([]string{e.GetGroup()}, e.GetAffected()...) {
			if since[group] == nil {
				since[group] = e.GetLastStart()
			}
		}
	}
	return since
}

// purgesIn returns the records that purge images.
func purgesIn(snap *catalog.Snapshot) (purges []*catalogv1.Record) {
	for rec := range snap.Marked() { // only the unusual records
		if catalog.IsPurge(rec) {
			purges = append(purges, rec)
		}
	}
	return purges
}

// missesRollback reports whether a group may still have a release that was rolled back. It reads the rollouts,
// which only headquarters stores.
func missesRollback(snap *catalog.Snapshot, group string) bool {
	for _, r := range snap.Rollouts() {
		if wasRolledBack := r.GetUndone() != nil; !wasRolledBack {
			continue
		}
		for _, g := range r.GetGroups() {
			gotRelease := g.GetAttempts() > 0
			if g.GetGroup() == group && gotRelease && g.GetPhase() != catalog.GroupRolledBack {
				return true
			}
		}
	}
	return false
}

// recentRevisions is the number of revisions that are searched for a missed rollback if a site's last report
// is not known.
const recentRevisions = 2000

// missesRollbackByRecords is like missesRollback, for an agent below headquarters, which has only the records.
// The site has been offline since the given time.
//
// During a rollout, a record has a release: an entry with the rollout's ID, its image, and the groups that
// should serve that image. A rollback removes this entry. So the site has missed a rollback if it had a
// release that the current record lacks.
func (o *Overview) missesRollbackByRecords(report *treev1.SiteHealth, since time.Time) bool {
	if o.Config.Headquarters() {
		return false
	}

	snap := o.Node.Catalog()
	for rec := range snap.Since(lastRevisionAt(report, snap)) {
		isChangedByRollout := desired.ChangedBy(rec) != ""
		if !isChangedByRollout || !o.Subscribes(report.GetGroup(), rec.GetRepository()) {
			continue
		}

		rolloutID := o.rolloutAtSite(report, rec, since)
		isOfRollout := func(release *catalogv1.Release) bool { return release.GetRollout() == rolloutID }
		if rolloutID != "" && !slices.ContainsFunc(rec.GetReleases(), isOfRollout) {
			return true
		}
	}
	return false
}

// lastRevisionAt returns the revision that a site has reported. Without a report, it assumes that the site is
// recentRevisions behind.
func lastRevisionAt(report *treev1.SiteHealth, snap *catalog.Snapshot) uint64 {
	if status.HasReported(report) {
		return report.GetRevision()
	}
	return recovery.RevisionBefore(snap, recentRevisions)
}

// rolloutAtSite returns the ID of the rollout whose release a site may have had when it went offline. It returns ""
// if the site had no release that can have been rolled back. since is the start of the outage. rec is the ref's
// current record, which a rollout has changed.
func (o *Overview) rolloutAtSite(report *treev1.SiteHealth, rec *catalogv1.Record, since time.Time) string {
	if recordAtSite := o.recordAt(report, catalog.RefOf(rec)); recordAtSite != nil {
		release := desired.ReleaseFor(recordAtSite, report.GetGroup())
		if release.GetTarget().GetDigest() == catalog.TagDigest(rec) {
			return "" // the release has become the tag's image for all groups, which is no rollback
		}
		return release.GetRollout()
	}

	// The record that the site had is no longer known. If the site has missed the last change, assume the rollout
	// that made it. With a report, the caller passes only such records. Without one, the time must decide.
	if status.HasReported(report) || rec.GetPublishedAt().AsTime().After(since) {
		return desired.ChangedBy(rec)
	}
	return ""
}

// purgeTime is how long a purge is assumed to take at a site whose last report is not known.
const purgeTime = time.Hour

// missesPurge reports whether a site that has been offline since the given time may still serve a purged
// image. purges is the result of purgesIn.
func (o *Overview) missesPurge(report *treev1.SiteHealth, purges []*catalogv1.Record, since time.Time) bool {
	for _, p := range report.GetPurges().GetOpen() {
		if p.GetState() == states.PurgeWaits || p.GetState() == states.PurgeRefused {
			return true // the site knew of this purge, but had not finished it
		}
	}
	if isWitness(report) {
		return false
	}

	for _, rec := range purges {
		if o.Subscribes(report.GetGroup(), rec.GetRepository()) && purgeCameTooLate(report, rec, since) {
			return true
		}
	}
	return false
}

// purgeCameTooLate reports whether a site went offline before it had processed the purge in rec.
func purgeCameTooLate(report *treev1.SiteHealth, rec *catalogv1.Record, offlineSince time.Time) bool {
	if status.HasReported(report) {
		processedUpTo := report.GetPurges().GetRevision()
		return rec.GetRevision() > processedUpTo
	}
	// Without a report, assume that the site needed purgeTime for it.
	return rec.GetPublishedAt().AsTime().After(offlineSince.Add(-purgeTime))
}
