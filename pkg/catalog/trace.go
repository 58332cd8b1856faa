package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file removes two fields from the records in the snapshots of headquarters. Both contain the context of a
// trace (a traceparent):
//
//   - Release.Traceparent. A "release" is an element of Record.Releases: the image of a rollout or of a staged
//     push. When the snapshot is read, the field is restored from the rollout or from the record.
//   - Record.RemovalTraceparent, for the deletion of the ref. It is stored nowhere else, and is lost. A group that
//     gets the record without it removes the tag in a trace of its own.
//
// The reason is that members of an older version must compute the same state, but do not know these fields. Such
// a member would read them from the snapshot as unknown data, and lose them in each copy of the record. The copy
// would then differ from the original, and get a new revision on that member alone.
//
// Rollouts keep their traces in a snapshot, since no revision depends on a comparison of rollouts.

// editsRecords reports whether this group is headquarters, or is being restored as headquarters. Only such a
// group edits records and has rollouts.
func (s *state) editsRecords() bool { return s.isHeadquarters || s.restoreID != "" }

// withoutTraces returns a record in the form in which it is written to a snapshot.
func (s *state) withoutTraces(rec *catalogv1.Record) *catalogv1.Record {
	if !s.editsRecords() {
		return rec
	}
	hasTrace := func(r *catalogv1.Release) bool { return r.Traceparent != "" }
	if rec.RemovalTraceparent == "" && !slices.ContainsFunc(rec.Releases, hasTrace) {
		return rec
	}

	noTrace := func(*catalogv1.Release) string { return "" }
	out := withTraces(rec, noTrace)
	out.RemovalTraceparent = ""
	return out
}

// withTracesRestored returns a record from a snapshot with the traces that withoutTraces has removed, as far
// as they are known. The rollouts must have been restored already, which is why a snapshot has them before its
// records.
func (s *state) withTracesRestored(rec *catalogv1.Record) *catalogv1.Record {
	if !s.editsRecords() || len(rec.Releases) == 0 {
		return rec
	}
	return withTraces(rec, func(r *catalogv1.Release) string {
		if r.Rollout == "" {
			// This release is a staged push. The record has the trace of that push, unless a rollout has changed the
			// record since.
			return rec.Traceparent
		}
		return s.rollout(r.Rollout).GetTraceparent()
	})
}

// withTraces returns a copy of a record in which each release has the trace that traceOf returns for it.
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
