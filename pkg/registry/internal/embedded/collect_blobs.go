package embedded

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// collectBlobs removes the blobs to which no repository links, and that were last used before the cutoff.
func (c *collector) collectBlobs(ctx context.Context, cutoff time.Time) (sum Collection, err error) {
	linked, err := c.linkedDigests(ctx)
	if err != nil {
		return sum, fmt.Errorf("listing the content of repositories: %w", err)
	}

	// The blobs are in the directories blobs/sha256/PREFIX/HEX, where PREFIX is the first two digits of HEX.
	prefixes, err := os.ReadDir(filepath.Join(c.root, "blobs", "sha256"))
	if err != nil {
		return sum, ignoreNotExist(err)
	}
	for _, prefix := range prefixes {
		dir := filepath.Join(c.root, "blobs", "sha256", prefix.Name())
		blobs, err := os.ReadDir(dir)
		if err != nil {
			return sum, err
		}

		for _, blob := range blobs {
			if ctx.Err() != nil {
				return sum, ctx.Err()
			}
			digest := "sha256:" + blob.Name()
			if linked[digest] || !oci.ValidDigest(digest) {
				continue
			}

			// The size is only for the statistics, so an error is ignored.
			var size int64
			if fi, err := os.Stat(filepath.Join(dir, blob.Name(), dataFile)); err == nil {
				size = fi.Size()
			}
			removed, err := c.removeIfUnused(filepath.Join(dir, blob.Name()), dataFile, cutoff)
			if err != nil {
				return sum, err
			}
			if removed {
				sum.Blobs++
				sum.Bytes += size
			}
		}
	}
	return sum, nil
}

// linkedDigests returns all digests to which any repository links, as a blob or as a manifest.
func (c *collector) linkedDigests(ctx context.Context) (map[string]bool, error) {
	repos, err := c.repositories()
	if err != nil {
		return nil, err
	}

	linked := map[string]bool{}
	for _, repo := range repos {
		for _, dir := range []string{c.layersPath(repo), c.revisionsPath(repo)} {
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			list, err := listEntries(dir, linkFile)
			if err != nil {
				return nil, err
			}

			for _, e := range list {
				if !e.exists {
					continue
				}
				linked[e.digest] = true
				if strings.HasPrefix(e.digest, "sha256:") {
					continue
				}

				// A link by another algorithm contains the SHA-256 digest under which the blob is stored.
				target, err := readLink(filepath.Join(dir, digestPath(e.digest), linkFile))
				if err == nil {
					linked[target] = true
				} else if ignoreNotExist(err) != nil {
					return nil, err
				}
			}
		}
	}
	return linked, nil
}
