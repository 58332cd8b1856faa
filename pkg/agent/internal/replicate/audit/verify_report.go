package audit

import (
	"maps"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// report sends the differences in the order of refs, and then the summary. If the request asks for a list, it
// also sends a message for each ref.
func (v *verification) report() error {
	// These tallies sum up the tags that the catalog expects and the tags that the registry serves.
	var expected, served catalog.Tally
	var outcome Outcome
	sendDifference := func(d local.Defect) error {
		m := d.Message()
		outcome.Add(m)
		return v.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Difference{Difference: m}})
	}

	for _, d := range v.siteDefects {
		if err := sendDifference(d); err != nil {
			return err
		}
	}

	for record := range v.desiredRecords() {
		rec := v.auditor.Desired.Project(record)
		ref := catalog.RefOf(rec)
		want := catalog.TagDigest(rec)
		referrers := catalog.ReferrersOf(rec)

		result, isMismatch := v.mismatches[ref]
		if want != "" {
			expected.Add(ref.Repository, ref.Tag, want, referrers...)
		}
		// Only mismatches were kept. For any other ref, the registry serves what the record contains.
		if !isMismatch && want != "" && v.auditor.Registry != nil {
			result = refResult{served: want, referrers: referrers}
		}
		if result.served != "" {
			served.Add(ref.Repository, ref.Tag, result.served, result.referrers...)
		}

		if v.req.GetList() && want != "" {
			verified := &adminv1.VerifiedRef{
				Ref:       ref.String(),
				Want:      want,
				Revision:  rec.GetRevision(),
				Shown:     result.served,
				Referrers: uint32(len(result.referrers)),
			}
			if err := v.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Ref{Ref: verified}}); err != nil {
				return err
			}
		}
		for _, d := range result.defects {
			if err := sendDifference(d); err != nil {
				return err
			}
		}
	}

	for _, ref := range slices.SortedFunc(maps.Keys(v.heldDefects), catalog.Ref.Compare) {
		for _, d := range v.heldDefects[ref] {
			if err := sendDifference(d); err != nil {
				return err
			}
		}
	}

	if v.repaired > 0 {
		const noRef = "" // the event is about the whole site
		v.auditor.Events.Normal("Repaired", noRef,
			phrase.Count(v.repaired, "ref")+" that differed from the catalog, by "+v.actor)
	}

	// View is the checksum of what the catalog expects, and Shown is the checksum of what the registry serves.
	// The state starts as "equal", and outcome.ApplyTo changes it if differences were sent.
	done := v.summary("equal")
	done.View = expected.Digest()
	done.Shown = served.Digest()
	if v.auditor.Registry == nil {
		done.State = "witness"
		done.Shown = ""
	}
	outcome.ApplyTo(done)
	return v.send(&adminv1.VerifyResponse{What: &adminv1.VerifyResponse_Done{Done: done}})
}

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
