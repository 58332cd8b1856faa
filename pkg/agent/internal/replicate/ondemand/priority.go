package ondemand

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// This file gives priority on the link to content for which a client is waiting. A client waits either for a
// fetch on demand, or for the delivery of an image that the group keeps (its subscription selects it). Both
// get the same rank, which is the place of a transfer in the order on the link.

// Rank returns the rank on the link of a ref that is being fetched on demand. isPulled is false if no fetch is
// running for the ref.
func (s *Site) Rank(ref catalog.Ref) (_ transfer.Rank, isPulled bool) {
	s.fetches.mu.Lock()
	defer s.fetches.mu.Unlock()

	for _, f := range s.fetches.byDigest {
		if catalog.RefOf(f.record) == ref {
			rank := transfer.Rank{
				Priority: transferv1.Priority_PRIORITY_PUSH,
				// Left is the number of bytes that are still expected. The whole image counts as missing.
				Left:        f.image.bytes,
				ClientWaits: true,
			}
			return rank, true
		}
	}
	return transfer.Rank{}, false
}

// prioritizeDelivery raises the priority of the delivery of an image that a client has failed to pull, and of
// its signature tags. reference is a tag or a digest. It skips an image that the group does not keep, and one
// that waits for a wave of a rollout or for the end of a freeze.
func (s *Site) prioritizeDelivery(repo, reference string) {
	if !s.On() {
		return
	}

	snap := s.Node.Catalog()
	now := s.Env.Now()
	for _, record := range s.recordsOf(snap, repo, reference) {
		availability := desired.OnDemand(snap, record, s.Config.Group, snap.Freezes(now), now)
		if availability != desired.Available || !s.Desired.KeepsIn(snap, catalog.RefOf(record)) {
			continue
		}

		// ShownBy returns the digest that this group should serve for the tag.
		digest := catalog.ShownBy(record, s.Config.Group)
		for _, tag := range catalog.SignatureTags(digest) {
			if signature, listed := snap.Get(catalog.Ref{Repository: repo, Tag: tag}); listed {
				s.raisePriority(snap, signature)
			}
		}
		s.raisePriority(snap, record)
	}
}

// recordsOf returns the records that match a reference. For a tag, that is its record. For a digest, these are
// the records whose tags point to it in this group.
func (s *Site) recordsOf(snap *catalog.Snapshot, repo, reference string) (records []*catalogv1.Record) {
	if record, listed := snap.Get(catalog.Ref{Repository: repo, Tag: reference}); listed {
		return append(records, record)
	}
	if !catalog.ValidDigest(reference) {
		return nil
	}

	for record := range snap.Repository(repo) {
		if catalog.ShownBy(record, s.Config.Group) == reference {
			records = append(records, record)
		}
	}
	return records
}

// raisePriority marks the delivery of a record as awaited by a client. It also queues the record if it was
// deferred, which means that it was not queued yet because the queue was full.
func (s *Site) raisePriority(snap *catalog.Snapshot, record *catalogv1.Record) {
	table := s.Content.Refs
	ref := catalog.RefOf(record)
	if table.IsDeferred(ref.Repository) && table.Pending(ref) == nil {
		s.Queue(snap, record)
	}
	// If the ref's rank has changed, let the waiting transfers read their ranks again, and send a new report.
	if table.NotePull(ref) {
		s.Content.Fetcher.Reorder()
		s.Report.Set()
	}
}

// Awaited returns the sorted refs that are on their way while a client waits for them. It returns at most the
// first maxReported.
func (s *Site) Awaited() (names []string) {
	for _, f := range s.fetches.list() {
		if f.downloading.Load() {
			names = append(names, catalog.RefOf(f.record).String())
		}
	}
	for _, ref := range s.Content.Refs.Awaited() {
		names = append(names, ref.String())
	}

	slices.Sort(names)
	names = slices.Compact(names)
	return names[:min(len(names), maxReported)]
}
