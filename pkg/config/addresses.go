package config

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// maxSocketPath is the length of the longest Unix socket path that all systems support, in bytes.
const maxSocketPath = 103

// numericHost matches hosts that consist only of digits and dots. Such a host can only be an IP address,
// because the last part of a host name contains a letter.
var numericHost = regexp.MustCompile(`^[0-9.]+$`)

// dottedQuad matches hosts that have the form of an IPv4 address, even if their numbers are out of range.
var dottedQuad = regexp.MustCompile(`^[0-9]+(\.[0-9]+){3}$`)

// keyedAddress is an address together with the configuration key that contains it.
type keyedAddress struct{ key, addr string }

// These are the values of checkAddress's parameter required.
const (
	addressRequired = true
	addressOptional = false
)

// validateAddresses checks the form of the agent's addresses, and that no two listeners use the same port.
func (c *Config) validateAddresses(v *validator) {
	v.checkAddress("raft.listen", c.Raft.Listen, addressRequired)
	v.checkAddress("raft.advertise", c.Raft.Advertise, addressOptional)
	v.checkAddress("fabric.listen", c.Fabric.Listen, addressRequired)
	v.checkAddress("fabric.advertise", c.Fabric.Advertise, addressOptional)
	v.checkAddress("http.listen", c.HTTP.Listen, addressRequired)
	for _, addr := range c.Fabric.Parents {
		v.checkAddress("fabric.parents", addr, addressRequired)
	}
	for _, addr := range c.Fabric.FallbackParents {
		v.checkAddress("fabric.fallbackParents", addr, addressRequired)
	}

	if len(c.Fabric.Socket) > maxSocketPath {
		v.fail("fabric.socket", "%q is longer than %d bytes, the system's limit; set a shorter path",
			c.Fabric.Socket, maxSocketPath)
	}

	listeners := []keyedAddress{
		{"raft.listen", c.Raft.Listen},
		{"fabric.listen", c.Fabric.Listen},
		{"http.listen", c.HTTP.Listen},
		{"registry.listen", c.Registry.Listen},
	}
	for i, listener := range listeners {
		for _, earlier := range listeners[:i] {
			if addressesCollide(listener.addr, earlier.addr) {
				v.fail(listener.key, "%q is also the address of %s; give each its own port", listener.addr, earlier.key)
			}
		}
	}

	for site, addr := range c.Raft.Members {
		v.checkAddress("raft.members."+site, addr, addressRequired)
		if !siteName.MatchString(site) {
			v.fail("raft.members."+site, "is not a valid site name; use at most 63 lower-case letters, digits, '.', '_' and '-'")
		}
	}
}

// checkAddress checks that addr, the value of the key at path, has the form HOST:PORT. Further rules apply to the
// keys that end in "advertise" or in "listen".
func (v *validator) checkAddress(path, addr string, required bool) {
	if addr == "" {
		if required {
			v.fail(path, "is missing; write HOST:PORT")
		}
		return
	}

	host, port, err := net.SplitHostPort(addr)
	hasInvalidHost := host != "" && !ValidHost(host)
	if err != nil || port == "" || hasInvalidHost {
		v.fail(path, "%q is not a valid address; write HOST:PORT", addr)
		return
	}

	switch {
	case strings.HasSuffix(path, "advertise"):
		// Other agents connect to this address, so it needs a host and a fixed port.
		if host == "" || port == "0" {
			v.fail(path, "%q is not a valid address; write HOST:PORT", addr)
		}
	case strings.HasSuffix(path, "listen"):
		if err := checkBindable(host, port); err != nil {
			v.fail(path, "can't listen on %q: %v; write HOST:PORT", addr, err)
		}
	}
}

// ValidHost reports whether host is a valid host name or IP address.
func ValidHost(host string) bool {
	if _, err := netip.ParseAddr(host); err == nil {
		return true
	}
	// A dotted quad that is no IP address, such as 10.0.0.256, must not pass as a host name.
	if host == "" || dottedQuad.MatchString(host) {
		return false
	}
	return !strings.ContainsFunc(host, func(r rune) bool { return !isHostNameRune(r) })
}

// isHostNameRune reports whether a host name may contain r.
func isHostNameRune(r rune) bool {
	switch {
	case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9':
		return true
	case r >= utf8.RuneSelf:
		return true // /etc/hosts may contain names in non-Latin scripts.
	}
	return strings.ContainsRune("-._", r)
}

// addressesCollide reports whether a machine can't listen on both addresses at the same time.
func addressesCollide(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(a)
	hostB, portB, errB := net.SplitHostPort(b)
	if errA != nil || errB != nil {
		return false
	}

	// Port 0 selects a free port, so it never collides.
	if portA != portB || portA == "0" {
		return false
	}
	return hostA == hostB || isWildcardHost(hostA) || isWildcardHost(hostB)
}

// isWildcardHost reports whether a host stands for all addresses of a machine.
func isWildcardHost(host string) bool {
	if host == "" {
		return true
	}
	ip := net.ParseIP(host)
	return ip != nil && ip.IsUnspecified()
}

// wildcardAdvertises returns the advertised addresses whose host is a wildcard such as 0.0.0.0. Other machines
// can't connect to them. An advertise key that is not set has the value of its listen key.
func (c *Config) wildcardAdvertises() []keyedAddress {
	var out []keyedAddress
	for _, a := range []keyedAddress{{"raft.advertise", c.Raft.Advertise}, {"fabric.advertise", c.Fabric.Advertise}} {
		if host, _, err := net.SplitHostPort(a.addr); err == nil && isWildcardHost(host) {
			out = append(out, a)
		}
	}
	return out
}

// memberOnOtherMachine returns the name of a member of the group that certainly runs on another machine. It
// returns "" if there is no such member.
func (c *Config) memberOnOtherMachine() string {
	ownHost, _, _ := net.SplitHostPort(c.Raft.Advertise)
	for _, site := range slices.Sorted(maps.Keys(c.Raft.Members)) {
		addr := c.Raft.Members[site]
		host, _, err := net.SplitHostPort(addr)
		if err != nil || site == c.Site {
			continue
		}

		mayBeThisMachine := host == ownHost || isWildcardHost(host) || isLoopback(addr)
		if !mayBeThisMachine {
			return site
		}
	}
	return ""
}

// checkBindable returns an error if no machine can listen on the address. It doesn't look up host names.
func checkBindable(host, port string) error {
	if _, err := net.LookupPort("tcp", port); err != nil {
		return fmt.Errorf("%q is not a port", port)
	}
	if net.ParseIP(host) == nil && numericHost.MatchString(host) {
		return fmt.Errorf("%q is not an IP address", host)
	}
	return nil
}

// validateLoopback checks that an agent without TLS listens only on loopback addresses, and connects only to
// loopback addresses.
func (c *Config) validateLoopback(v *validator) {
	checkListen := func(key, addr, fix string) {
		if addr != "" && !isLoopback(addr) {
			v.fail(key, "%q is not a loopback address, which requires TLS; set %s, or listen on 127.0.0.1", addr, fix)
		}
	}
	checkListen("raft.listen", c.Raft.Listen, "tls")
	checkListen("fabric.listen", c.Fabric.Listen, "tls")
	// These two listeners may have certificates of their own.
	if c.Registry.TLS.Cert == "" {
		checkListen("registry.listen", c.Registry.Listen, "registry.tls or tls")
	}
	if c.HTTP.TLS.Cert == "" {
		checkListen("http.listen", c.HTTP.Listen, "http.tls or tls")
	}

	checkConnect := func(key string, addrs ...string) {
		for _, a := range addrs {
			if a != "" && !isLoopback(a) {
				v.fail(key, "%q is not a loopback address, which requires TLS; set tls", a)
			}
		}
	}
	checkConnect("fabric.parents", c.Fabric.Parents...)
	checkConnect("fabric.fallbackParents", c.Fabric.FallbackParents...)
	for site, a := range c.Raft.Members {
		checkConnect("raft.members."+site, a)
	}
}

// isLoopback reports whether the host of addr, which has the form HOST:PORT, is a loopback address or
// localhost. It also returns true for a malformed address, because another check reports that.
func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return true
	}
	if host == "localhost" {
		return true
	}

	ip := net.ParseIP(host)
	return ip != nil && ip.IsLoopback()
}

// isHTTPURL reports whether u is an http or https URL with a host.
func isHTTPURL(u *url.URL) bool {
	hasHTTPScheme := u.Scheme == "http" || u.Scheme == "https"
	return hasHTTPScheme && u.Host != ""
}

// hasLoopbackHost reports whether the host of u is a loopback address or localhost.
func hasLoopbackHost(u *url.URL) bool {
	return isLoopback(net.JoinHostPort(u.Hostname(), "80")) // The port does not matter.
}
