package embedded

import (
	"bytes"
	"net/http"
	"path"

	"github.com/fanout-io/fanout/internal/probe"
)

// serveProbe wraps a handler, and serves the image that "fanoutctl node check" pulls.
func (e *Registry) serveProbe(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		part, ok := e.findProbe(r)
		if !ok {
			next.ServeHTTP(w, r)
			return
		}
		serveContent(w, r, part.MediaType, part.Digest, bytes.NewReader(part.Content))
	})
}

// findProbe returns the part of the probe that a request asks for, if it does.
func (e *Registry) findProbe(r *http.Request) (_ probe.Part, found bool) {
	pullsProbe := e.cfg.Group != "" && !isPush(r) && path.Base(repositoryOf(r)) == probe.Repository
	if !pullsProbe {
		return probe.Part{}, false
	}
	return probe.Find(e.cfg.Group, path.Base(r.URL.Path))
}
