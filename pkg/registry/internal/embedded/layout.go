package embedded

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// These names and the following functions describe the storage layout of the distribution registry, version 2:
//
//	blobs/sha256/PREFIX/HEX/data                                 the content of a blob or a manifest
//	repositories/REPO/_layers/ALGORITHM/HEX/link                 the repository has this blob
//	repositories/REPO/_manifests/revisions/ALGORITHM/HEX/link    the repository has this manifest
//	repositories/REPO/_manifests/tags/TAG/current/link           the manifest to which the tag points
//	repositories/REPO/_uploads/ID/data                           an unfinished upload
//
// Each link file contains a digest.
const (
	linkFile    = "link"
	dataFile    = "data"
	currentLink = "current/link"

	// repositoriesInDriver is the directory of the repositories in the paths that a storage driver gets.
	repositoriesInDriver = "/docker/registry/v2/repositories/"
)

func (u *usage) repositoriesPath() string { return filepath.Join(u.root, "repositories") }

func (u *usage) repositoryPath(repo string) string { return filepath.Join(u.repositoriesPath(), repo) }

func (u *usage) tagsPath(repo string) string {
	return filepath.Join(u.repositoryPath(repo), "_manifests", "tags")
}

func (u *usage) tagPath(repo, tag string) string { return filepath.Join(u.tagsPath(repo), tag) }

func (u *usage) revisionsPath(repo string) string {
	return filepath.Join(u.repositoryPath(repo), "_manifests", "revisions")
}

func (u *usage) revisionPath(repo, digest string) string {
	return filepath.Join(u.revisionsPath(repo), digestPath(digest))
}

func (u *usage) layersPath(repo string) string {
	return filepath.Join(u.repositoryPath(repo), "_layers")
}

func (u *usage) layerPath(repo, digest string) string {
	return filepath.Join(u.layersPath(repo), digestPath(digest))
}

func (u *usage) blobPath(digest string) string {
	algorithm, sum, _ := strings.Cut(digest, ":")
	return filepath.Join(u.root, "blobs", algorithm, sum[:min(2, len(sum))], sum)
}

// digestPath converts ALGORITHM:HEX into the relative path ALGORITHM/HEX.
func digestPath(digest string) string {
	return strings.Replace(digest, ":", string(filepath.Separator), 1)
}

// readLink returns the digest in a link file. The error wraps errBadLink if the file contains something else.
func readLink(path string) (string, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	d := strings.TrimSpace(string(b))
	if !anyDigest.MatchString(d) {
		return "", fmt.Errorf("%s contains %q, which is %w", path, oci.Clean(d), errBadLink)
	}
	return d, nil
}

// anyDigest matches a digest of any algorithm. The parts of such a digest are safe to use in paths.
var anyDigest = regexp.MustCompile(`^[a-z0-9]+([+._-][a-z0-9]+)*:[a-f0-9]{32,}$`)
