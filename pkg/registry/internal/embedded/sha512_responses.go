package embedded

import (
	"net/http"
	"strings"

	"github.com/fanout-io/fanout/internal/names/digests"
)

const digestHeader = "Docker-Content-Digest"

// keepLongDigest wraps a handler. If a request names a blob by its SHA-512 digest (a "long" digest), it makes
// the response use that digest too. The distribution registry would answer with the SHA-256 digest, and
// clients that compare the two would fail.
func keepLongDigest(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if digest := requestedBlob(r); digests.IsSHA512(digest) && digests.Valid(digest) {
			w = digestWriter{w, digest}
		}
		next.ServeHTTP(w, r)
	})
}

// requestedBlob returns the digest of the blob that a request reads, or whose upload it completes. The result
// may be empty or invalid.
func requestedBlob(r *http.Request) string {
	name, isBlob := strings.CutPrefix(r.URL.Path, "/v2/"+rawRepositoryOf(r)+"/blobs/")
	switch {
	case !isBlob:
		return ""
	case r.Method == http.MethodPut:
		return r.URL.Query().Get("digest")
	default:
		return name
	}
}

// digestWriter replaces the digest in the headers Docker-Content-Digest and Location of a response.
type digestWriter struct {
	http.ResponseWriter
	digest string
}

func (w digestWriter) WriteHeader(status int) {
	header := w.Header()
	if stored := header.Get(digestHeader); stored != "" {
		header.Set(digestHeader, w.digest)
		if base, ok := strings.CutSuffix(header.Get("Location"), stored); ok {
			header.Set("Location", base+w.digest)
		}
	}
	w.ResponseWriter.WriteHeader(status)
}
