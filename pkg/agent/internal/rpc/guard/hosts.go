package guard

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/pkg/config"
)

// OnlyHosts returns a handler that serves only requests for the host names in http.hosts and http.pageURL, for
// localhost, or for an IP address. If http.hosts is empty, it serves all requests. If c.HostsOnlyForPage is set,
// health probes, metrics and webhooks may use any host name.
//
// This prevents DNS rebinding, in which a web site points its own name at this agent, and reads the answers in
// a visitor's browser.
func OnlyHosts(c config.HTTP, next http.Handler) http.Handler {
	if c.Hosts == "" {
		return next
	}

	allowed := []string{"", "localhost"} // health checks with HTTP 1.0 name no host
	for _, name := range c.Hosts.List() {
		allowed = append(allowed, origin.Host(name))
	}
	if page, err := url.Parse(c.PageURL); err == nil {
		allowed = append(allowed, origin.Host(page.Hostname()))
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if c.HostsOnlyForPage && isMachinePath(r.URL.Path) {
			next.ServeHTTP(w, r)
			return
		}

		host := r.Host
		if name, _, err := net.SplitHostPort(host); err == nil {
			host = name
		}
		if !isAllowedHost(host, allowed) {
			http.Error(w, fmt.Sprintf("the host %.100q is not in http.hosts of this agent's configuration", host),
				http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// isAllowedHost reports whether host, which has no port, is an IP address or one of the allowed names.
func isAllowedHost(host string, allowed []string) bool {
	if _, err := netip.ParseAddr(strings.Trim(host, "[]")); err == nil {
		return true
	}

	// An invalid name is normalized to "", and must not pass as a request without a host.
	name := origin.Host(host)
	if host != "" && name == "" {
		return false
	}
	return slices.Contains(allowed, name)
}

// OnlyLocalPage returns a handler that applies http.pageFrom. If that is "loopback", only clients on the
// agent's own machine get the web page and the HTTP API. The limit does not apply if OIDC is enabled, because
// the login then protects the page.
func OnlyLocalPage(c *config.Config, next http.Handler) http.Handler {
	if c.HTTP.PageFrom != "loopback" || c.OIDC.Enabled() {
		return next
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, _ := netip.ParseAddrPort(r.RemoteAddr)
		if !client.Addr().IsLoopback() && !isMachinePath(r.URL.Path) {
			http.Error(w, "this page has no login, so it answers only on the agent's own machine; run fanoutctl ui, set up oidc, "+
				"or remove http.pageFrom from the agent's configuration", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// isMachinePath reports whether a path serves health probes, Prometheus, or the webhooks of registries. These
// paths are for programs, so the limits on the web page do not apply to them.
func isMachinePath(path string) bool {
	return slices.Contains([]string{"/healthz", "/readyz", "/metrics", "/hooks/harbor", "/hooks/distribution"}, path)
}
