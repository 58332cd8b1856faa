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

// The registry replaces its files atomically. So a link without a digest, or a manifest that does not match its digest, is
// damage, as after a power cut. The registry would fail on it for ever. Once it is removed, the content is only missing,
// and can be put again.

// errBadLink means that a link has no digest.
var errBadLink = errors.New("not a digest")

// heal wraps a handler. If a request for a manifest or a HEAD request for a blob fails, it removes the damaged files that
// the request has used.
func (e *Registry) heal(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		parts := strings.Split(strings.TrimPrefix(r.URL.Path, "/v2/"), "/")
		n := len(parts)
		if n < 3 || parts[n-2] != "manifests" && (parts[n-2] != "blobs" || r.Method != http.MethodHead) {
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

// healReference removes what is damaged of a tag or a digest. A tag stays listed, so that it is not taken for deleted.
func (e *Registry) healReference(ctx context.Context, repo, reference string) {
	u := e.collector.usage
	if oci.ValidTag(reference) {
		reference = u.dropBadLink(filepath.Join(u.tagPath(repo, reference), currentLink))
	}
	if !oci.KnownDigest(reference) {
		return
	}
	u.dropBadLink(filepath.Join(u.layerPath(repo, reference), linkFile))
	if u.dropBadLink(filepath.Join(u.revisionPath(repo, reference), linkFile)) == "" {
		return
	}
	if _, err := e.DropDamaged(ctx, reference); err != nil {
		e.log.Warn("a manifest could not be checked", "repository", repo, "digest", reference, "error", err)
	}
}

// dropBadLink returns the digest in a link, or "". It removes a link that has none.
func (u *usage) dropBadLink(path string) string {
	digest, err := readLink(path)
	if errors.Is(err, errBadLink) {
		u.mu.Lock()
		defer u.mu.Unlock()
		if digest, err = readLink(path); errors.Is(err, errBadLink) { // else it was put again meanwhile
			_ = os.Remove(path) // otherwise the next request fails, too
		}
	}
	return digest
}

// healBeforePut removes the damaged files that would outlast the put of a manifest: a copy of it with another size,
// and the links to what it names.
func (u *usage) healBeforePut(repo string, content []byte, referenced []string) {
	path := filepath.Join(u.blobPath(oci.DigestOf(content)), dataFile)
	if fi, err := os.Stat(path); err == nil && fi.Size() != int64(len(content)) {
		_ = os.Remove(path) // otherwise the next read fails, and tries it again
	}
	for _, digest := range referenced {
		u.dropBadLink(filepath.Join(u.layerPath(repo, digest), linkFile))
	}
}

// serverErrorWriter calls a function before an error of the server is answered.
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
