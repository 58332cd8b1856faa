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

// This file detects damaged blobs. A power failure can leave a registry with a blob file that is empty or
// truncated. The registry still reports that it has the blob, mounts it into other repositories, and discards
// every upload of it. Only reading the blob reveals the damage.
//
// A blob becomes suspect when the agent sees damage in it, and stays suspect until a full read matches its digest.
// These are the checks, from the cheapest to the most thorough:
//
//   - IsBlobRecorded asks only the agent's store.
//   - StoredSize asks the registry for the size.
//   - CheckBlob and FindBlob also read the whole blob if there is a sign of damage.

// ErrDamaged means that a registry has a damaged file in place of a blob. It wraps registry.ErrNotFound.
var ErrDamaged = fmt.Errorf("its file in the registry is damaged: %w", registry.ErrNotFound)

// rereadFactor limits how often a damaged blob is read, since hundreds of refs may be waiting for it. The
// pause before the next read is this many times as long as the last read took.
const rereadFactor = 50

// IsBlobRecorded reports whether the agent's store records that a repository has a blob. It sends no request
// to the registry. It returns false if the blob is recorded with another size, or is suspect, which means that
// the agent has seen damage in it.
func (r *Registry) IsBlobRecorded(repo, digest string, size int64) (bool, error) {
	if r.IsSuspect(digest) {
		return false, nil
	}

	recordedSize, known, err := r.Store.BlobSize(repo, digest)
	if known {
		return recordedSize == size, err
	}
	if err != nil {
		return false, err
	}
	// The store may have a record of the blob without its size.
	return r.Store.HasBlob(repo, digest)
}

// StoredSize returns the size that the registry states for a blob that is expected to have the given size. It
// reads the last byte to bypass the registry's cache: see registry.StoredSize. The embedded registry has no
// cache, so the size of the file is enough there.
func (r *Registry) StoredSize(ctx context.Context, repo, digest string, size int64) (int64, error) {
	if r.Embedded != nil {
		return r.statFile(ctx, repo, digest)
	}
	return registry.StoredSize(ctx, r.Client, repo, digest, size)
}

// CheckBlob returns the size of a blob in a repository, like StatBlob, and also checks for damage. size is the
// expected size. If the registry states another size, or there is another sign of damage, CheckBlob reads the
// whole blob. So it returns a different size only if the blob is intact.
//
// For a damaged blob, the error wraps ErrDamaged. The embedded registry then removes the file. In any other
// registry the file stays, and the error is a *causes.DamagedError.
func (r *Registry) CheckBlob(ctx context.Context, repo, digest string, size int64) (int64, error) {
	statedSize, err := r.StoredSize(ctx, repo, digest, size)
	isCut := errors.Is(err, registry.ErrCutShort)
	if err != nil && !isCut {
		return 0, err
	}
	mayBeDamaged := isCut || statedSize != size || r.IsSuspect(digest)
	if !mayBeDamaged {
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
	return 0, &causes.DamagedError{
		Blob:           digest,
		ActualSize:     result.bytesRead,
		ExpectedSize:   size,
		SurvivedUpload: result.survivedUpload,
		Err:            ErrDamaged,
	}
}

// FindBlob is like CheckBlob, but is cheaper for a blob that is probably missing. It sends a HEAD request
// first. Harbor answers that for a missing blob from its database, at half the cost of a read.
func (r *Registry) FindBlob(ctx context.Context, repo, digest string, size int64) (int64, error) {
	if r.Embedded == nil && !r.IsSuspect(digest) {
		if _, err := r.StatBlob(ctx, repo, digest); err != nil {
			return 0, err
		}
	}
	return r.CheckBlob(ctx, repo, digest, size)
}

// verifyBlob reads a whole blob, compares it with its digest, and records and returns the result. It skips the
// read if the previous result is still valid. statedSize is the size according to the registry, and wantSize
// the size according to the manifest.
func (r *Registry) verifyBlob(ctx context.Context, repo, digest string, statedSize, wantSize int64) (blobAnomaly, error) {
	unlock, err := r.anomalies.readLocks.Lock(ctx, digest)
	if err != nil {
		return blobAnomaly{}, err
	}
	defer unlock()

	last, known := r.anomalies.get(digest)
	wasIntact := known && !last.isSuspect && last.bytesRead == statedSize
	if wasIntact && statedSize != wantSize {
		return last, nil // the manifest has the wrong size, so another read would show nothing new
	}
	if time.Now().Before(last.nextRead) {
		return last, nil // the blob was damaged a short time ago; see rereadFactor
	}

	began := time.Now()
	hash := digests.New(digest)
	bytesRead, err := r.ReadFile(ctx, repo, digest, hash)
	if err != nil {
		return blobAnomaly{}, err
	}

	next := blobAnomaly{bytesRead: bytesRead, isSuspect: digests.Sum(hash) != digest}
	if next.isSuspect {
		// Keep survivedUpload only if the length is unchanged. Otherwise somebody has changed the file, and
		// another upload may succeed.
		next.survivedUpload = last.survivedUpload && last.bytesRead == bytesRead
		next.nextRead = time.Now().Add(rereadFactor * time.Since(began))
		if !next.survivedUpload {
			r.Logger.Warn("a blob in the registry is damaged", "repository", repo, "digest", digest, "size", bytesRead)
		}
	}
	return next, r.setAnomaly(digest, next)
}

// ReadFile copies the bytes that the registry has of a blob to a writer, and returns their number. A truncated
// file is not an error.
//
// A truncated file looks the same as a broken connection or an outage. So after a read has broken off, ReadFile
// continues at that byte. It takes the file to end there only if that second read gets nothing either, while
// another blob can be read.
func (r *Registry) ReadFile(ctx context.Context, repo, digest string, to io.Writer) (int64, error) {
	total, err := r.copyBlob(ctx, repo, digest, 0 /* offset */, to)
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

// copyBlob copies a blob to a writer with one request, starting at offset.
func (r *Registry) copyBlob(ctx context.Context, repo, digest string, offset int64, to io.Writer) (int64, error) {
	const toEnd = -1
	body, err := r.OpenBlob(ctx, repo, digest, offset, toEnd)
	if err != nil {
		return 0, err
	}
	defer body.Close()
	return io.Copy(to, body)
}

// canReadOtherBlob reports whether the registry answers a read of a blob other than digest, which rules out an
// outage. It reads a blob of the site's marker image. "Not found" also counts as an answer.
func (r *Registry) canReadOtherBlob(ctx context.Context, digest string) bool {
	other := registry.DigestOf([]byte(EmptyLayer))
	if other == digest {
		other = registry.DigestOf([]byte(ownConfig))
	}
	_, err := r.copyBlob(ctx, registry.MarkerRepository, other, 0 /* offset */, io.Discard)
	return !IsTemporary(err) && ctx.Err() == nil
}

// VerifyBlob reads a blob of the embedded registry, and replaces it from other sites if it does not match its digest.
// It does nothing in other registries.
func (r *Registry) VerifyBlob(ctx context.Context, repo, digest string, size int64) error {
	if r.Embedded == nil {
		return nil
	}
	result, err := r.verifyBlob(ctx, repo, digest, size, size)
	if err != nil || !result.isSuspect {
		return err
	}
	return r.discardDamagedBlob(ctx, digest)
}

// discardDamagedBlob starts the repair of the images that contain a damaged blob, and removes the blob from
// the store's records of all repositories. The embedded registry also deletes the file.
func (r *Registry) discardDamagedBlob(ctx context.Context, digest string) error {
	repos, err := r.Store.BlobRepositories(digest)
	if err == nil && len(repos) > 0 && r.RepairImages != nil {
		// An error of another blob may cancel ctx. The repair must not stop halfway, so it ignores the
		// cancellation.
		err = r.RepairImages(context.WithoutCancel(ctx), digest)
	}
	if err == nil && r.Embedded != nil {
		_, err = r.Embedded.DropDamaged(ctx, digest)
	}
	return errors.Join(err, r.Store.ForgetDigest(digest))
}

// IsUnrepairedDamage reports whether an error is about a damaged blob file that an upload has failed to
// replace.
func IsUnrepairedDamage(err error) bool {
	damaged, ok := errors.AsType[*causes.DamagedError](err)
	return ok && damaged.SurvivedUpload
}

// PushBlob mounts or uploads a blob like Client.PushBlob, and then checks what the registry has. If the blob
// is damaged or missing, PushBlob uploads it once more, without trying a mount. If a damaged file survives an
// upload, IsUnrepairedDamage is true for the error.
func (r *Registry) PushBlob(
	ctx context.Context, repo, digest string, src registry.BlobSource, mountFrom ...string,
) (mounted bool, err error) {
	mounted, uploadMayHelp, err := r.pushAndCheck(ctx, repo, digest, src, mountFrom...)

	// A PassingSource frees the bytes that it has sent, so it can't be uploaded again.
	_, isPassing := src.(registry.PassingSource)
	if uploadMayHelp && !isPassing {
		mounted, _, err = r.pushAndCheck(ctx, repo, digest, src)
	}
	return mounted, err
}

// pushAndCheck makes one attempt of PushBlob. uploadMayHelp is true if it has failed in a way that another
// upload may repair.
func (r *Registry) pushAndCheck(
	ctx context.Context, repo, digest string, src registry.BlobSource, mountFrom ...string,
) (mounted, uploadMayHelp bool, err error) {
	mounted, err = r.Client.PushBlob(ctx, repo, digest, src, mountFrom...)
	if err != nil {
		return false, false, err
	}

	if r.IsSuspect(digest) {
		// The push may have repaired the file, so allow CheckBlob to read it at once.
		r.anomalies.edit(digest, func(b *blobAnomaly) { b.nextRead = time.Time{} })
	}
	_, err = r.CheckBlob(ctx, repo, digest, src.Size())
	if IsTemporary(err) || IsUnrepairedDamage(err) {
		return false, false, err
	}

	// A registry's cache may confirm the mount of a file that is gone.
	mountedNothing := mounted && errors.Is(err, registry.ErrNotFound)
	isBroken := mountedNothing || errors.Is(err, ErrDamaged)
	if !isBroken {
		// Other errors of the check are ignored, since the account may lack the permission to read.
		return mounted, false, nil
	}

	// A DamagedError means that the damaged file is still in the registry. If it has just survived an upload,
	// it would survive another one.
	if damaged, ok := errors.AsType[*causes.DamagedError](err); ok && !mounted {
		r.anomalies.edit(digest, func(b *blobAnomaly) { b.survivedUpload = true })
		damaged.SurvivedUpload = true
		return false, false, damaged
	}
	return false, true, err
}
