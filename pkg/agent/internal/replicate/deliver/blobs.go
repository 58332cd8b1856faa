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

// pushBlob puts a blob into the registry, in one of four ways:
//
//   - It mounts the blob from another repository, if one has it.
//   - It reads the blob from the source into the spool (the agent's disk cache), and uploads it while it arrives.
//   - If the registry is embedded, it moves the complete file from the spool into the registry instead: see handover.go.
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

	mounted, endTurn, err := d.mountOrUpload(ctx, step, blobUpload)
	defer endTurn()
	if tooLarge, ok := errors.AsType[*source.TooLargeError](err); ok {
		// Start again with a window.
		blobUpload.close(ctx, err)
		blobUpload = &upload{req: req, arrivals: arrivalCounter{delivery: d}, blob: tooLarge.Window}
		err = d.pushThroughWindow(ctx, blobUpload, tooLarge.Window)
	}
	if err != nil {
		return err
	}

	// Record the blob before the turn ends, so that another delivery that waits for it can mount it from this
	// repository.
	return d.recordBlob(step, blobUpload, mounted)
}

// mountOrUpload mounts a blob, or hands it over or uploads it from the spool. It returns a *source.TooLargeError if the
// blob must go through a window instead. Other uploads of the blob may wait until the caller calls endTurn, which it must
// do even after an error.
func (d *delivery) mountOrUpload(ctx context.Context, step reconcile.Step, u *upload) (mounted bool, endTurn func(), _ error) {
	noTurn := func() {}
	mountFrom, err := d.mountSources(step)
	if err != nil {
		return false, noTurn, err
	}
	if len(mountFrom) > 0 {
		// Fetch nothing unless the mount fails.
		mounted, err := d.pushUnlessPresent(ctx, u, mountFrom)
		return mounted, noTurn, err
	}

	if err := d.startFetch(ctx, u); err != nil {
		return false, noTurn, err
	}
	if d.deliverer.Registry.Embedded == nil {
		mounted, err := d.pushUnlessPresent(ctx, u, nil /* mountFrom */)
		return mounted, noTurn, err
	}

	// The embedded registry has space reserved for only one copy of the blob, so its uploads take turns.
	endTurn, err = u.awaitTurn(ctx)
	if err != nil {
		return false, noTurn, err
	}
	// The delivery that had the turn may have put the blob.
	mountFrom, err = d.mountSources(step)
	if err != nil {
		return false, endTurn, err
	}
	if len(mountFrom) == 0 && d.progress.handovers[step.Digest] {
		return false, endTurn, d.handOver(ctx, u)
	}
	mounted, err = d.pushUnlessPresent(ctx, u, mountFrom)
	return mounted, endTurn, err
}

// mountSources returns the repositories from which the blob of a step may be mounted. For the embedded registry it also
// finds those that have got the blob since the plan was made, because the spool then no longer has it.
func (d *delivery) mountSources(step reconcile.Step) ([]string, error) {
	if len(step.From) > 0 || d.deliverer.Registry.Embedded == nil {
		return step.From, nil
	}
	return d.deliverer.Store.BlobRepositories(step.Digest)
}

// startFetch opens a blob at the source, so that bytes already arrive while the registry opens the upload. It
// returns a *source.TooLargeError if the blob must go through a window.
func (d *delivery) startFetch(ctx context.Context, u *upload) error {
	if d.continuesUpload(u.req.Digest) {
		// An earlier upload through a window was interrupted, and must continue in the same way.
		if err := d.acquirePermit(u.req.Size); err != nil {
			return err
		}
		return &source.TooLargeError{Err: store.ErrSpoolFull, Window: d.deliverer.Window(u.req)}
	}
	_, err := u.open(ctx)
	return err
}

// pushUnlessPresent mounts a blob from one of the repositories in mountFrom, or else uploads it. It does nothing
// if the destination itself is among them, because another tag has brought the blob meanwhile.
func (d *delivery) pushUnlessPresent(ctx context.Context, u *upload, mountFrom []string) (mounted bool, _ error) {
	if slices.Contains(mountFrom, d.deliverer.Store.Name(d.progress.repo)) {
		return false, nil
	}
	return d.deliverer.Registry.PushBlob(ctx, d.progress.repo, u.req.Digest, u, mountFrom...)
}

// recordBlob updates the counts and the store for a blob that is now in the repository.
func (d *delivery) recordBlob(step reconcile.Step, u *upload, mounted bool) error {
	size := u.req.Size
	d.deliverer.Disk.Progress(step.Digest, 0 /* unwritten */) // the blob needs no reserved space any more
	if isFetch(step) {
		u.arrivals.advanceTo(size)
	}

	// A mount saves a transfer, unless this site had the whole image before.
	isPlannedMount := !isFetch(step) && mounted
	if isPlannedMount && !d.progress.hadImage {
		d.deliverer.Counts.Saved.WithLabelValues(telemetry.SavedMounted).Add(float64(size))
		d.deliverer.Logger.Debug("mounted a blob", "ref", d.ref.String(), "digest", step.Digest)
	}

	err := d.deliverer.Store.AddBlobs(d.progress.repo, step.Digest)
	if !isPlannedMount {
		d.progress.bytesUnheld.Add(size) // no tag protects these new bytes from garbage collection yet
	}
	return err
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
		if err := u.awaitAllBytes(ctx); err != nil {
			stop(err)
		}
	})

	return u.arrivals.delivery.deliverer.uploadLocks.Lock(ctx, u.req.Digest)
}

// awaitAllBytes waits until all bytes of the blob have arrived, and counts them meanwhile.
func (u *upload) awaitAllBytes(ctx context.Context) error {
	for off := int64(0); off < u.req.Size; {
		n, err := u.Wait(ctx, off)
		if err != nil {
			return err
		}
		off += n
	}
	return nil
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
