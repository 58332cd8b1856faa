package registryfixture

import (
	"net/http"
	"path"

	"github.com/fanout-io/fanout/internal/env"
)

// WithoutReferrersAPI returns a copy of e in which an embedded registry hides its referrers API. That registry can
// then stand for a product without the API.
func WithoutReferrersAPI(e *env.Env) *env.Env {
	hiding := *e
	hiding.WrapRegistry = func(next http.Handler) http.Handler {
		if e.WrapRegistry != nil {
			next = e.WrapRegistry(next)
		}
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if path.Base(path.Dir(r.URL.Path)) == "referrers" {
				http.NotFound(w, r)
				return
			}
			next.ServeHTTP(withoutSubjectHeader{w}, r)
		})
	}
	return &hiding
}

// withoutSubjectHeader drops the header by which a registry confirms that it has listed a referrer.
type withoutSubjectHeader struct{ http.ResponseWriter }

func (w withoutSubjectHeader) WriteHeader(status int) {
	w.Header().Del("OCI-Subject")
	w.ResponseWriter.WriteHeader(status)
}

func (w withoutSubjectHeader) Unwrap() http.ResponseWriter { return w.ResponseWriter }
