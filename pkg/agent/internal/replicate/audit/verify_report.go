package audit

import (
	"maps"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// reporter sends the results of a verification, and sums them up on the way.
type reporter struct {
	*verification
	// expected is the checksum of the tags in the catalog, and served is that of the tags in the registry.
	expected, served catalog.Tally
	outcome          Outcome
}

// report sends the differences in the order of refs, and then the summary. If the request asks for a list, it
// also sends a message for each ref.
func (v *verification) report() error {
	r := &reporter{verification: v}
	if err := r.sendDifferences(v.siteDefects); err != nil {
		return err
	}
	for record := range v.desiredRecords() {
		if err := r.reportRef(v.auditor.Desired.Project(record)); err != nil {
			return err
		}
	}
	for _, ref := range slices.SortedFunc(maps.Keys(v.heldDefects), catalog.Ref.Compare) {
		if err := r.sendDifferences(v.heldDefects[ref]); err != nil {
			return err
		}
	}

	if v.repaired > 0 {
		const noRef = "" // the event is about the whole site
		v.auditor.Events.Normal("Repaired", noRef,
			phrase.Count(v.repaired, "ref")+" that differed from the catalog, by "+v.actor)
	}
	return r.sendSummary()
}

// reportRef adds a ref to the checksums, and sends its messages. rec is the record as it applies to this group.
func (r *reporter) reportRef(rec *catalogv1.Record) error {
	ref := catalog.RefOf(rec)
	want := catalog.TagDigest(rec)
	referrers := catalog.ReferrersOf(rec)
	shouldHaveTag := want != ""

	// Only mismatches were kept. For any other ref, the registry serves what the record contains.
	result, isMismatch := r.mismatches[ref]
	if !isMismatch && shouldHaveTag && !r.isWitness() {
		result = refResult{served: want, referrers: referrers}
	}

	if shouldHaveTag {
		r.expected.Add(ref.Repository, ref.Tag, want, referrers...)
	}
	if result.served != "" {
		r.served.Add(ref.Repository, ref.Tag, result.served, result.referrers...)
	}

	if r.req.GetList() && shouldHaveTag {
		verified := &adminv1.VerifiedRef{
			Ref:       ref.String(),
			Want:      want,
			Revision:  rec.GetRevision(),
			Shown:     result.served,
			Referrers: uint32(len(result.referrers)),
		}
		if err := r.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Ref{Ref: verified}}); err != nil {
			return err
		}
	}
	return r.sendDifferences(result.defects)
}

// sendDifferences sends a message for each defect, and adds it to the outcome.
func (r *reporter) sendDifferences(defects []local.Defect) error {
	for _, d := range defects {
		m := d.Message()
		r.outcome.Add(m)
		if err := r.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Difference{Difference: m}}); err != nil {
			return err
		}
	}
	return nil
}

// sendSummary sends the last message of the verification.
func (r *reporter) sendSummary() error {
	done := r.summary("equal")
	done.View = r.expected.Digest()
	done.Shown = r.served.Digest()
	if r.isWitness() {
		done.State = "witness"
		done.Shown = ""
	}
	r.outcome.ApplyTo(done) // changes the state if differences were sent
	return r.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Done{Done: done}})
}

// isWitness reports whether this site has only a catalog, and no registry.
func (r *reporter) isWitness() bool { return r.auditor.Registry == nil }

// summary returns the last message of the verification, with the given state and the counts.
func (v *verification) summary(state string) *adminv1.VerifyDone {
	checked := &v.checker.counts
	pos := v.snap.Position()
	return &adminv1.VerifyDone{
		State:     state,
		Epoch:     pos.GetEpoch(),
		Revision:  pos.GetRevision(),
		Refs:      uint64(checked.refs.Load()),
		Manifests: uint64(checked.manifests.Load()),
		Blobs:     uint64(checked.blobs.Load()),
		Bytes:     checked.bytes.Load(),
		Repaired:  v.repaired,
	}
}
