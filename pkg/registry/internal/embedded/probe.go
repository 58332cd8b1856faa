package embedded

import (
	"bytes"
	"net/http"
	"path"
	"time"

	"github.com/fanout-io/fanout/internal/probe"
)

// serveProbe wraps a handler, and serves the image that "fanoutctl node check" pulls.
func (e *Registry) serveProbe(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pullsProbe := e.cfg.Group != "" && !isPush(r) && path.Base(repositoryOf(r)) == probe.Repository
		if !pullsProbe {
			next.ServeHTTP(w, r)
			return
		}
		part, ok := probe.Find(e.cfg.Group, path.Base(r.URL.Path))
		if !ok {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Content-Type", part.MediaType)
		w.Header().Set("Docker-Content-Digest", part.Digest)
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(part.Content))
	})
}
