package embedded

import (
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// A request without a port in Host is ambiguous. Its client may have used the default port, or a proxy may have dropped
// the port, as nginx does with "proxy_set_header Host $host". The addresses in a response must be right in both cases:
//
//   - The header Link, which leads to the next page of a list, is always relative.
//   - The header Location, which continues an upload, is made relative: see makeLocationRelative.
//   - The URL at which a client gets a token must be absolute, so the client is asked for its port: see
//     askForPort.
//
// X-Forwarded-Port does not help. Behind a port mapping, proxies set it to a port that clients can't reach.

// addressOf returns the scheme and the host at which the client of a request reaches the registry.
func addressOf(r *http.Request) *url.URL {
	address := &url.URL{Scheme: "http", Host: r.Host}
	if r.TLS != nil {
		address.Scheme = "https"
	}

	// A proxy in front of the registry reports in these headers which address the client has used. The
	// distribution registry reads the same headers.
	if p := r.Header.Get("X-Forwarded-Proto"); p == "http" || p == "https" {
		address.Scheme = p
	}
	if h, _, _ := strings.Cut(r.Header.Get("X-Forwarded-Host"), ","); h != "" {
		address.Host = strings.TrimSpace(h)
	}

	if r.URL.RawQuery != askedForPort {
		return address
	}

	// After a redirect by askForPort, Referer contains the URL that the client has used, including its port.
	referer, err := url.Parse(r.Referer())
	if err != nil {
		return address
	}

	// The client sends its password to this address, so Referer may neither change the host nor turn TLS off.
	sameHost := strings.EqualFold(referer.Hostname(), address.Hostname())
	keepsTLS := referer.Scheme == "https" || referer.Scheme == address.Scheme
	if sameHost && keepsTLS {
		address.Scheme = referer.Scheme
		address.Host = referer.Host
	}
	return address
}

// askedForPort is the query of a request that askForPort has redirected.
const askedForPort = "redirected=1"

// sendsReferer matches the User-Agent of container tools that follow a redirect with Go's HTTP client. Other clients are
// not redirected: health checks and scripts expect 401 at /v2/, and fanout's own client refuses a redirect there.
var sendsReferer = regexp.MustCompile(
	`(?i)^(docker|containers|libpod|buildah|skopeo|cri-o|helm|oras|go-http-client)/|\bgo-containerregistry\b`)

// shouldAskForPort reports whether askForPort is both needed and likely to work: the request is a client's
// first one to /v2/, its address has no port, and the client is known to send Referer after a redirect.
func shouldAskForPort(r *http.Request) bool {
	isFirstRequest := r.URL.RequestURI() == "/v2/" && r.Referer() == ""
	return isFirstRequest && addressOf(r).Port() == "" && sendsReferer.MatchString(r.UserAgent())
}

// askForPort redirects a client to the same path. The Referer header of its next request contains the whole
// URL that it has used.
func askForPort(w http.ResponseWriter, r *http.Request) {
	http.Redirect(w, r, "/v2/?"+askedForPort, http.StatusTemporaryRedirect)
}

// makeLocationRelative wraps a handler, and makes each Location without a port relative. A Location with a port
// stays absolute, because scripts use it as it is.
func makeLocationRelative(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Only the responses to a push, and to a request for the status of an upload, have a Location.
		if isPush(r) || strings.Contains(r.URL.Path, "/blobs/uploads/") {
			w = relativeLocation{w}
		}
		next.ServeHTTP(w, r)
	})
}

// relativeLocation removes the scheme and the host from a Location that has no port.
type relativeLocation struct{ http.ResponseWriter }

func (w relativeLocation) WriteHeader(status int) {
	location, err := url.Parse(w.Header().Get("Location"))
	if err == nil && location.IsAbs() && location.Port() == "" {
		w.Header().Set("Location", location.RequestURI())
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w relativeLocation) Unwrap() http.ResponseWriter { return w.ResponseWriter }
