package join

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/names/hosts"
)

// RegistryAddress returns the address to which clients push images:
//   - For an external registry, it is Registry.URL, which is "" if the site has no registry.
//   - For the embedded registry, it is the first of RegistryHosts, with the registry's port.
//   - For the embedded registry without RegistryHosts, it is an address that works on the site's machine.
func (s *Site) RegistryAddress() string {
	if !s.hasEmbeddedRegistry() {
		return s.Registry.URL
	}

	listen := s.registryListen()
	if len(s.RegistryHosts) > 0 {
		// Clients leave out the default port of HTTPS.
		return strings.TrimSuffix(net.JoinHostPort(s.RegistryHosts[0], portOf(listen)), ":443")
	}

	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return listen
	}
	if listensOnAll := host == "" || net.ParseIP(host).IsUnspecified(); listensOnAll {
		return net.JoinHostPort(s.loopbackHost(), port)
	}
	return listen
}

// hasEmbeddedRegistry reports whether the site uses the registry that is embedded in the agent.
func (s *Site) hasEmbeddedRegistry() bool {
	return s.Registry.Type == "" || s.Registry.Type == "embedded"
}

// registryListen returns the address on which the embedded registry listens.
func (s *Site) registryListen() string {
	host := s.loopbackHost()
	if slices.ContainsFunc(s.RegistryHosts, hosts.IsRemote) {
		// Listen on all addresses, since the nodes that pull may be in another network than the other agents.
		// This address includes IPv6.
		host = "0.0.0.0"
	}
	return cmp.Or(s.Registry.Listen, net.JoinHostPort(host, RegistryPort))
}

// normalizeRegistryHosts checks RegistryHosts, and converts them to the spelling that certificates use.
func (s *Site) normalizeRegistryHosts() (err error) {
	if len(s.RegistryHosts) > 0 && !s.hasEmbeddedRegistry() {
		return errors.New("--registry-host is only for the agent's own registry, and this site has another one or none; leave it out")
	}
	if s.RegistryHosts, err = hosts.Parse(s.RegistryHosts); err != nil {
		return fmt.Errorf("--registry-host: %w", err)
	}
	return nil
}

// registryEntries returns the keys of the section "registry".
func (s *Site) registryEntries() []entry {
	registry := s.Registry
	if s.hasEmbeddedRegistry() {
		out := []entry{{"type", "embedded"}, {"listen", s.registryListen()}}
		if registry.Data != "" {
			out = append(out, entry{"data", registry.Data})
		}
		if len(s.RegistryHosts) > 0 {
			// Clients in the network reach the registry. They may pull without a login, but not push.
			auth := []entry{{"anonymousPull", true}}
			if registry.Auth.Htpasswd != "" {
				auth = append(auth, entry{"htpasswd", registry.Auth.Htpasswd})
			}
			out = append(out, entry{"auth", auth})
		}
		return out
	}

	out := []entry{{"type", registry.Type}}
	optional := []struct{ key, value string }{
		{"url", registry.URL},
		{"username", registry.Username},
		{"passwordFile", registry.PasswordFile},
		{"caFile", registry.CAFile},
	}
	for _, e := range optional {
		if e.value != "" {
			out = append(out, entry{e.key, e.value})
		}
	}
	return out
}
