package ondemand

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/transfer"
)

// room returns how many more bytes the spool may take for pulls. They may evict complete blobs that nobody reads, and wait for the
// space of those that are arriving. They may use neither the reserve of the disk, nor what deliveries have claimed on it.
func (s *Site) room() int64 {
	spool := s.Content.Local.Store.Spool()
	var complete, arriving int64
	for _, b := range spool.List() {
		if b.Committed {
			complete += b.Size
		} else {
			arriving += b.Size
		}
	}
	used, limit := spool.Usage()
	footprint := spool.Footprint()
	return min(limit-used+arriving, s.Disk.DataRoom()-footprint.Unwritten) + min(complete, footprint.Idle)
}

// share returns how many bytes of the spool all fetches together may hold.
func (s *Site) share() int64 {
	_, limit := s.Content.Local.Store.Spool().Usage()
	return limit / 2
}

// fits reports whether there is room for the blobs of an image. If not, its pull should fail before it uses the link.
func (s *Site) fits(ctx context.Context, repo string, blobs []*catalogv1.Descriptor) bool {
	var lacking int64
	for _, b := range blobs {
		if !s.hasBegun(b.GetDigest()) && !s.inRegistry(ctx, repo, b.GetDigest(), b.GetSize()) {
			lacking += b.GetSize()
		}
	}
	return lacking == 0 || lacking <= min(s.share(), s.room())
}

// admit returns an error if no fetch may start for a blob now.
func (s *Site) admit(req transfer.Request) error {
	if time.Since(s.fetches.gaveWay) < givesWayFor {
		return s.postpone(noRoom)
	}
	if s.isSpooled(req.Digest) {
		return nil
	}
	all := []transfer.Request{req}
	for _, f := range s.fetches.list() {
		if !f.complete.Load() {
			all = append(all, f.request)
		}
	}
	var arriving, unreserved int64
	for _, r := range all {
		arriving += r.Size
		if !s.hasBegun(r.Digest) {
			unreserved += r.Size
		}
	}
	switch {
	case len(all) > maxArriving:
		return s.postpone("%s is fetching too many layers on demand; try again later")
	case arriving > s.share(), unreserved > s.room():
		return s.postpone(noRoom)
	}
	return nil
}

// hasBegun reports whether the spool has reserved the space of a blob.
func (s *Site) hasBegun(digest string) bool {
	_, err := s.Content.Local.Store.Spool().Stat(digest)
	return err == nil
}

func (s *Site) isSpooled(digest string) bool {
	st, _ := s.Content.Local.Store.Spool().Stat(digest) // zero if it is not there
	return st.Committed
}

// inRegistry reports whether the registry has a blob, in whichever repository.
func (s *Site) inRegistry(ctx context.Context, repo, digest string, size int64) bool {
	found, err := s.Content.StatBlob(ctx, repo, digest)
	return err == nil && found == size
}

// isHere reports whether a blob needs no other site.
func (s *Site) isHere(ctx context.Context, req transfer.Request) bool {
	return s.isSpooled(req.Digest) || s.inRegistry(ctx, req.Repository, req.Digest, req.Size)
}

func (s *Site) onlyInRegistry(ctx context.Context, req transfer.Request) bool {
	return !s.isSpooled(req.Digest) && s.inRegistry(ctx, req.Repository, req.Digest, req.Size)
}
