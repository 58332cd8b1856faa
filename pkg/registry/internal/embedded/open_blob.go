package embedded

import (
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// OpenBlob opens the file of a blob that a repository has. Like a request for the blob, it counts as a use. The caller
// has checked the repository's name and the digest.
func (e *Registry) OpenBlob(repo, digest string) (*os.File, error) {
	u := e.collector.usage
	_ = u.renewBlob(repo, digest) // a disk that can't be written is still read

	// The link has the SHA-256 digest under which the blob is stored, even if digest is a SHA-512 digest.
	stored, err := readLink(filepath.Join(u.layerPath(repo, digest), linkFile))
	if err != nil {
		return nil, err
	}
	if !oci.ValidDigest(stored) {
		return nil, errUnresolved
	}
	return os.Open(filepath.Join(u.blobPath(stored), dataFile))
}
