package ondemand

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// availableSpace returns how many more bytes the spool, the agent's disk cache, may take for pulls on demand.
//
// A pull may evict complete blobs that nobody is reading, and may wait for the space of blobs that are still
// arriving. It may use neither the space that must stay free on the disk, nor the space that deliveries have
// reserved there.
func (s *Site) availableSpace() int64 {
	spool := s.Content.Local.Store.Spool()
	var completeBytes, arrivingBytes int64
	for _, b := range spool.List() {
		switch {
		case b.Exempt: // its space belongs to a delivery
		case b.Committed:
			completeBytes += b.Size
		default:
			arrivingBytes += b.Size
		}
	}

	used, limit := spool.Usage()
	footprint := spool.Footprint()
	// The spool reserves the whole size of a blob before it arrives. A pull may wait for that space, so it
	// counts as free.
	freeInSpool := limit - used + arrivingBytes
	// DataRoom is what the agent may still write to the disk. The reserved bytes that have not arrived yet will
	// take a part of that.
	freeOnDisk := s.Disk.DataRoom() - footprint.Unwritten
	// A blob can be evicted only if it is both complete and idle (not in use), so each sum is an upper bound.
	evictable := min(completeBytes, footprint.Idle)
	return min(freeInSpool, freeOnDisk) + evictable
}

// maxFetchBytes returns how many bytes of the spool all fetches together may use, which is half of it.
func (s *Site) maxFetchBytes() int64 {
	_, limit := s.Content.Local.Store.Spool().Usage()
	return limit / 2
}

// hasSpaceFor reports whether there is space for the blobs of an image that this site does not have yet. If
// there is not, the pull should fail before it uses the link.
func (s *Site) hasSpaceFor(ctx context.Context, repo string, blobs []*catalogv1.Descriptor) bool {
	var neededBytes int64
	for _, b := range blobs {
		if !s.isReserved(b.GetDigest()) && !s.isInRegistry(ctx, repo, b.GetDigest(), b.GetSize()) {
			neededBytes += b.GetSize()
		}
	}
	return neededBytes == 0 || neededBytes <= min(s.maxFetchBytes(), s.availableSpace())
}

// admit returns an error if no fetch may start for a blob now. The caller must hold s.fetches.admitMu.
func (s *Site) admit(req transfer.Request) error {
	// A delivery has just stopped all fetches to get their space, so leave that space to it.
	if time.Since(s.fetches.gaveWayAt) < giveWayPause {
		return s.temporaryRefusal(reasonNoRoom)
	}
	if s.isSpooled(req.Digest) {
		return nil
	}

	// The limits apply to the new blob together with all blobs that are still arriving.
	requests := []transfer.Request{req}
	for _, f := range s.fetches.list() {
		if !f.complete.Load() {
			requests = append(requests, f.request)
		}
	}

	var arrivingBytes, unreservedBytes int64
	for _, r := range requests {
		arrivingBytes += r.Size
		if !s.isReserved(r.Digest) {
			unreservedBytes += r.Size
		}
	}

	switch {
	case len(requests) > maxArriving:
		return s.temporaryRefusal("%s is fetching too many layers on demand; try again later")
	case arrivingBytes > s.maxFetchBytes(), unreservedBytes > s.availableSpace():
		return s.temporaryRefusal(reasonNoRoom)
	}
	return nil
}

// isReserved reports whether the spool has reserved space for a blob, which may be complete or not.
func (s *Site) isReserved(digest string) bool {
	_, err := s.Content.Local.Store.Spool().Stat(digest)
	return err == nil
}

// isSpooled reports whether the spool has the whole blob.
func (s *Site) isSpooled(digest string) bool {
	stat, _ := s.Content.Local.Store.Spool().Stat(digest) // The result is zero if the blob is not there.
	return stat.Committed
}

// isInRegistry reports whether the registry has a blob of the given size, in any repository.
func (s *Site) isInRegistry(ctx context.Context, repo, digest string, size int64) bool {
	found, err := s.Content.StatBlob(ctx, repo, digest)
	return err == nil && found == size
}

// isLocal reports whether the spool or the registry has a blob, so that no other site is needed.
func (s *Site) isLocal(ctx context.Context, req transfer.Request) bool {
	return s.isSpooled(req.Digest) || s.isInRegistry(ctx, req.Repository, req.Digest, req.Size)
}

// isOnlyInRegistry reports whether the registry has a blob and the spool does not.
func (s *Site) isOnlyInRegistry(ctx context.Context, req transfer.Request) bool {
	return !s.isSpooled(req.Digest) && s.isInRegistry(ctx, req.Repository, req.Digest, req.Size)
}
