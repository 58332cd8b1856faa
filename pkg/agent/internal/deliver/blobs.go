package deliver

import (
	"context"
	"errors"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/metrics"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// findBlobs asks the registry for blobs of which the store knows nothing, so that no blob is fetched that is
// there already.
func (d *delivery) findBlobs(ctx context.Context) error {
	var mu sync.Mutex
	found := map[string]int64{}
	g, gctx := errgroup.WithContext(ctx)
	g.SetLimit(work.ParallelSteps)
	for digest := range d.blobSizes {
		if has, err := d.site.Store.HasBlob(d.ref.Repository, digest); err != nil || has {
			if err != nil {
				return err
			}
			continue
		}
		g.Go(func() error {
			size, err := d.site.Registry.StatBlob(gctx, d.ref.Repository, digest)
			switch {
			case errors.Is(err, registry.ErrNotFound), errors.Is(err, registry.ErrUnauthorized), errors.Is(err, registry.ErrDenied):
				return nil // not there, or no permission to ask: then the upload shows it
			case err != nil:
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			found[digest] = size
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return d.site.Store.AddSizedBlobs(d.ref.Repository, found)
}

// pushBlob puts a blob into the registry. It mounts the blob from another repository, or fetches it and
// uploads it while it is still arriving.
func (d *delivery) pushBlob(ctx context.Context, s reconcile.Step, span *tracing.Span) error {
	src := &fetchSource{site: d.site, d: d, arrived: arrived{d: d}, req: transfer.Request{
		Repository: d.ref.Repository, Tag: d.ref.Tag, Revision: d.rec.GetRevision(),
		Root: d.rootOf[s.Digest], Digest: s.Digest, Size: d.blobSizes[s.Digest],
	}}
	defer src.close()
	mounted := false
	defer func() { src.trace(span, mounted) }()
	var err error
	if len(s.From) == 0 {
		err = src.open(ctx) // so that bytes arrive while the upload is being opened
	}
	if err == nil {
		mounted, err = d.site.Registry.PushBlob(ctx, d.ref.Repository, s.Digest, src, s.From...)
	}
	if transfer.NoPlace(err) {
		err = d.passBlob(ctx, src)
	}
	if errors.Is(err, registry.ErrDigest) {
		// The copy in the spool may have been damaged since it was verified. Verify drops it then, and the next
		// attempt fetches the blob again.
		if verr := d.site.Store.Spool().Verify(ctx, s.Digest); verr != nil {
			d.site.Logger.Warn("dropped a damaged copy of a blob that the registry refused", "digest", s.Digest, "error", verr)
		}
	}
	if err != nil {
		return err
	}
	if mounted {
		d.site.Counts.Saved.WithLabelValues(metrics.SavedMounted).Add(float64(d.blobSizes[s.Digest]))
		d.site.Logger.Debug("mounted a blob", "ref", d.ref.String(), "digest", s.Digest)
	}
	if err := d.site.Store.AddBlobs(d.ref.Repository, s.Digest); err != nil {
		return err
	}
	if d.site.isLeaf() && src.whole(ctx) {
		src.close()
		d.site.Store.Spool().Evict(s.Digest)
	}
	return nil
}

// isLeaf reports whether no other site fetches content from this one. Then the spool need not keep a blob
// that the registry has. If a site asks all the same, it is served from the registry.
func (dr *Deliverer) isLeaf() bool {
	for range dr.Node.Catalog().Groups() {
		return false
	}
	return len(dr.Node.Roster().Members) == 0
}

// fetchSource is a blob for the registry. It is fetched when the registry needs the first byte.
type fetchSource struct {
	site *Deliverer
	d    *delivery
	req  transfer.Request

	mu     wait.Lock
	flight *transfer.Flight
	reader *store.Reader
	closed bool

	arrived arrived
	passed  map[string]int64 // bytes that each site sent of a blob that did not fit into the spool
}

func (f *fetchSource) open(ctx context.Context) error {
	f.mu.Hold()
	defer f.mu.Unlock()
	if f.reader != nil {
		return nil
	}
	fl, err := f.site.Source.Fetcher.Fetch(ctx, f.req)
	if err != nil {
		return err
	}
	f.flight, f.reader = fl, fl.Reader()
	return nil
}

// whole waits until the fetched blob is complete in the spool. It returns false if nothing was fetched.
func (f *fetchSource) whole(ctx context.Context) bool {
	f.mu.Hold()
	fl := f.flight
	f.mu.Unlock()
	return fl != nil && fl.Wait(ctx) == nil
}

func (f *fetchSource) close() {
	f.mu.Hold()
	defer f.mu.Unlock()
	if f.reader != nil {
		if !f.closed {
			f.site.Receipts.Note(f.d.ref, f.d.rec.GetTarget().GetDigest(), f.flight.Gave())
		}
		f.closed = true
		_ = f.reader.Close()
		f.flight.Release()
	}
}

// Size implements registry.BlobSource.
func (f *fetchSource) Size() int64 { return f.req.Size }

// Wait implements registry.BlobSource. If the fetch fails, it returns that error.
func (f *fetchSource) Wait(ctx context.Context, off int64) (int64, error) {
	if err := f.open(ctx); err != nil {
		return 0, err
	}
	wctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		if err := f.flight.Wait(wctx); err != nil {
			cancel(err)
		}
	}()
	n, err := f.reader.Wait(wctx, off)
	if cause := context.Cause(wctx); err != nil && cause != nil {
		err = cause
	}
	if err == nil {
		f.arrived.upTo(off + n)
	}
	return n, err
}

// ReadAt implements registry.BlobSource.
func (f *fetchSource) ReadAt(p []byte, off int64) (int, error) { return f.reader.ReadAt(p, off) }

// arrived counts the bytes of one blob that have arrived, and lowers the delivery's remaining bytes by them.
type arrived struct {
	d  *delivery
	mu sync.Mutex
	n  int64
}

func (a *arrived) upTo(n int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if n > a.n {
		a.d.setBytesLeft(max(0, a.d.bytesLeft.Load()-(n-a.n)))
		a.n = n
	}
}
