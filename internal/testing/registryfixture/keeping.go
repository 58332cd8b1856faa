package registryfixture

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/fanout-io/fanout/internal/env"
)

// KeepingDamagedFiles returns a copy of e in which an upload never replaces a file of the embedded registry in dir, not
// even a cut one. That registry can then stand for Harbor, or for distribution before version 3.2.
func KeepingDamagedFiles(e *env.Env, dir string) *env.Env {
	keeping := *e
	keeping.WrapRegistry = func(next http.Handler) http.Handler {
		if e.WrapRegistry != nil {
			next = e.WrapRegistry(next)
		}
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			sum, namesBlob := strings.CutPrefix(r.URL.Query().Get("digest"), "sha256:")
			if namesBlob && len(sum) > 2 {
				file := filepath.Join(dir, "data/docker/registry/v2/blobs/sha256", sum[:2], sum, "data")
				if os.Link(file, file+".kept") == nil {
					// The response has no body, so it is sent only after these steps. A rename does nothing if the file has stayed.
					defer os.Remove(file + ".kept")
					defer os.Rename(file+".kept", file)
				}
			}
			next.ServeHTTP(w, r)
		})
	}
	return &keeping
}
