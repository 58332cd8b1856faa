package embedded

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// The storage has each blob once, under its SHA-256 digest. A repository has a link, which is a small file, to
// each of its blobs and manifests. This file has the last step of a garbage collection, which runs after the
// unneeded links are gone.

// collectBlobs removes the blobs to which no repository links, and that were last used before the cutoff.
func (c *collector) collectBlobs(ctx context.Context, cutoff time.Time) (sum Collection, err error) {
	linked, err := c.linkedDigests(ctx)
	if err != nil {
		return sum, fmt.Errorf("listing the content of repositories: %w", err)
	}

	// A blob is under its SHA-512 digest only if linkingDriver has failed to move it.
	for _, algorithm := range []string{"sha256", "sha512"} {
		if err := c.collectBlobsOf(ctx, algorithm, linked, cutoff, &sum); err != nil {
			return sum, err
		}
	}
	return sum, nil
}

// collectBlobsOf is like collectBlobs, for the blobs of one algorithm. It adds what it removes to sum.
func (c *collector) collectBlobsOf(ctx context.Context, algorithm string, linked map[string]bool, cutoff time.Time, sum *Collection) error {
	// The blobs are in the directories blobs/ALGORITHM/PREFIX/HEX, where PREFIX is the first two digits of HEX.
	prefixes, err := os.ReadDir(filepath.Join(c.root, "blobs", algorithm))
	if err != nil {
		return ignoreNotExist(err)
	}
	for _, prefix := range prefixes {
		dir := filepath.Join(c.root, "blobs", algorithm, prefix.Name())
		blobs, err := os.ReadDir(dir)
		if err != nil {
			return err
		}

		for _, blob := range blobs {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			digest := algorithm + ":" + blob.Name()
			if linked[digest] || !oci.IsSupportedDigest(digest) {
				continue
			}

			blobDir := filepath.Join(dir, blob.Name())
			size := blobSizeOrZero(blobDir)
			removed, err := c.removeIfUnused(blobDir, dataFile, cutoff)
			if err != nil {
				return err
			}
			if removed {
				sum.Blobs++
				sum.Bytes += size
			}
		}
	}
	return nil
}

// blobSizeOrZero returns the size of the blob in blobDir. The size is only for the statistics, so an error is
// ignored.
func blobSizeOrZero(blobDir string) int64 {
	fi, err := os.Stat(filepath.Join(blobDir, dataFile))
	if err != nil {
		return 0
	}
	return fi.Size()
}

// linkedDigests returns all digests to which any repository links, as a blob or as a manifest.
func (c *collector) linkedDigests(ctx context.Context) (map[string]bool, error) {
	repos, err := c.repositories()
	if err != nil {
		return nil, err
	}

	linked := map[string]bool{}
	for _, repo := range repos {
		// The links to blobs are called "layers", and the links to manifests "revisions".
		for _, dir := range []string{c.layersPath(repo), c.revisionsPath(repo)} {
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if err := addLinkedDigests(linked, dir); err != nil {
				return nil, err
			}
		}
	}
	return linked, nil
}

// addLinkedDigests adds the digests of the links below dir to linked.
func addLinkedDigests(linked map[string]bool, dir string) error {
	links, err := listEntries(dir, linkFile)
	if err != nil {
		return err
	}

	for _, link := range links {
		if !link.exists {
			continue // only the directory of the link is left
		}
		linked[link.digest] = true
		if strings.HasPrefix(link.digest, "sha256:") {
			continue
		}

		// A link by another algorithm contains the SHA-256 digest under which the blob is stored.
		stored, err := readLink(filepath.Join(dir, digestPath(link.digest), linkFile))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		linked[stored] = true
	}
	return nil
}
