package embedded

import (
	"errors"
	"net/http"
	"os"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/registry/oci"
)

// mountFromSpool wraps a handler, and lets clients in this process mount a blob from registry.SpoolRepository. Such a
// mount moves the blob's file into the storage. If that fails, the distribution registry gets the request, and begins
// an upload as for any blob that can't be mounted.
func (e *Registry) mountFromSpool(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		repo, digest, ok := spoolMountOf(r)
		if !ok || e.cfg.MoveBlob == nil {
			next.ServeHTTP(w, r)
			return
		}

		if err := e.takeBlob(repo, digest); err != nil {
			e.log.Info("a blob is copied into the registry, because its file can't be moved", "digest", digest, "error", err)
			next.ServeHTTP(w, r)
			return
		}

		w.Header().Set("Location", "/v2/"+repo+"/blobs/"+digest)
		w.Header().Set("Docker-Content-Digest", digest)
		w.WriteHeader(http.StatusCreated)
	})
}

// spoolMountOf returns the repository and the SHA-256 digest that a request names. ok is false unless it is a mount
// from the spool by a client in this process.
func spoolMountOf(r *http.Request) (repo, digest string, ok bool) {
	if r.Method != http.MethodPost || !isInProcess(r.Context()) {
		return "", "", false
	}

	query := r.URL.Query()
	if query.Get("from") != registry.SpoolRepository {
		return "", "", false
	}

	repo = repositoryOf(r)
	digest = query.Get("mount")
	return repo, digest, repo != "" && oci.ValidDigest(digest)
}

// takeBlob links a repository to a blob, and moves the blob's file into the storage. Both are on the disk when it
// returns.
//
// The link comes first. Without its file, the blob only counts as missing, and the spool still has it. In the other
// order, a crash or a full disk would leave a file that no repository has, and the blob would cross the link again.
func (e *Registry) takeBlob(repo, digest string) error {
	linkDir := e.collector.layerPath(repo, digest)
	if err := writeLink(linkDir, digest); err != nil {
		return err
	}

	blobDir := e.collector.blobPath(digest)
	if err := os.MkdirAll(blobDir, 0o777); err != nil {
		return err
	}
	if err := e.cfg.MoveBlob(digest, filepath.Join(blobDir, dataFile)); err != nil {
		return err
	}
	return errors.Join(atomicfile.SyncDir(blobDir), atomicfile.SyncDir(linkDir))
}
