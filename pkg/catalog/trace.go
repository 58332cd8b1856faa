package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A record can carry the context of a trace (a traceparent) for its deletion, and in each "release". In this
// file, a release is an element of Record.Releases: the image of a rollout or of a staged push. The snapshots
// of headquarters leave these two fields out, so that members of an older version compute the same state.
//
// An older member does not have these fields. It would keep them as unknown data of a record, but lose them
// whenever it copies the record. So on that member alone, each observation of a rollout would seem to change
// the record, and would give it a new revision.
//
// When a snapshot is read, the trace of a release is restored from its rollout. A rollout can keep its trace
// in a snapshot, since no revision depends on a comparison of rollouts. The trace of a deletion is stored
// nowhere else, and is lost. If a group learns of the deletion from a member that was restored from a
// snapshot, it removes the tag in a trace of its own.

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

	out := withTraces(rec, func(*catalogv1.Release) string { return "" })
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
