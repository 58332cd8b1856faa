package overview

// A site reports its catalog revision, and not the digests that it has delivered. If a tag moves while the
// site is offline, only the replaced record reveals what the site still serves. So each member keeps a limited
// number of replaced records in memory.
//
// These records are only displayed, and no decision depends on them. A restart loses them. The image of such a
// site is then reported as unknown.

import (
	"cmp"
	"context"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// maxFormerRefs limits the number of refs whose replaced records are kept.
	maxFormerRefs = 1000
	// maxFormerRecords limits the number of replaced records of one ref.
	maxFormerRecords = 8
)

// formerRecord is a record that a newer record of the same ref has replaced.
type formerRecord struct {
	record *catalogv1.Record
	// until is the last catalog revision at which the record is known to have been current.
	until uint64
}

// wasCurrentAt reports whether the record was current at the revision that a site has reported.
func (f formerRecord) wasCurrentAt(h *treev1.SiteHealth) bool {
	return f.record.GetRevision() <= h.GetRevision() && h.GetRevision() <= f.until
}

// RememberReplacedRecords remembers the records that the catalog replaces, until ctx ends.
func (o *Overview) RememberReplacedRecords(ctx context.Context) {
	changed, stop := o.Node.Watch()
	defer stop()

	before := o.Node.Catalog()
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}

		after := o.Node.Catalog()
		o.keepReplaced(before, after)
		before = after
	}
}

// keepReplaced compares two consecutive snapshots, and remembers the old version of each record that has changed.
func (o *Overview) keepReplaced(before, after *catalog.Snapshot) {
	if before.Position().GetEpoch() != after.Position().GetEpoch() {
		o.former.Purge() // in a new epoch, the same revisions may stand for other changes
		return
	}

	until := before.Position().GetRevision()
	for rec := range after.Since(until) {
		ref := catalog.RefOf(rec)
		old, existed := before.Get(ref)
		if !existed || old.GetRevision() > until {
			continue
		}

		kept, _ := o.former.Get(ref)
		kept = slices.Clone(kept) // readers may still use the old list
		if len(kept) == maxFormerRecords {
			kept = dropOne(kept, o.Node.Health().Sites)
		}
		o.former.Add(ref, append(kept, formerRecord{old, until}))
	}
}

// dropOne removes one record from kept: the oldest record that no site's last report refers to, or the oldest
// record of all if each of them is in use.
func dropOne(kept []formerRecord, sites []*treev1.SiteHealth) []formerRecord {
	for i, f := range kept {
		if isInUse := slices.ContainsFunc(sites, f.wasCurrentAt); !isInUse {
			return slices.Delete(kept, i, i+1)
		}
	}
	return slices.Delete(kept, 0, 1)
}

// recordAt returns the replaced record of a ref that was current at a site's last report. It returns nil if no
// such record is kept.
func (o *Overview) recordAt(h *treev1.SiteHealth, ref catalog.Ref) *catalogv1.Record {
	kept, _ := o.former.Get(ref)
	for _, f := range kept {
		if f.wasCurrentAt(h) {
			return f.record
		}
	}
	return nil
}

// addLastSeen adds to siteRef which image the tag pointed to at the last report of a site that does not
// answer. rec is the ref's current record.
func (o *Overview) addLastSeen(
	siteRef *adminv1.SiteRef, view tree.HealthView, report *treev1.SiteHealth, rec *catalogv1.Record,
) {
	siteRef.LastSeen = report.GetLastContact()

	ref := catalog.RefOf(rec)
	kept, _ := o.former.Get(ref)
	recordAtReport := cmp.Or(o.recordAt(report, ref), rec)

	// The verdict is the state that the tag had at the site, judged by the record that was current at that time.
	verdict := o.Fabric(view).TagAt(report, ref, recordAtReport)
	switch {
	case verdict.Pending != nil:
		// The site was still working on the ref, and its report says which image it had meanwhile.
		siteRef.LastDigest = verdict.Digest
		siteRef.LastUnknown = verdict.Pending.GetDigestUnknown()
	case verdict.State.HasContent():
		siteRef.LastDigest = verdict.Digest
	default:
		// The report reveals no image. The site certainly had none if the tag is new and its record never
		// reached the site. In all other cases, mark the site's last image as unknown.
		neverReceived := verdict.Cause == status.Silent && !verdict.Received
		certainlyHadNone := neverReceived && isFirstRecord(rec, kept)
		siteRef.LastUnknown = !certainlyHadNone
	}
}

// isFirstRecord reports whether nothing suggests that a tag had another record before rec. replaced has the tag's
// replaced records that are still kept.
func isFirstRecord(rec *catalogv1.Record, replaced []formerRecord) bool {
	if len(replaced) > 0 || rec.GetDeleted() || len(rec.GetHistory()) > 0 {
		return false
	}
	// A staged image or a signature may have been added to an earlier record.
	return len(rec.GetReleases()) == 0 && len(rec.GetReferrers()) == 0
}
