package guard

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/pkg/config"
)

// OnlyHosts serves only requests for listed host names, and those for an IP address or localhost. So a web site can't
// give its own name the address of this agent, and read the answers in a visitor's browser. Without a list, all requests
// are served.
func OnlyHosts(c config.HTTP, next http.Handler) http.Handler {
	hosts := c.Hosts
	allowed := []string{"", "localhost"} // health checks with HTTP 1.0 name no host
	for _, name := range hosts.List() {
		allowed = append(allowed, origin.Host(name))
	}
	if hosts == "" {
		return next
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
		_, err := netip.ParseAddr(strings.Trim(host, "[]"))
		if err != nil && (!slices.Contains(allowed, origin.Host(host)) || host != "" && origin.Host(host) == "") {
			http.Error(w, fmt.Sprintf("the host %.100q is not in http.hosts of this agent's configuration", host),
				http.StatusMisdirectedRequest)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// OnlyLocalPage applies http.pageFrom. With a login, the page protects itself.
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

// isMachinePath reports whether a path serves probes, Prometheus or registries. They may use any name for the agent.
func isMachinePath(path string) bool {
	return slices.Contains([]string{"/healthz", "/readyz", "/metrics", "/hooks/harbor", "/hooks/distribution"}, path)
}
