package embedded

import (
	"bytes"
	"net/http"
	"path"

	"github.com/fanout-io/fanout/internal/probe"
)

// serveProbe wraps a handler, and serves the probe. That is an empty image which "fanoutctl node check" pulls
// to find out which registry the pulls of a node reach.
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

// findProbe returns the manifest or the blob of the probe that a request pulls. found is false for all other
// requests.
func (e *Registry) findProbe(r *http.Request) (_ probe.Part, found bool) {
	pullsProbe := e.cfg.Group != "" && !isPush(r) && path.Base(repositoryOf(r)) == probe.Repository
	if !pullsProbe {
		return probe.Part{}, false
	}
	return probe.Find(e.cfg.Group, path.Base(r.URL.Path))
}
