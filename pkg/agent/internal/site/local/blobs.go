package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
)

// A power cut can leave a registry with a file that is empty or cut. The registry still answers that it has the blob,
// mounts it, and discards every upload of it. Only the size shows that.

// ErrDamaged means that a registry has a damaged file in place of a blob. It is also registry.ErrNotFound.
var ErrDamaged = fmt.Errorf("its file in the registry is damaged: %w", registry.ErrNotFound)

// oddBlob is a blob whose size in the registry is not the one that a manifest names.
type oddBlob struct {
	size  int64
	sound bool // its bytes match the digest, so the manifest is wrong
	kept  bool // an upload has not replaced it
}

// oddBlobs keeps each attempt from reading and uploading such a blob again.
type oddBlobs struct {
	mu sync.Mutex
	by map[string]oddBlob // by digest
}

// maxOdd bounds oddBlobs.
const maxOdd = 10_000

func (o *oddBlobs) get(digest string, size int64) (oddBlob, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	b, ok := o.by[digest]
	return b, ok && b.size == size
}

func (o *oddBlobs) put(digest string, b oddBlob) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.by == nil || len(o.by) >= maxOdd {
		o.by = map[string]oddBlob{}
	}
	o.by[digest] = b
}

// KnowsBlob reports whether the store says that a repository has a blob, and knows no other size of it.
func (r *Registry) KnowsBlob(repo, digest string, size int64) (bool, error) {
	if has, known, err := r.Store.BlobSize(repo, digest); known || err != nil {
		return known && has == size, err
	}
	return r.Store.HasBlob(repo, digest)
}

// CheckBlob is StatBlob for a blob that should have a size. It returns another size only if the blob is intact. For a
// damaged one it returns ErrDamaged, and the embedded registry drops it. That is a *causes.DamagedError if the registry
// is known to keep the file.
func (r *Registry) CheckBlob(ctx context.Context, repo, digest string, size int64) (int64, error) {
	has, err := r.StatBlob(ctx, repo, digest)
	if err != nil || has == size {
		return has, err
	}
	odd, known := r.odd.get(digest, has)
	if !known {
		odd = oddBlob{size: has}
		if odd.sound, err = r.matches(ctx, repo, digest, has); err != nil {
			return 0, err
		}
		r.odd.put(digest, odd)
	}
	if odd.sound {
		return has, nil
	}
	if r.Embedded != nil {
		_, err = r.Embedded.DropDamaged(ctx, digest)
	}
	if err := errors.Join(err, r.Store.ForgetDigest(digest)); err != nil {
		return 0, err
	}
	if odd.kept {
		return 0, &causes.DamagedError{Blob: digest, Has: has, Named: size, Err: ErrDamaged}
	}
	r.Logger.Warn("a blob in the registry is damaged", "repository", repo, "digest", digest, "size", has)
	return has, fmt.Errorf("blob %s: %w", digest, ErrDamaged)
}

// matches reports whether the bytes of a blob have its digest.
func (r *Registry) matches(ctx context.Context, repo, digest string, size int64) (bool, error) {
	body, err := r.OpenBlob(ctx, repo, digest, 0, size)
	if err != nil {
		return false, err
	}
	defer body.Close()
	h := digests.New(digest)
	_, err = io.Copy(h, body)
	return digests.Sum(h) == digest, err
}

// PushBlob is that of the client, and checks what the registry has afterwards. If that is damaged, it uploads the blob
// once more.
func (r *Registry) PushBlob(
	ctx context.Context, repo, digest string, src registry.BlobSource, mountFrom ...string,
) (mounted bool, err error) {
	_, once := src.(registry.PassingSource)
	for {
		if mounted, err = r.Client.PushBlob(ctx, repo, digest, src, mountFrom...); err != nil {
			return false, err
		}
		has, err := r.CheckBlob(ctx, repo, digest, src.Size())
		switch {
		case IsTemporary(err), errors.As(err, new(*causes.DamagedError)):
			return false, err
		case !errors.Is(err, ErrDamaged):
			return mounted, nil // also if the account may not ask
		case !mounted && r.Embedded == nil:
			r.odd.put(digest, oddBlob{size: has, kept: true})
			return false, &causes.DamagedError{Blob: digest, Has: has, Named: src.Size(), Err: ErrDamaged}
		case once:
			return false, err
		}
		once, mountFrom = true, nil
	}
}
