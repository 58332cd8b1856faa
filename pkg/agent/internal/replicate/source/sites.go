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

// Sites is the Source that reads from other agents over gRPC. Blobs arrive in the spool, where other sites can
// read them too.
type Sites struct {
	*Neighbors
	Local    *Local
	Refs     *refs.Table
	Fetcher  *transfer.Fetcher // its owner must run it
	OnDemand OnDemand          // may be nil

	manifestLocks wait.Locks // for manifests that others are asked for, by digest
}

// OnDemand knows the images that clients pull although the group does not keep them.
type OnDemand interface {
	// On reports whether the site fetches on demand.
	On() bool
	// Rank returns the rank of a ref, if it is being pulled.
	Rank(catalog.Ref) (transfer.Rank, bool)
	// Record returns a record that a partial catalog lacks, or nil.
	Record(context.Context, catalog.Ref) (*catalogv1.Record, error)
}

// NewSites returns the source for a site's neighbors. It completes cfg with the spool and the neighbors.
func NewSites(n *Neighbors, l *Local, table *refs.Table, cfg transfer.FetcherConfig) (x *Sites, err error) {
	cfg.Spool, cfg.Self = l.Store.Spool(), n.Caller()
	cfg.Sources = n.Sources
	cfg.Resort = n.FindBelow
	cfg.Dial = n.DialTransfer
	x = &Sites{Neighbors: n, Local: l, Refs: table}
	cfg.Rank = x.rank
	cfg.DialMore = n.dialMore
	x.Fetcher, err = transfer.NewFetcher(cfg)
	return x, err
}

// rank returns the rank of the ref for which content is requested.
func (x *Sites) rank(req transfer.Request) transfer.Rank {
	ref := catalog.Ref{Repository: req.Repository, Tag: req.Tag}
	delivery := x.Refs.Rank(ref)
	if x.OnDemand == nil {
		return delivery
	}
	pull, isPulled := x.OnDemand.Rank(ref)
	if !isPulled {
		return delivery
	}
	if delivery.Priority > pull.Priority && x.Refs.Pending(ref) != nil {
		return delivery
	}
	return pull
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
	if err := acquire(); err != nil {
		return nil, err
	}
	before, _ := x.Local.Store.Spool().Stat(req.Digest) // zero if it is not there
	neededOnDemand := before.Committed && x.OnDemand != nil && x.OnDemand.On()
	flight, err := x.Fetcher.Fetch(ctx, req)
	if err != nil {
		return nil, x.offerWindow(req, err)
	}
	return &spooledBlob{Reader: flight.Reader(), sites: x, req: req, flight: flight, neededOnDemand: neededOnDemand}, nil
}

// offerWindow turns the error for a blob that does not fit into the spool into a *TooLargeError.
func (x *Sites) offerWindow(req transfer.Request, err error) error {
	if !transfer.SpoolTooSmall(err) {
		return err
	}
	return &TooLargeError{Err: err, Window: x.Window(req)}
}

// Window returns a blob that passes through a window of the spool.
func (x *Sites) Window(req transfer.Request) Window {
	return &window{sites: x, req: req, sent: map[string]int64{}}
}

// IsLeaf reports whether no other site fetches content from this one.
func (n *Neighbors) IsLeaf() bool {
	for range n.Node.Catalog().Groups() {
		return false
	}
	return len(n.Node.Roster().Members) == 0
}

// spooledBlob is a blob that arrives in the spool.
type spooledBlob struct {
	*store.Reader
	sites  *Sites
	req    transfer.Request
	flight *transfer.Flight
	// neededOnDemand means that an image on demand may need the blob for longer than the registry has it.
	neededOnDemand bool
}

// Wait implements Blob. If the fetch fails, it returns that error.
func (b *spooledBlob) Wait(ctx context.Context, off int64) (int64, error) {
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

// Close implements Blob. A leaf need not keep a blob that its registry has: if a site asks for it all the same,
// it is served from the registry.
func (b *spooledBlob) Close(ctx context.Context, result error) (sent map[string]int64, saved int64) {
	spool := b.sites.Local.Store.Spool()
	if errors.Is(result, registry.ErrDigest) {
		// The copy may have been damaged since it was verified. Verify drops it then, and the next attempt fetches
		// the blob again.
		if err := spool.Verify(ctx, b.req.Digest); err != nil {
			b.sites.Local.Logger.Warn("dropped a damaged copy of a blob that the registry refused",
				"digest", b.req.Digest, "error", err)
		}
	}
	if have, size := b.flight.Progress(); result == nil && have == size {
		_ = b.flight.Wait(ctx) // a delta is counted when the blob is committed, which the upload may overtake
	}
	isNeeded := b.neededOnDemand || !b.sites.IsLeaf()
	if result == nil && !isNeeded && b.flight.Wait(ctx) == nil {
		defer spool.Evict(b.req.Digest)
	}
	defer b.flight.Release()
	_ = b.Reader.Close()
	return b.flight.Gave(), b.flight.Saved()
}

// Transfers removes from a list of flights those that only wait for the flight of their delta. They show no progress,
// although content arrives for them.
func Transfers(flights []transfer.Progress) []transfer.Progress {
	hasDelta := map[string]bool{}
	for _, f := range flights {
		hasDelta[f.Request.Delta.Target] = true
	}
	return slices.DeleteFunc(flights, func(f transfer.Progress) bool { return hasDelta[f.Digest] && f.Rate == 0 && !f.Queued })
}

// BlobProgress returns the progress of a blob for a message.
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
