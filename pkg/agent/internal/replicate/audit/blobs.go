package audit

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// maxIntact limits how many digests a checker remembers as intact. Beyond the limit, a blob that is in several
// repositories is read once for each of them.
const maxIntact = 1 << 20

// checkBlob checks a blob in the checker's current repository, c.repo. It checks that the blob exists and has
// the right size. A deep checker also reads it, and compares its bytes with its digest.
//
// It returns nil if it finds no damage, and an error only if ctx has ended. It is safe for concurrent use.
func (c *checker) checkBlob(ctx context.Context, blob *catalogv1.Descriptor) (*local.Damage, error) {
	digest := blob.GetDigest()
	damage, known := c.cachedBlobResult(digest)
	if known {
		return damage, nil
	}

	c.counts.blobs.Add(1)
	return c.cacheBlobResult(ctx, digest, c.findBlobDamage(ctx, blob))
}

// findBlobDamage does the work of checkBlob, without the cache of the current repository.
func (c *checker) findBlobDamage(ctx context.Context, blob *catalogv1.Descriptor) *local.Damage {
	digest := blob.GetDigest()
	size, err := c.auditor.Registry.StoredSize(ctx, c.repo, digest, blob.GetSize())
	isCutShort := errors.Is(err, registry.ErrCutShort) // such a blob is judged below, by reading it
	if err != nil && !isCutShort {
		return c.auditor.damageOf(err, local.KindMissingBlob)
	}
	if size != blob.GetSize() {
		return &local.Damage{
			Kind:   local.KindWrongBytes,
			Reason: fmt.Sprintf("it has %d bytes in the registry, not %d", size, blob.GetSize()),
		}
	}

	// Read the whole blob in a deep check, and also if there is a sign of damage: the blob is cut short, or it
	// is suspect. A suspect blob is one that was found damaged earlier and has not been repaired since.
	if c.deep || isCutShort || c.auditor.Registry.IsSuspect(digest) {
		return c.checkBlobBytes(ctx, digest, size)
	}
	return nil
}

// cachedBlobResult returns the result of an earlier check of a blob in the current repository, and whether
// there was such a check.
func (c *checker) cachedBlobResult(digest string) (damage *local.Damage, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	damage, known = c.blobs[digest]
	return damage, known
}

// cacheBlobResult caches the result of a check and returns it. If ctx has ended, it returns only the error of
// ctx, because the cancellation may be the reason why the check failed.
func (c *checker) cacheBlobResult(ctx context.Context, digest string, damage *local.Damage) (*local.Damage, error) {
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.blobs[digest] = damage
	return damage, nil
}

// checkBlobBytes reads a blob and compares its bytes with its digest. It returns nil if they match. It reads
// each blob only once for all repositories, because a registry stores it only once.
func (c *checker) checkBlobBytes(ctx context.Context, digest string, size int64) *local.Damage {
	key := sha256.Sum256([]byte(digest)) // the key of c.intact, which is smaller than the digest's text
	c.mu.Lock()
	isIntact := c.intact[key]
	knownDamage := c.damaged[digest]
	c.mu.Unlock()
	if isIntact || knownDamage != nil {
		return knownDamage
	}

	damage := c.readAndCompare(ctx, digest, size)

	c.mu.Lock()
	defer c.mu.Unlock()
	if damage != nil {
		c.damaged[digest] = damage
	} else if len(c.intact) < maxIntact {
		c.intact[key] = true
	}
	return damage
}

// readAndCompare reads a blob of the given size from the registry. It returns nil if the bytes match the digest.
func (c *checker) readAndCompare(ctx context.Context, digest string, size int64) *local.Damage {
	hash := digests.New(digest)
	counter := throttledCounter{ctx, c}
	sent, err := c.auditor.Registry.ReadFile(ctx, c.repo, digest, io.MultiWriter(hash, counter))
	if err != nil {
		return c.auditor.damageOf(err, local.KindMissingBlob)
	}

	got := digests.Sum(hash)
	if got == digest {
		return nil
	}
	reason := "its bytes in the registry have the digest " + got
	if sent < size {
		reason = fmt.Sprintf("the registry lists it with %d bytes, but sends only %d", size, sent)
	}
	return &local.Damage{Kind: local.KindWrongBytes, Reason: reason}
}

// throttledCounter is an io.Writer that counts the bytes that a checker reads, and limits their rate.
type throttledCounter struct {
	ctx context.Context
	*checker
}

func (w throttledCounter) Write(b []byte) (int, error) {
	w.counts.bytes.Add(int64(len(b)))
	return len(b), w.limiter.WaitN(w.ctx, len(b))
}

// checkForeign checks a foreign layer, which is a layer that a registry need not store. So an absent layer
// counts as missing only if the repository had it before, or if another site has it now. purpose names the
// record in requests to other sites.
func (c *checker) checkForeign(
	ctx context.Context, purpose *transferv1.Purpose, layer *catalogv1.Descriptor,
) (*local.Damage, error) {
	digest := layer.GetDigest()
	damage, known := c.cachedBlobResult(digest)
	if known {
		return damage, nil
	}

	size, err := c.auditor.Registry.StatBlob(ctx, c.repo, digest)
	switch {
	case errors.Is(err, registry.ErrNotFound):
		damage = c.absentForeignDamage(ctx, purpose, digest, err)
	case err != nil:
		damage = c.auditor.unreadableDamage(err)
	case size == layer.GetSize():
		return c.checkBlob(ctx, layer)
	default:
		// A foreign layer that is there with another size does not count as damaged.
	}
	return c.cacheBlobResult(ctx, digest, damage)
}

// absentForeignDamage returns the damage of a foreign layer for which the registry has returned notFoundErr. It
// returns nil if the layer may be absent.
func (c *checker) absentForeignDamage(
	ctx context.Context, purpose *transferv1.Purpose, digest string, notFoundErr error,
) *local.Damage {
	if hadBlob, _ := c.auditor.Store.HasBlob(c.repo, digest); hadBlob {
		return c.auditor.damageOf(notFoundErr, local.KindMissingBlob)
	}
	if isAvailable, err := c.auditor.Sites.FindForeign(ctx, purpose, digest); err != nil || !isAvailable {
		return nil
	}
	return &local.Damage{
		Kind:   local.KindMissingBlob,
		Reason: "the registry lacks this foreign layer, and headquarters has it now",
	}
}
