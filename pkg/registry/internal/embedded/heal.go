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
		repo, reference, ok := healableReference(r)
		if !ok {
			next.ServeHTTP(w, r)
			return
		}

		onError := func() { e.healReference(r.Context(), repo, reference) }
		next.ServeHTTP(&serverErrorWriter{ResponseWriter: w, onError: onError}, r)
	})
}

// healableReference returns the repository and the tag or digest that a request names. ok is false unless it is
// a request for a manifest, or a HEAD request for a blob.
func healableReference(r *http.Request) (repo, reference string, ok bool) {
	// A repository name may contain slashes, so read the path from its end: REPO/manifests/REFERENCE or
	// REPO/blobs/DIGEST.
	parts := strings.Split(strings.TrimPrefix(r.URL.Path, "/v2/"), "/")
	n := len(parts)
	if n < 3 {
		return "", "", false
	}
	repo = strings.Join(parts[:n-2], "/")
	kind := parts[n-2]
	reference = parts[n-1]

	isBlobHead := kind == "blobs" && r.Method == http.MethodHead
	return repo, reference, kind == "manifests" || isBlobHead
}

// healReference removes the damaged files that belong to a tag or a digest: its links and, for a manifest, its
// content. The directory of a tag stays, so that the tag is still listed and does not look deleted.
func (e *Registry) healReference(ctx context.Context, repo, reference string) {
	if !oci.ValidRepository(repo) {
		return
	}
	u := e.collector.usage

	// For a tag, check the tag's link, and continue with the digest to which the tag points.
	digest := reference
	if oci.ValidTag(reference) {
		digest = u.readOrDropLink(filepath.Join(u.tagPath(repo, reference), currentLink))
	}
	if !oci.IsSupportedDigest(digest) {
		return
	}

	// The digest may belong to a blob or to a manifest, so drop either link if it is damaged.
	blobLink := filepath.Join(u.layerPath(repo, digest), linkFile)
	manifestLink := filepath.Join(u.revisionPath(repo, digest), linkFile)
	u.readOrDropLink(blobLink)
	isManifest := u.readOrDropLink(manifestLink) != ""
	if !isManifest {
		return
	}

	// DropDamaged removes the content of the manifest if it does not match the digest.
	if _, err := e.DropDamaged(ctx, digest); err != nil {
		e.log.Warn("a manifest could not be checked", "repository", repo, "digest", digest, "error", err)
	}
}

// readOrDropLink returns the digest in a link file. If the file contains no digest, readOrDropLink removes the
// file. It returns "" then, and also if the file is missing or unreadable.
func (u *usage) readOrDropLink(path string) string {
	digest, err := readLink(path)
	if !errors.Is(err, errBadLink) {
		return digest
	}

	// The lock lets only one request at a time drop a link. Read the link again under it, since another request
	// may have dropped and rewritten it in the meantime.
	u.mu.Lock()
	defer u.mu.Unlock()
	digest, err = readLink(path)
	if errors.Is(err, errBadLink) {
		_ = os.Remove(path) // if this fails, the next request fails too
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
