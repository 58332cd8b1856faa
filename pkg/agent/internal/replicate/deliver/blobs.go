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

// pushBlob puts a blob into the registry. It mounts the blob from another repository, or reads it from the source
// and uploads it while it is still arriving.
func (d *delivery) pushBlob(ctx context.Context, s reconcile.Step, span *tracing.Span) (err error) {
	req := d.request(d.targetOf[s.Digest], s.Digest)
	req.Size = d.blobSizes[s.Digest]
	up := &upload{req: req, arrived: arrived{d: d}}
	mounted := false
	defer func() {
		sent, saved, opened := up.close(ctx, err)
		if opened {
			d.site.Refs.Receive(d.ref, d.wanted.GetTarget().GetDigest(), sent, saved)
		}
		describeBlob(span, req, mounted, opened, sent)
	}()
	switch {
	case len(s.From) > 0: // try a mount first, and fetch nothing yet
	case d.continuesUpload(s.Digest):
		if err := d.acquire(req.Size); err != nil {
			return err
		}
		err = &source.TooLargeError{Err: store.ErrSpoolFull, Window: d.site.Window(req)} // selects passBlob below
	default:
		_, err = up.open(ctx) // so that bytes arrive while the upload is being opened
	}
	from := s.From
	if err == nil && len(from) == 0 && d.site.Registry.Embedded != nil {
		var done func()
		if done, err = up.awaitTurn(ctx); err == nil {
			defer done()
			from, err = d.site.Store.BlobRepositories(s.Digest) // another delivery may have put it since the plan
		}
	}
	// If another tag of this repository has brought the blob meanwhile, there is nothing left to mount or to upload.
	inRepository := slices.Contains(from, d.site.Store.Name(d.progress.repo))
	if err == nil && !inRepository {
		mounted, err = d.site.Registry.PushBlob(ctx, d.progress.repo, s.Digest, up, from...)
	}
	if large := new(source.TooLargeError); errors.As(err, &large) {
		up.close(ctx, err)
		up = &upload{req: req, arrived: arrived{d: d}, blob: large.Window}
		err = d.passBlob(ctx, up, large.Window)
	}
	if err != nil {
		return err
	}
	d.site.Disk.Progress(s.Digest, 0)
	if isFetch(s) {
		up.arrived.upTo(req.Size)
	}
	if isFetch(s) || !mounted {
		defer d.progress.bytesUnheld.Add(req.Size)
	} else if !d.progress.hadImage {
		d.site.Counts.Saved.WithLabelValues(telemetry.SavedMounted).Add(float64(req.Size))
		d.site.Logger.Debug("mounted a blob", "ref", d.ref.String(), "digest", s.Digest)
	}
	// Before the blob is closed: another delivery that waits for it mounts it from this repository.
	return d.site.Store.AddBlobs(d.progress.repo, s.Digest)
}

// upload is a blob for the registry. It is opened when the registry needs the first byte.
type upload struct {
	req     transfer.Request
	arrived arrived

	opening wait.Lock // guards blob and closed
	blob    source.Blob
	closed  bool
}

func (u *upload) open(ctx context.Context) (_ source.Blob, err error) {
	if err := u.opening.Lock(ctx); err != nil {
		return nil, err
	}
	defer u.opening.Unlock()
	switch {
	case u.closed:
		return nil, store.ErrClosed
	case u.blob == nil:
		d := u.arrived.d
		u.blob, err = d.site.Source.Open(ctx, u.req, func() error { return d.acquire(u.req.Size) })
	}
	return u.blob, err
}

// awaitTurn waits until no other delivery uploads the blob. Each upload takes its own space on the disk, and a blob is
// claimed only once. Meanwhile it counts the bytes that arrive, and fails if their transfer does.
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
	return u.arrived.d.site.uploads.Lock(ctx, u.req.Digest)
}

// close closes the blob if it was opened, and returns how many bytes each sender gave and a delta saved.
func (u *upload) close(ctx context.Context, result error) (sent map[string]int64, saved int64, opened bool) {
	u.opening.Hold()
	defer u.opening.Unlock()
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
		u.arrived.upTo(off + n)
		u.arrived.d.site.Disk.NoteArrival(u.req.Digest)
	}
	return n, err
}

// ReadAt implements registry.BlobSource. Wait has opened the blob.
func (u *upload) ReadAt(p []byte, off int64) (int, error) {
	u.arrived.d.site.Disk.Progress(u.req.Digest, u.req.Size-off)
	return u.blob.ReadAt(p, off)
}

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
		a.d.progress.bytesLeft.Add(a.n - n)
		a.d.reportLeft()
		a.n = n
	}
}

// asSizeError returns a SizeError, which names the wrong manifest, if the sources have a blob with another
// size.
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
	has := "it has another size"
	if size, known := transfer.SizeOf(err); known {
		has = fmt.Sprintf("it has %d", size)
	}
	return &causes.SizeError{Manifest: manifest, Blob: blob, Named: d.blobSizes[blob], Has: has, Err: err}
}
