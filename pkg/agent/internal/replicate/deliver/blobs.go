package deliver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// pushBlob puts a blob into the registry, in one of three ways:
//
//   - It mounts the blob from another repository, if step.From names some.
//   - It reads the blob from the source into the spool (the agent's disk cache), and uploads it while it arrives.
//   - If the blob does not fit into the spool, it uses a window: a small part of the spool, from which each part
//     of the blob is dropped after its upload.
func (d *delivery) pushBlob(ctx context.Context, step reconcile.Step, span *tracing.Span) (err error) {
	req := d.request(d.targetOf[step.Digest], step.Digest)
	req.Size = d.blobSizes[step.Digest]
	blobUpload := &upload{req: req, arrivals: arrivalCounter{delivery: d}}
	mounted := false
	defer func() {
		sent, saved, opened := blobUpload.close(ctx, err)
		if opened {
			d.deliverer.Refs.AddReceived(d.ref, d.wanted.GetTarget().GetDigest(), sent, saved)
		}
		describeBlob(span, req, mounted, opened, sent)
	}()

	// Start to fetch the blob, unless it may be mounted. The following steps keep their error in err and do not
	// return it at once, because a *source.TooLargeError from any of them leads to an upload through a window.
	switch {
	case len(step.From) > 0:
		// Try a mount first, and fetch nothing yet.
	case d.continuesUpload(step.Digest):
		if err := d.acquirePermit(req.Size); err != nil {
			return err
		}
		// Nothing has failed. This error only selects pushThroughWindow below, which continues the earlier upload.
		err = &source.TooLargeError{Err: store.ErrSpoolFull, Window: d.deliverer.Window(req)}
	default:
		// Open the blob now, so that bytes already arrive while the registry opens the upload.
		_, err = blobUpload.open(ctx)
	}

	// Wait until no other delivery uploads this blob to the embedded registry, which has space reserved for
	// only one copy.
	mountFrom := step.From
	if err == nil && len(mountFrom) == 0 && d.deliverer.Registry.Embedded != nil {
		var done func()
		done, err = blobUpload.awaitTurn(ctx)
		if err == nil {
			defer done()
			// Another delivery may have put the blob since the plan was made, so look again for repositories
			// to mount it from.
			mountFrom, err = d.deliverer.Store.BlobRepositories(step.Digest)
		}
	}

	// If another tag of this repository has brought the blob meanwhile, there is nothing left to mount or to upload.
	inRepository := slices.Contains(mountFrom, d.deliverer.Store.Name(d.progress.repo))
	if err == nil && !inRepository {
		mounted, err = d.deliverer.Registry.PushBlob(ctx, d.progress.repo, step.Digest, blobUpload, mountFrom...)
	}

	// If the blob does not fit into the spool, start again with a window.
	if tooLarge, ok := errors.AsType[*source.TooLargeError](err); ok {
		blobUpload.close(ctx, err)
		blobUpload = &upload{req: req, arrivals: arrivalCounter{delivery: d}, blob: tooLarge.Window}
		err = d.pushThroughWindow(ctx, blobUpload, tooLarge.Window)
	}
	if err != nil {
		return err
	}

	// The blob needs no more of its reserved disk space. Count it as uploaded, or as a transfer that the mount
	// has saved.
	d.deliverer.Disk.Progress(step.Digest, 0 /* unwritten */)
	if isFetch(step) {
		blobUpload.arrivals.advanceTo(req.Size)
	}
	if isFetch(step) || !mounted {
		defer d.progress.bytesUnheld.Add(req.Size)
	} else if !d.progress.hadImage {
		d.deliverer.Counts.Saved.WithLabelValues(telemetry.SavedMounted).Add(float64(req.Size))
		d.deliverer.Logger.Debug("mounted a blob", "ref", d.ref.String(), "digest", step.Digest)
	}

	// Record the blob before the deferred calls close it, so that another delivery that waits for it can mount
	// it from this repository.
	return d.deliverer.Store.AddBlobs(d.progress.repo, step.Digest)
}

// upload is a blob on its way into the registry. It implements registry.BlobSource. It opens the blob at the
// source at the latest when the registry needs the first byte, so a successful mount fetches nothing.
type upload struct {
	req      transfer.Request
	arrivals arrivalCounter

	openLock wait.Lock // guards blob and closed
	blob     source.Blob
	closed   bool
}

// open returns the blob, and opens it at the source if that has not happened yet.
func (u *upload) open(ctx context.Context) (_ source.Blob, err error) {
	if err := u.openLock.Lock(ctx); err != nil {
		return nil, err
	}
	defer u.openLock.Unlock()

	switch {
	case u.closed:
		return nil, store.ErrClosed
	case u.blob == nil:
		d := u.arrivals.delivery
		u.blob, err = d.deliverer.Source.Open(ctx, u.req, func() error { return d.acquirePermit(u.req.Size) })
	}
	return u.blob, err
}

// awaitTurn waits until no other delivery uploads the same blob. Each upload takes its own space on the disk,
// but the space for a blob is reserved only once. The caller must call done after its upload.
//
// While it waits, awaitTurn counts the bytes that arrive, and it fails if their transfer fails.
func (u *upload) awaitTurn(ctx context.Context) (done func(), err error) {
	ctx, stop := context.WithCancelCause(ctx)
	var counting sync.WaitGroup
	defer counting.Wait()
	defer stop(nil)

	counting.Go(func() {
		for off := int64(0); off < u.req.Size; {
			n, err := u.Wait(ctx, off)
			if err != nil {
				stop(err)
				return
			}
			off += n
		}
	})

	return u.arrivals.delivery.deliverer.uploadLocks.Lock(ctx, u.req.Digest)
}

// close ends the read of the blob. result is the error of the upload, or nil. close returns how many bytes
// each site has sent, how many a delta has saved, and whether the blob was opened at all.
func (u *upload) close(ctx context.Context, result error) (sent map[string]int64, saved int64, opened bool) {
	u.openLock.Hold()
	defer u.openLock.Unlock()
	u.closed = true
	if u.blob == nil {
		return nil, 0, false
	}
	sent, saved = u.blob.Close(ctx, result)
	return sent, saved, true
}

// Size implements registry.BlobSource.
func (u *upload) Size() int64 { return u.req.Size }

// Wait implements registry.BlobSource.
func (u *upload) Wait(ctx context.Context, off int64) (int64, error) {
	blob, err := u.open(ctx)
	if err != nil {
		return 0, err
	}

	n, err := blob.Wait(ctx, off)
	if err == nil {
		u.arrivals.advanceTo(off + n)
		u.arrivals.delivery.deliverer.Disk.NoteArrival(u.req.Digest)
	}
	return n, err
}

// ReadAt implements registry.BlobSource. It requires an earlier call of Wait, which opens the blob.
func (u *upload) ReadAt(p []byte, off int64) (int, error) {
	u.arrivals.delivery.deliverer.Disk.Progress(u.req.Digest, u.req.Size-off)
	return u.blob.ReadAt(p, off)
}

// arrivalCounter counts the bytes of one blob that have arrived, and subtracts them from the bytes that the
// delivery still has to fetch.
type arrivalCounter struct {
	delivery *delivery
	mu       sync.Mutex
	bytes    int64
}

// advanceTo records that the first n bytes of the blob have arrived. It ignores a number that is lower than an
// earlier one.
func (a *arrivalCounter) advanceTo(n int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if n > a.bytes {
		a.delivery.progress.bytesLeft.Add(a.bytes - n)
		a.delivery.reportBytesLeft()
		a.bytes = n
	}
}

// asSizeError converts err to a *causes.SizeError if it means that the blob has another size at the sources
// than in its manifest. The new error names that manifest. Other errors are returned unchanged.
func (d *delivery) asSizeError(blob string, err error) error {
	if !errors.Is(err, transfer.ErrSize) {
		return err
	}

	manifest := ""
	for digest, m := range d.parsed {
		if slices.ContainsFunc(m.Blobs, func(b *catalogv1.Descriptor) bool { return b.GetDigest() == blob }) {
			manifest = digest
			break
		}
	}

	actual := "it has another size"
	if size, known := transfer.SizeOf(err); known {
		actual = fmt.Sprintf("it has %d", size)
	}
	return &causes.SizeError{Manifest: manifest, Blob: blob, DeclaredSize: d.blobSizes[blob], SizeDetail: actual, Err: err}
}
