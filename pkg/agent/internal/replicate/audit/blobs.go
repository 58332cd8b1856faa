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

// maxSound bounds the digests that a checker remembers as correct. Beyond it, a blob in several repositories is read once
// for each.
const maxSound = 1 << 20

// checkBlob checks a blob in the repository. It is safe for concurrent use.
func (c *checker) checkBlob(ctx context.Context, b *catalogv1.Descriptor) (*local.Damage, error) {
	digest := b.GetDigest()
	t, known := c.known(digest)
	if known {
		return t, nil
	}
	c.counts.blobs.Add(1)
	size, err := c.site.Registry.StoredSize(ctx, c.repo, digest, b.GetSize())
	isCut := errors.Is(err, registry.ErrCutShort)
	if !isCut {
		t = c.site.damageOf(err, local.KindMissingBlob)
	}
	if t == nil && size != b.GetSize() {
		t = &local.Damage{
			Kind:   local.KindWrongBytes,
			Reason: fmt.Sprintf("it has %d bytes in the registry, not %d", size, b.GetSize()),
		}
	}
	needsRead := c.deep || isCut || c.site.Registry.IsSuspect(digest)
	if t == nil && needsRead {
		t = c.hash(ctx, digest, size)
	}
	return c.keep(ctx, digest, t)
}

// known returns the result of an earlier check of a blob.
func (c *checker) known(digest string) (t *local.Damage, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t, known = c.blobs[digest]
	return t, known
}

// keep stores the result of a check and returns it. If ctx has ended, the check may have failed because of that.
func (c *checker) keep(ctx context.Context, digest string, t *local.Damage) (*local.Damage, error) {
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.blobs[digest] = t
	return t, nil
}

// hash checks the bytes of a blob. It reads them once for all repositories, because a registry stores them
// once.
func (c *checker) hash(ctx context.Context, digest string, size int64) *local.Damage {
	sum := sha256.Sum256([]byte(digest))
	c.mu.Lock()
	sound := c.sound[sum]
	wrong := c.wrong[digest]
	c.mu.Unlock()
	if sound || wrong != nil {
		return wrong
	}
	hash := digests.New(digest)
	n, err := c.site.Registry.ReadFile(ctx, c.repo, digest, io.MultiWriter(hash, pacer{ctx, c}))
	t := c.site.damageOf(err, local.KindMissingBlob)
	if got := digests.Sum(hash); err == nil && got != digest {
		t = &local.Damage{Kind: local.KindWrongBytes, Reason: "its bytes in the registry have the digest " + got}
		if n < size {
			t.Reason = fmt.Sprintf("the registry lists it with %d bytes, but sends only %d", size, n)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if t != nil {
		c.wrong[digest] = t
	} else if len(c.sound) < maxSound {
		c.sound[sum] = true
	}
	return t
}

// pacer counts the bytes that a checker reads, and limits their rate.
type pacer struct {
	ctx context.Context
	*checker
}

func (p pacer) Write(b []byte) (int, error) {
	p.counts.bytes.Add(int64(len(b)))
	return len(b), p.pace.WaitN(p.ctx, len(b))
}

// checkForeign checks a foreign layer. It is missing only if the repository had it, or a source has it now.
func (c *checker) checkForeign(ctx context.Context, p *transferv1.Purpose, f *catalogv1.Descriptor) (*local.Damage, error) {
	digest := f.GetDigest()
	t, known := c.known(digest)
	if known {
		return t, nil
	}
	size, err := c.site.Registry.StatBlob(ctx, c.repo, digest)
	if err == nil && size == f.GetSize() {
		return c.checkBlob(ctx, f)
	}
	if err != nil && !errors.Is(err, registry.ErrNotFound) {
		t = c.site.unreadable(err)
	} else if err != nil {
		had, _ := c.site.Store.HasBlob(c.repo, digest)
		if had {
			t = c.site.damageOf(err, local.KindMissingBlob)
		} else if has, serr := c.site.Sites.FindForeign(ctx, p, digest); serr == nil && has {
			t = &local.Damage{
				Kind:   local.KindMissingBlob,
				Reason: "the registry lacks this foreign layer, and headquarters has it now",
			}
		}
	}
	return c.keep(ctx, digest, t)
}
