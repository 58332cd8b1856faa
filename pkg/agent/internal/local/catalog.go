package local

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// replayPoll is how often WaitForCatalog asks. The replay may end without a change of the catalog.
const replayPoll = 50 * time.Millisecond

// Replayed reports whether this member has read the log of its group. Until then its catalog is empty or out of
// date, and so are the settings, roles and takeovers in it: nothing may act or report on them. It needs a root.
func (s *Site) Replayed() bool { return s.Node.LogRead() && s.Node.CaughtUp() }

// CheckReplayed returns the error for a request that must wait for Replayed; nil: it need not.
func (s *Site) CheckReplayed() error {
	if s.Replayed() {
		return nil
	}
	return status.Errorf(codes.Unavailable, "the agent of %s has just started, and a root of %s must confirm its "+
		"log first: try again, or run 'fanoutctl doctor --server unix:%s' on its machine",
		s.Config.Site, s.Config.Group, s.Config.Fabric.Socket)
}

// HasCatalog is Replayed, but headquarters also needs its settings: they say what may be published. Once true, it
// stays true.
func (s *Site) HasCatalog() bool {
	return s.Replayed() && (!s.Config.Headquarters() || s.Node.Catalog().Settings() != nil)
}

// WaitForCatalog waits for HasCatalog. It returns false if ctx ended first.
func (s *Site) WaitForCatalog(ctx context.Context) bool {
	for !s.HasCatalog() {
		if !work.Sleep(ctx, replayPoll) {
			return false
		}
	}
	return true
}

// QueueRecord puts the ref of a new record into the queue, unless this site has delivered that record
// already.
func (s *Site) QueueRecord(snap *catalog.Snapshot, raw *catalogv1.Record) {
	if s.Registry == nil {
		return
	}
	s.FirstSeen.note(raw)
	if !catalog.Tombstone(raw) {
		s.Names.Claim(raw.GetRepository())
	}
	rec := s.Project(raw)
	ref := catalog.RefOf(rec)
	st, ok, err := s.Store.RefState(ref.String())
	if !catalog.Tombstone(raw) && !s.Kept.Has(snap, ref) {
		if ok || err != nil {
			s.Queue.Add(work.KeyOf(ref)) // it was delivered here, and may have to go
		}
		s.Progress.done(ref, rec.GetRevision())
		return
	}
	delivered := err == nil && ok && ForEpoch(snap, st).BaseRevision == rec.GetRevision() && st.Intent == "" &&
		s.Ahead.Has(raw) && s.HasPlatforms(rec, st)
	if !delivered {
		s.Progress.Want(ref, rec.GetRevision())
		s.Queue.Renew(work.KeyOf(ref))
		return
	}
	if s.Config.Headquarters() && rec.GetOrigin() == s.Config.Site {
		// A referrer that was pushed just before this record was published did not belong to any record then.
		s.Queue.Add(work.KeyOf(ref))
	}
}

// QueueKept handles all refs of the repositories in which something changed, if the group keeps only the
// newest tags: a newer tag replaces an older one, and a deleted one lets an older one in.
func (s *Site) QueueKept(snap *catalog.Snapshot, repositories map[string]bool) {
	if snap.Keep() == 0 || s.Registry == nil {
		return
	}
	for repo := range repositories {
		for rec := range snap.Repository(repo) {
			if catalog.Tombstone(rec) {
				continue
			}
			if ref := catalog.RefOf(rec); !s.Kept.Has(snap, ref) {
				s.Kept.end(ref)
			}
			if snap.EpochOf(rec) != "" {
				s.QueueRecord(snap, rec)
			}
		}
	}
}
