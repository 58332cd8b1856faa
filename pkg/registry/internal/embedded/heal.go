package embedded

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// This file removes damaged files when a request runs into them. A link file is a small file that contains a
// digest, and records that a repository has a blob or a manifest, or where a tag points.
//
// The registry replaces its files atomically. So a link file that contains no digest, or a manifest that does
// not match its digest, cannot be a write in progress. It is damage, for example from a power cut, and the
// registry would fail on it forever. Once the file is removed, the content is only missing, and can be pushed
// again.

// errBadLink means that a link file does not contain a digest.
var errBadLink = errors.New("not a digest")

// heal wraps a handler. If a request for a manifest or a HEAD request for a blob fails with a server error,
// heal removes the damaged files that the request has used.
func (e *Registry) heal(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// A repository name may contain slashes, so read the path from its end: REPO/manifests/REFERENCE or
		// REPO/blobs/DIGEST.
		parts := strings.Split(strings.TrimPrefix(r.URL.Path, "/v2/"), "/")
		n := len(parts)
		isManifest := n >= 3 && parts[n-2] == "manifests"
		isBlobHead := n >= 3 && parts[n-2] == "blobs" && r.Method == http.MethodHead
		if !isManifest && !isBlobHead {
			next.ServeHTTP(w, r)
			return
		}

		repo := strings.Join(parts[:n-2], "/")
		reference := parts[n-1]
		next.ServeHTTP(&serverErrorWriter{
			ResponseWriter: w,
			onError: func() {
				if oci.ValidRepository(repo) {
					e.healReference(r.Context(), repo, reference)
				}
			},
		}, r)
	})
}

// healReference removes the damaged files that belong to a tag or a digest: its links and, for a manifest, its
// content. The directory of a tag stays, so that the tag is still listed and does not look deleted.
func (e *Registry) healReference(ctx context.Context, repo, reference string) {
	u := e.collector.usage
	// For a tag, check the tag's link, and continue with the digest to which the tag points.
	if oci.ValidTag(reference) {
		reference = u.readOrDropLink(filepath.Join(u.tagPath(repo, reference), currentLink))
	}
	if !oci.IsSupportedDigest(reference) {
		return
	}

	// The digest may belong to a blob or to a manifest, so drop either link if it is damaged. The content is
	// checked only if the repository has an intact link to it as a manifest.
	u.readOrDropLink(filepath.Join(u.layerPath(repo, reference), linkFile))
	if u.readOrDropLink(filepath.Join(u.revisionPath(repo, reference), linkFile)) == "" {
		return
	}
	if _, err := e.DropDamaged(ctx, reference); err != nil {
		e.log.Warn("a manifest could not be checked", "repository", repo, "digest", reference, "error", err)
	}
}

// readOrDropLink returns the digest in a link file. If the file contains no digest, readOrDropLink removes the
// file. It returns "" then, and also if the file is missing or unreadable.
func (u *usage) readOrDropLink(path string) string {
	digest, err := readLink(path)
	if errors.Is(err, errBadLink) {
		u.mu.Lock()
		defer u.mu.Unlock()

		// Read the link again, since a request may have rewritten it in the meantime.
		digest, err = readLink(path)
		if errors.Is(err, errBadLink) {
			_ = os.Remove(path) // if this fails, the next request fails too
		}
	}
	return digest
}

// healBeforePut removes the damaged files that the put of a manifest would not replace: a stored copy of the
// manifest with another size, and bad links to the referenced digests.
func (u *usage) healBeforePut(repo string, content []byte, referenced []string) {
	path := filepath.Join(u.blobPath(oci.DigestOf(content)), dataFile)
	if fi, err := os.Stat(path); err == nil && fi.Size() != int64(len(content)) {
		_ = os.Remove(path) // if this fails, the next read fails and tries the removal again
	}
	for _, digest := range referenced {
		u.readOrDropLink(filepath.Join(u.layerPath(repo, digest), linkFile)) // only to drop a damaged link
	}
}

// serverErrorWriter calls onError before it sends a status of 500 or above.
type serverErrorWriter struct {
	http.ResponseWriter
	onError func()
}

func (w *serverErrorWriter) WriteHeader(status int) {
	if status >= http.StatusInternalServerError {
		w.onError()
	}
	w.ResponseWriter.WriteHeader(status)
}
