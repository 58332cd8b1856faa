package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// A power cut can leave a registry with a file that is empty or cut. The registry still answers that it has the blob,
// mounts it, and discards every upload of it. Only a read shows that.

// ErrDamaged means that a registry has a damaged file in place of a blob. It is also registry.ErrNotFound.
var ErrDamaged = fmt.Errorf("its file in the registry is damaged: %w", registry.ErrNotFound)

// rereadFactor limits the share of time in which a damaged blob is being read. Hundreds of refs may wait for it.
const rereadFactor = 50

// IsBlobRecorded reports whether the store says that a repository has a blob, and nothing speaks against that.
func (r *Registry) IsBlobRecorded(repo, digest string, size int64) (bool, error) {
	if r.IsSuspect(digest) {
		return false, nil
	}
	if recordedSize, known, err := r.Store.BlobSize(repo, digest); known || err != nil {
		return known && recordedSize == size, err
	}
	return r.Store.HasBlob(repo, digest)
}

// StoredSize is registry.StoredSize. The embedded registry has no cache, so it needs no read.
func (r *Registry) StoredSize(ctx context.Context, repo, digest string, size int64) (int64, error) {
	if r.Embedded != nil {
		return r.StatBlob(ctx, repo, digest)
	}
	return registry.StoredSize(ctx, r.Client, repo, digest, size)
}

// CheckBlob is StatBlob for a blob that should have a size. It returns another size only if the blob is intact. For a
// damaged one it returns ErrDamaged. The embedded registry drops it; at another one, that is a *causes.DamagedError.
func (r *Registry) CheckBlob(ctx context.Context, repo, digest string, size int64) (int64, error) {
	statedSize, err := r.StoredSize(ctx, repo, digest, size)
	isCut := errors.Is(err, registry.ErrCutShort)
	if err != nil && !isCut {
		return 0, err
	}
	if !isCut && statedSize == size && !r.IsSuspect(digest) {
		return size, nil
	}
	result, err := r.verifyBlob(ctx, repo, digest, statedSize, size)
	if err != nil || !result.isSuspect {
		return result.bytesRead, err
	}
	if err := r.discardDamagedBlob(ctx, digest); err != nil {
		return 0, err
	}
	if r.Embedded != nil {
		return 0, fmt.Errorf("blob %s: %w", digest, ErrDamaged)
	}
	return 0, &causes.DamagedError{Blob: digest, Has: result.bytesRead, Named: size, Kept: result.survivedUpload, Err: ErrDamaged}
}

// FindBlob is CheckBlob for a blob that is probably missing. Harbor denies a HEAD from its database, which costs it half as
// much as a read.
func (r *Registry) FindBlob(ctx context.Context, repo, digest string, size int64) (int64, error) {
	if r.Embedded == nil && !r.IsSuspect(digest) {
		if _, err := r.StatBlob(ctx, repo, digest); err != nil {
			return 0, err
		}
	}
	return r.CheckBlob(ctx, repo, digest, size)
}

// verifyBlob reads a whole blob, unless the last result still holds.
func (r *Registry) verifyBlob(ctx context.Context, repo, digest string, statedSize, wantSize int64) (blobAnomaly, error) {
	unlock, err := r.anomalies.readLocks.Lock(ctx, digest)
	if err != nil {
		return blobAnomaly{}, err
	}
	defer unlock()
	last, known := r.anomalies.get(digest)
	wasIntact := known && !last.isSuspect && last.bytesRead == statedSize
	manifestIsWrong := wasIntact && statedSize != wantSize
	if manifestIsWrong || time.Now().Before(last.nextRead) {
		return last, nil
	}
	began := time.Now()
	hash := digests.New(digest)
	bytes, err := r.ReadFile(ctx, repo, digest, hash)
	if err != nil {
		return blobAnomaly{}, err
	}
	next := blobAnomaly{bytesRead: bytes, isSuspect: digests.Sum(hash) != digest}
	if next.isSuspect {
		next.survivedUpload = last.survivedUpload && last.bytesRead == bytes // else somebody has changed the file
		next.nextRead = time.Now().Add(rereadFactor * time.Since(began))
		if !next.survivedUpload {
			r.Logger.Warn("a blob in the registry is damaged", "repository", repo, "digest", digest, "size", bytes)
		}
	}
	return next, r.setAnomaly(digest, next)
}

// ReadFile copies what the registry has of a blob that it lists. A file that ends early is no error. That looks like a
// broken connection or an outage. So it counts only if two reads end at the same byte, while another blob can be read.
func (r *Registry) ReadFile(ctx context.Context, repo, digest string, to io.Writer) (int64, error) {
	total, err := r.copyBlob(ctx, repo, digest, 0, to)
	for registry.MayBeDamage(err) && r.canReadOtherBlob(ctx, digest) {
		var more int64
		more, err = r.copyBlob(ctx, repo, digest, total, to)
		if more == 0 && registry.MayBeDamage(err) && r.canReadOtherBlob(ctx, digest) {
			return total, nil
		}
		total += more
	}
	return total, err
}

func (r *Registry) copyBlob(ctx context.Context, repo, digest string, from int64, to io.Writer) (int64, error) {
	body, err := r.OpenBlob(ctx, repo, digest, from, -1)
	if err != nil {
		return 0, err
	}
	defer body.Close()
	return io.Copy(to, body)
}

// canReadOtherBlob reports whether the registry sends a blob of the marker, or says that it has none.
func (r *Registry) canReadOtherBlob(ctx context.Context, digest string) bool {
	other := registry.DigestOf([]byte(EmptyLayer))
	if other == digest {
		other = registry.DigestOf([]byte(ownConfig))
	}
	_, err := r.copyBlob(ctx, registry.MarkerRepository, other, 0, io.Discard)
	return !IsTemporary(err) && ctx.Err() == nil
}

// discardDamagedBlob forgets a damaged blob in all repositories, and has their images repaired.
func (r *Registry) discardDamagedBlob(ctx context.Context, digest string) error {
	repos, err := r.Store.BlobRepositories(digest)
	if err == nil && len(repos) > 0 && r.RepairImages != nil {
		err = r.RepairImages(context.WithoutCancel(ctx), digest) // another blob's error must not end it halfway
	}
	if err == nil && r.Embedded != nil {
		_, err = r.Embedded.DropDamaged(ctx, digest)
	}
	return errors.Join(err, r.Store.ForgetDigest(digest))
}

// IsUnrepairedDamage reports whether an error is about a damaged file that an upload has not replaced.
func IsUnrepairedDamage(err error) bool {
	damaged, ok := errors.AsType[*causes.DamagedError](err)
	return ok && damaged.Kept
}

// PushBlob is that of the client, and checks what the registry has afterwards. If that is damaged, it uploads the blob
// once more.
func (r *Registry) PushBlob(
	ctx context.Context, repo, digest string, src registry.BlobSource, mountFrom ...string,
) (mounted bool, err error) {
	_, isLastAttempt := src.(registry.PassingSource)
	for {
		if mounted, err = r.Client.PushBlob(ctx, repo, digest, src, mountFrom...); err != nil {
			return false, err
		}
		if r.IsSuspect(digest) {
			r.anomalies.edit(digest, func(b *blobAnomaly) { b.nextRead = time.Time{} })
		}
		_, err := r.CheckBlob(ctx, repo, digest, src.Size())
		damaged, fileStays := errors.AsType[*causes.DamagedError](err)
		mountedNothing := mounted && errors.Is(err, registry.ErrNotFound) // a cache has answered for a file that is gone
		switch {
		case IsTemporary(err), IsUnrepairedDamage(err):
			return false, err
		case !errors.Is(err, ErrDamaged) && !mountedNothing:
			return mounted, nil // also if the account may not ask
		case !mounted && fileStays:
			r.anomalies.edit(digest, func(b *blobAnomaly) { b.survivedUpload = true })
			damaged.Kept = true
			return false, damaged
		case isLastAttempt:
			return false, err
		}
		isLastAttempt = true
		mountFrom = nil
	}
}
