package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The traceparent of a release is not in headquarters' snapshots. An older replica, which doesn't know the
// field, keeps it as unknown data of the message but loses it in copies. To that replica, each observation of
// a rollout would change the record and give it a new revision, and only there. So snapshots leave it out,
// and it is restored from the rollout, which is never compared. The trace of a tombstone is left out for the
// same reason, but is stored nowhere else: a group that learns of the deletion from a member that was
// restored from a snapshot removes the tag in a trace of its own.

// editsRecords reports whether records are edited here. Only then are there rollouts.
func (s *state) editsRecords() bool { return s.isHeadquarters || s.restoreID != "" }

// withoutTraces returns a record as snapshots contain it.
func (s *state) withoutTraces(rec *catalogv1.Record) *catalogv1.Record {
	if !s.editsRecords() || rec.RemovalTraceparent == "" &&
		!slices.ContainsFunc(rec.Releases, func(r *catalogv1.Release) bool { return r.Traceparent != "" }) {
		return rec
	}
	out := withTraces(rec, func(*catalogv1.Release) string { return "" })
	out.RemovalTraceparent = ""
	return out
}

// withTracesRestored returns a record of a snapshot with the traces that were left out, as far as they are
// known. Rollouts come before records.
func (s *state) withTracesRestored(rec *catalogv1.Record) *catalogv1.Record {
	if !s.editsRecords() || len(rec.Releases) == 0 {
		return rec
	}
	return withTraces(rec, func(r *catalogv1.Release) string {
		if r.Rollout == "" {
			return rec.Traceparent // of the push; empty if a rollout has changed the record since
		}
		return s.rollout(r.Rollout).GetTraceparent()
	})
}

func withTraces(rec *catalogv1.Record, traceOf func(*catalogv1.Release) string) *catalogv1.Record {
	out := copyRecord(rec)
	if len(rec.Releases) == 0 {
		return out
	}
	out.Releases = make([]*catalogv1.Release, len(rec.Releases))
	for i, r := range rec.Releases {
		out.Releases[i] = copyRelease(r)
		out.Releases[i].Traceparent = traceOf(r)
	}
	return out
}
