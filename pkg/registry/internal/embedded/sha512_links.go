package embedded

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/distribution/distribution/v3/registry/storage/driver"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// The storage has each blob once, under its SHA-256 digest. A repository has a link, a small file that
// contains a digest, for each of its blobs. A "long link" is the link for the SHA-512 digest of a blob. It
// must contain the SHA-256 digest, and the repository also needs a link for that digest:
//
//	_layers/sha512/LONG/link     contains sha256:SHORT
//	_layers/sha256/SHORT/link    contains sha256:SHORT
//
// After an upload or a mount, the distribution registry writes the requested digest into the link. A long link
// then contains sha512:LONG, so it points to itself, and is called "unresolved". The registry also stores the
// upload under that digest. linkingDriver corrects both, but an existing storage may still contain such links.

// errUnresolved means that a long link does not contain a SHA-256 digest.
var errUnresolved = errors.New("the link does not name a stored blob")

// linkingDriver is a storage driver that keeps each blob under its SHA-256 digest.
type linkingDriver struct {
	driver.StorageDriver
	usage *usage
}

// PutContent implements driver.StorageDriver. Instead of a long link that would point to itself, it writes a
// resolved link. If that fails for a mount, the registry begins an upload instead.
func (d linkingDriver) PutContent(ctx context.Context, path string, content []byte) error {
	// The path of a long link ends in REPO/_layers/sha512/LONG/link.
	repo, rest, isLongLink := strings.Cut(strings.TrimPrefix(path, repositoriesInDriver), "/_layers/sha512/")
	if isLongLink {
		target := string(content)
		pointsToItself := rest == digests.Hex(target)+"/"+linkFile
		if pointsToItself {
			return d.linkLongDigest(ctx, repo, target)
		}
	}
	return d.StorageDriver.PutContent(ctx, path, content)
}

// linkLongDigest links a repository to a blob that was uploaded or mounted by its SHA-512 digest. It moves an upload
// to the place of its SHA-256 digest.
func (d linkingDriver) linkLongDigest(ctx context.Context, repo, longDigest string) error {
	// The registry keeps a file that an earlier attempt has left, so that file may look unused.
	from := d.usage.blobPath(longDigest)
	if err := d.usage.renew(filepath.Join(from, dataFile)); err != nil {
		return err
	}

	stored, err := d.usage.hashBlob(context.WithoutCancel(ctx), longDigest, sha256.New())
	if errors.Is(err, fs.ErrNotExist) { // This is a mount, or another request has moved the same upload.
		return d.usage.resolveLongLink(repo, longDigest)
	}
	if err != nil {
		return err
	}

	// The links come first, so that such another request finds either the file or a link.
	if err := d.usage.writeLongLink(repo, longDigest, stored); err != nil {
		return err
	}

	to := d.usage.blobPath(stored)
	if err := os.MkdirAll(to, 0o777); err != nil {
		return err
	}
	err = os.Rename(filepath.Join(from, dataFile), filepath.Join(to, dataFile))
	if errors.Is(err, fs.ErrNotExist) { // Either another request has moved the file, or a collection has removed it.
		_, err = os.Stat(filepath.Join(to, dataFile))
	}
	if err != nil {
		return err
	}
	_ = os.Remove(from) // This fails if another upload has arrived, and its request then removes the directory.
	return atomicfile.SyncDir(to)
}

// longLinks returns the SHA-512 digests for which a repository has links.
func (u *usage) longLinks(repo string) (links []string, err error) {
	sums, err := os.ReadDir(filepath.Join(u.layersPath(repo), "sha512"))
	for _, sum := range sums {
		links = append(links, "sha512:"+sum.Name())
	}
	return links, ignoreNotExist(err)
}

// readLongLink returns the SHA-256 digest in a long link. It returns errUnresolved if the link contains
// another kind of digest.
func (u *usage) readLongLink(repo, digest string) (string, error) {
	stored, err := readLink(filepath.Join(u.layerPath(repo, digest), linkFile))
	if err == nil && !oci.ValidDigest(stored) {
		return "", errUnresolved
	}
	return stored, err
}

// storedAs returns the SHA-256 digest under which some content is stored. It returns "" for a SHA-512 digest to
// which no repository has an intact link.
func (u *usage) storedAs(digest string) (string, error) {
	if !digests.IsSHA512(digest) {
		return digest, nil
	}

	repos, err := u.repositories()
	if err != nil {
		return "", fmt.Errorf("looking for %s: %w", digest, err)
	}
	for _, repo := range repos {
		stored, err := u.readLongLink(repo, digest)
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, errUnresolved) || errors.Is(err, errBadLink) {
			continue // this repository has no intact link, but another may have one
		}
		return stored, err
	}
	return "", nil
}

// resolveLongLink writes the long link of repo with the SHA-256 digest from an intact link of any repository.
// It returns errUnresolved if no repository has one.
func (u *usage) resolveLongLink(repo, digest string) error {
	stored, err := u.storedAs(digest)
	if err != nil {
		return err
	}
	if stored == "" {
		return errUnresolved
	}
	return u.writeLongLink(repo, digest, stored)
}

// writeLongLink marks a blob as used, and links a repository to it by both of its digests. longDigest is the
// SHA-512 digest, and storedDigest is the SHA-256 digest.
func (u *usage) writeLongLink(repo, longDigest, storedDigest string) error {
	if err := u.renew(filepath.Join(u.blobPath(storedDigest), dataFile)); err != nil {
		return err
	}
	if err := writeLink(u.layerPath(repo, storedDigest), storedDigest); err != nil {
		return err
	}
	return writeLink(u.layerPath(repo, longDigest), storedDigest)
}

// writeLink atomically replaces the link in a directory.
func writeLink(dir, target string) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	temp, err := os.Create(filepath.Join(dir, linkFile+"."+rand.Text()))
	if err != nil {
		return err
	}
	defer os.Remove(temp.Name())

	_, err = temp.WriteString(target)
	if err := errors.Join(err, temp.Sync(), temp.Close()); err != nil {
		return err
	}
	return os.Rename(temp.Name(), filepath.Join(dir, linkFile))
}

// repairLongLinks resolves the unresolved long links from the intact links of other repositories. It must run
// before a collection, which may remove the last intact link to a blob.
//
// It returns the digests whose repair has failed, for example on a full disk. The links for these digests must
// stay in all repositories.
func (c *collector) repairLongLinks(repos []string) (unrepaired map[string]bool) {
	unrepaired = map[string]bool{}
	for _, repo := range repos {
		links, _ := c.longLinks(repo) // the collection of the repository reports the error
		for _, digest := range links {
			if _, err := c.readLongLink(repo, digest); !errors.Is(err, errUnresolved) {
				continue
			}
			err := c.resolveLongLink(repo, digest)
			if errors.Is(err, errUnresolved) {
				continue // no repository has an intact link, so resolveByContent looks for the blob later
			}
			if err != nil {
				unrepaired[digest] = true
			}
		}
	}
	return unrepaired
}

// resolveByContent finds the blobs of unresolved long links, and repairs these links. If mounts have
// overwritten all intact long links to a blob, only its content can identify the blob. So resolveByContent
// hashes each blob in unneeded, which lists the links that the repository is about to lose. A blob that
// matches an unresolved link must stay. The other digests are returned as removable.
func (v *repositoryView) resolveByContent(ctx context.Context, unresolved map[string]bool,
	unneeded []string) (removable []string, err error) {
	if len(unresolved) == 0 {
		return unneeded, nil
	}

	for _, stored := range unneeded {
		longDigest, err := v.collector.hashBlob(ctx, stored, sha512.New())
		if errors.Is(err, fs.ErrNotExist) { // the link leads to no blob
			removable = append(removable, stored)
			continue
		}
		if err != nil {
			return nil, err
		}

		if unresolved[longDigest] {
			_ = v.collector.writeLongLink(v.repo, longDigest, stored) // if this fails, the next collection tries again
		} else {
			removable = append(removable, stored)
		}
	}
	return removable, nil
}

// hashBlob reads a stored blob, and returns its digest by the algorithm of h.
func (u *usage) hashBlob(ctx context.Context, stored string, h hash.Hash) (string, error) {
	f, err := os.Open(filepath.Join(u.blobPath(stored), dataFile))
	if err != nil {
		return "", err
	}
	defer f.Close()

	if _, err := io.Copy(h, contextReader{ctx, f}); err != nil {
		return "", err
	}
	return digests.Sum(h), nil
}
