package embedded

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/distribution/distribution/v3/registry/api/errcode"

	"github.com/fanout-io/fanout/internal/registry/oci"
)

// explain wraps a handler. If a client outside this process pulls a missing tag, it adds the reason to the error.
func (e *Registry) explain(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		repo := repositoryOf(r)
		tag, ok := strings.CutPrefix(r.URL.Path, "/v2/"+repo+"/manifests/")
		probe := strings.HasPrefix(tag, "sha256-") || strings.HasPrefix(tag, "sha512-") // for signatures or referrers
		if e.cfg.WhyMissing == nil || isOwn(r.Context()) || isPush(r) || !ok || !oci.ValidTag(tag) || probe {
			next.ServeHTTP(w, r)
			return
		}
		missing := &onMissing{ResponseWriter: w, why: func() string { return e.cfg.WhyMissing(repo, tag) }}
		next.ServeHTTP(missing, r)
		if missing.reason == "" || resolvesAtMirror(r) && writeStatusLine(w, missing.reason) {
			return
		}
		code := errcode.ErrorCodeManifestUnknown // scripts search for its usual message
		_ = errcode.ServeJSON(w, code.WithMessage(code.Message()+": "+missing.reason).WithDetail("unknown tag="+tag))
	})
}

// resolvesAtMirror reports whether containerd resolves a tag of another registry here, with no proxy in between.
// Before a push it accepts only the type that it pushes.
func resolvesAtMirror(r *http.Request) bool {
	h, accept := r.Header, r.Header.Get("Accept")
	return r.Method == http.MethodHead && strings.HasPrefix(r.UserAgent(), "containerd/") && r.URL.Query().Has("ns") &&
		strings.Contains(accept, "oci.image.manifest") && strings.Contains(accept, "oci.image.index") &&
		h.Get("Via")+h.Get("Forwarded")+h.Get("X-Forwarded-For")+h.Get("X-Forwarded-Proto") == ""
}

// writeStatusLine responds with a reason in the status line, and reports whether the connection allows that. containerd
// prints nothing else of a response to HEAD, and nothing at all of a 404.
func writeStatusLine(w http.ResponseWriter, reason string) bool {
	conn, _, err := http.NewResponseController(w).Hijack() // net/http writes only the standard texts
	if err != nil {
		return false
	}
	defer conn.Close()
	_, _ = fmt.Fprintf(conn, "HTTP/1.1 %d %s\r\nConnection: close\r\nContent-Length: 0\r\n\r\n",
		http.StatusConflict, strings.Join(strings.Fields(reason), " "))
	return true
}

// onMissing discards a 404 response if the reason for it is known.
type onMissing struct {
	http.ResponseWriter
	why    func() string
	reason string
}

func (w *onMissing) WriteHeader(status int) {
	if status == http.StatusNotFound {
		w.reason = w.why()
	}
	if w.reason == "" {
		w.ResponseWriter.WriteHeader(status)
	}
}

func (w *onMissing) Write(p []byte) (int, error) {
	if w.reason != "" {
		return len(p), nil
	}
	return w.ResponseWriter.Write(p)
}
