package overview

// A site reports its revision, and not the digests that it has delivered. If a tag moves while the site is offline, only
// the record that was replaced tells what the site still serves. So each member keeps replaced records in memory, within
// a bound. They decide nothing. After a restart they are lost, and what such a site has is reported as unknown.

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
	// maxFormerRefs bounds the refs whose replaced records are kept, and maxFormerRecords the records of each.
	maxFormerRefs    = 1000
	maxFormerRecords = 8
)

// formerRecord is a record that was replaced.
type formerRecord struct {
	record *catalogv1.Record
	until  uint64 // the last revision at which it is known to have been current
}

// wasCurrentAt reports whether the record was current at the revision that a site has reported.
func (f formerRecord) wasCurrentAt(h *treev1.SiteHealth) bool {
	return f.record.GetRevision() <= h.GetRevision() && h.GetRevision() <= f.until
}

// KeepFormer remembers the records that the catalog replaces, until ctx ends.
func (o *Overview) KeepFormer(ctx context.Context) {
	changed, stop := o.Node.Watch()
	defer stop()
	before := o.Node.Catalog()
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
		now := o.Node.Catalog()
		o.keepReplaced(before, now)
		before = now
	}
}

func (o *Overview) keepReplaced(before, after *catalog.Snapshot) {
	if before.Position().GetEpoch() != after.Position().GetEpoch() {
		o.former.Purge() // the revisions may stand for other changes now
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

// dropOne removes the oldest record at which no site has stopped, or else the oldest one.
func dropOne(kept []formerRecord, sites []*treev1.SiteHealth) []formerRecord {
	unused := func(f formerRecord) bool { return !slices.ContainsFunc(sites, f.wasCurrentAt) }
	i := max(0, slices.IndexFunc(kept, unused))
	return slices.Delete(kept, i, i+1)
}

// recordAt returns the replaced record that a site had at its last report, or nil.
func (o *Overview) recordAt(h *treev1.SiteHealth, ref catalog.Ref) *catalogv1.Record {
	kept, _ := o.former.Get(ref)
	for _, f := range kept {
		if f.wasCurrentAt(h) {
			return f.record
		}
	}
	return nil
}

// addLastSeen says what the tag showed at the last report of a site that does not answer.
func (o *Overview) addLastSeen(siteRef *adminv1.SiteRef, view tree.HealthView, report *treev1.SiteHealth, rec *catalogv1.Record) {
	siteRef.LastSeen = report.GetLastContact()
	ref := catalog.RefOf(rec)
	kept, _ := o.former.Get(ref)
	recordAtReport := cmp.Or(o.recordAt(report, ref), rec)
	switch verdict := o.Fabric(view).TagAt(report, ref, recordAtReport); {
	case verdict.Pending != nil:
		siteRef.LastDigest = verdict.Digest
		siteRef.LastUnknown = verdict.Pending.GetDigestUnknown()
	case verdict.State.HasContent():
		siteRef.LastDigest = verdict.Digest
	default:
		changedBefore := len(kept)+len(rec.GetHistory())+len(rec.GetReleases())+len(rec.GetReferrers()) > 0
		isNewTag := !changedBefore && !rec.GetDeleted()
		neverReceived := verdict.Cause == status.Silent && !verdict.Received
		siteRef.LastUnknown = !isNewTag || !neverReceived
	}
}
