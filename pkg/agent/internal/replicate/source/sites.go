package source

import (
	"cmp"
	"context"
	"errors"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// Sites is the Source that reads from the agents of other sites over gRPC. Blobs arrive in the spool, the
// agent's disk cache, from which further sites can read them, too.
type Sites struct {
	*Neighbors
	Local    *Local
	Refs     *refs.Table
	Fetcher  *transfer.Fetcher // the owner of Sites must run it
	OnDemand OnDemand          // may be nil

	manifestLocks wait.Locks // one lock for each digest, held while that manifest is requested from other sites
}

// OnDemand describes the images that are fetched on demand: clients pull them although the group does not keep
// them.
type OnDemand interface {
	// On reports whether this site fetches images on demand.
	On() bool
	// Rank returns the rank of a ref on the link, and whether a client is pulling that ref.
	Rank(catalog.Ref) (transfer.Rank, bool)
	// Record returns the record of a ref that this site's catalog lacks because the group keeps only some
	// tags. The record is nil if there is none.
	Record(context.Context, catalog.Ref) (*catalogv1.Record, error)
}

// NewSites returns the Source that reads from the neighbors n. It completes cfg with the spool and the
// neighbors, and creates the fetcher from it.
func NewSites(n *Neighbors, l *Local, table *refs.Table, cfg transfer.FetcherConfig) (x *Sites, err error) {
	x = &Sites{Neighbors: n, Local: l, Refs: table}

	cfg.Spool = l.Store.Spool()
	cfg.Self = n.Caller()
	cfg.Sources = n.Sources
	cfg.Resort = n.FindBelow
	cfg.Dial = n.DialTransfer
	cfg.DialMore = n.dialMore
	cfg.Rank = x.rank

	x.Fetcher, err = transfer.NewFetcher(cfg)
	return x, err
}

// rank returns the rank on the link of the ref for which content is requested. The rank decides which content
// is sent first. If a client is pulling the ref on demand, the rank of that pull applies, unless a pending
// delivery has a higher priority.
func (x *Sites) rank(req transfer.Request) transfer.Rank {
	ref := catalog.Ref{Repository: req.Repository, Tag: req.Tag}
	deliveryRank := x.Refs.Rank(ref)
	if x.OnDemand == nil {
		return deliveryRank
	}

	pullRank, isPulled := x.OnDemand.Rank(ref)
	if !isPulled {
		return deliveryRank
	}
	if deliveryRank.Priority > pullRank.Priority && x.Refs.Pending(ref) != nil {
		return deliveryRank
	}
	return pullRank
}

// Manifest implements Source.
func (x *Sites) Manifest(ctx context.Context, req transfer.Request) (Manifest, error) {
	m, err := x.ManifestFromPeers(ctx, req.Purpose(), req.Digest)
	return Manifest{Manifest: registry.Manifest(m), Fetched: true}, err
}

// Has implements Source.
func (x *Sites) Has(ctx context.Context, req transfer.Request) (bool, error) {
	return x.FindForeign(ctx, req.Purpose(), req.Digest)
}

// Open implements Source.
func (x *Sites) Open(ctx context.Context, req transfer.Request, acquire func() error) (Blob, error) {
	// acquire waits for the work queue's permission to fetch.
	if err := acquire(); err != nil {
		return nil, err
	}

	// Ask before the fetch, which would make any blob look as if the spool had it already.
	neededOnDemand := x.IsCachedOnDemand(req.Digest)

	flight, err := x.Fetcher.Fetch(ctx, req)
	if err != nil {
		return nil, x.offerWindow(req, err)
	}
	return &spooledBlob{
		Reader:         flight.Reader(),
		sites:          x,
		req:            req,
		flight:         flight,
		neededOnDemand: neededOnDemand,
	}, nil
}

// IsCachedOnDemand reports whether the spool has a blob that an image on demand may need. Such a blob must stay
// there after its delivery, because the registry may drop it sooner.
func (x *Sites) IsCachedOnDemand(digest string) bool {
	if x.OnDemand == nil || !x.OnDemand.On() {
		return false
	}
	status, _ := x.Local.Store.Spool().Stat(digest) // zero if it is not there
	return status.Committed && !status.Exempt
}

// offerWindow converts err to a *TooLargeError if it means that the blob does not fit into the spool. The new
// error contains a window through which the blob can be read. Other errors are returned unchanged.
func (x *Sites) offerWindow(req transfer.Request, err error) error {
	if !transfer.SpoolTooSmall(err) {
		return err
	}
	return &TooLargeError{Err: err, Window: x.Window(req)}
}

// Window returns the requested blob as a Window, which needs room in the spool for only a part of the blob at
// a time.
func (x *Sites) Window(req transfer.Request) Window {
	return &window{sites: x, req: req, sent: map[string]int64{}}
}

// IsLeaf reports whether no other site fetches content from this one: it has no groups below it and no other
// members.
func (n *Neighbors) IsLeaf() bool {
	for range n.Node.Catalog().Groups() {
		// There is at least one group below.
		return false
	}
	return len(n.Node.Roster().Members) == 0
}

// spooledBlob is a Blob that is read from the spool while it arrives there.
type spooledBlob struct {
	*store.Reader
	sites  *Sites
	req    transfer.Request
	flight *transfer.Flight // the running fetch of the blob
	// neededOnDemand means that the spool already had the blob, and an image that is served on demand may need
	// it for longer than the registry has it.
	neededOnDemand bool
}

// Wait implements Blob. If the fetch fails, it returns that error.
func (b *spooledBlob) Wait(ctx context.Context, off int64) (int64, error) {
	// A failed fetch cancels ctx with its error, which ends the wait of the reader.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		if err := b.flight.Wait(ctx); err != nil {
			cancel(err)
		}
	}()

	n, err := b.Reader.Wait(ctx, off)
	if err != nil {
		err = b.sites.offerWindow(b.req, cmp.Or(context.Cause(ctx), err))
	}
	return n, err
}

var _ Spooled = (*spooledBlob)(nil)

// Sync implements Spooled.
func (b *spooledBlob) Sync(ctx context.Context) error {
	if err := b.flight.Wait(ctx); err != nil {
		return b.sites.offerWindow(b.req, err)
	}
	return b.sites.Local.Store.Spool().Sync(ctx, b.req.Digest)
}

// Close implements Blob. result is the error of the upload to the registry, or nil.
//
// After a successful upload, a leaf (a site from which no other site fetches) removes the blob from the spool, since
// its registry now has it. If another site asks for the blob after all, it is served from the registry. Every site
// removes a blob that is exempt from the spool's limit, if the registry has not taken its file.
func (b *spooledBlob) Close(ctx context.Context, result error) (sent map[string]int64, saved int64) {
	spool := b.sites.Local.Store.Spool()
	if errors.Is(result, registry.ErrDigest) {
		// The copy in the spool may have been damaged since it was verified. If so, Verify drops it, and the
		// next attempt fetches the blob again.
		if err := spool.Verify(ctx, b.req.Digest); err != nil {
			b.sites.Local.Logger.Warn("dropped a damaged copy of a blob that the registry refused",
				"digest", b.req.Digest, "error", err)
		}
	}

	// The saving of a delta is counted when the blob is committed to the spool, and the upload may end before
	// that. So wait for the commit. Its error is not reported, since the registry already has the blob.
	have, size := b.flight.Progress()
	isUploaded := result == nil && have == size // a mount succeeds without the blob
	isCommitted := isUploaded && b.flight.Wait(ctx) == nil

	shouldEvict := isCommitted && !b.isWorthKeeping()
	sent, saved = b.release()
	if shouldEvict {
		spool.Evict(b.req.Digest) // This must come after the release of the blob.
	}
	return sent, saved
}

// isWorthKeeping reports whether the blob should stay in the spool after its upload.
func (b *spooledBlob) isWorthKeeping() bool {
	mayBeNeeded := b.neededOnDemand || !b.sites.IsLeaf()
	return mayBeNeeded && !b.sites.Local.Store.Spool().IsExempt(b.req.Digest)
}

// release closes the reader and releases the flight. It returns how many bytes each site has sent, and how many
// a delta has saved.
func (b *spooledBlob) release() (sent map[string]int64, saved int64) {
	defer b.flight.Release()
	_ = b.Reader.Close()
	return b.flight.Gave(), b.flight.Saved()
}

// Transfers returns the flights (the running fetches of blobs) that are worth displaying. It modifies the
// given slice.
//
// If a blob arrives as a delta, the blob and the delta each have a flight. The blob's flight is left out while
// it only waits for the delta, because it would appear to be stuck.
func Transfers(flights []transfer.Progress) []transfer.Progress {
	hasDelta := map[string]bool{}
	for _, f := range flights {
		hasDelta[f.Request.Delta.Target] = true
	}
	return slices.DeleteFunc(flights, func(f transfer.Progress) bool {
		return hasDelta[f.Digest] && f.Rate == 0 && !f.Queued
	})
}

// BlobProgress converts the progress of a blob to its protobuf message.
func BlobProgress(f transfer.Progress) *treev1.BlobProgress {
	return &treev1.BlobProgress{
		Digest:    f.Digest,
		Size:      f.Size,
		Have:      f.Have,
		Source:    f.Source.Site,
		Rate:      f.Rate,
		Since:     wording.Timestamp(f.Since),
		DeltaStep: f.DeltaStep,
	}
}
