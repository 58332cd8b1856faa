package config

import (
	"fmt"
	"maps"
	"net"
	"net/netip"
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

func (c *Config) validateAddresses(v *validator) {
	check := func(path, addr string, required bool) {
		if addr == "" {
			if required {
				v.fail(path, "is missing; write HOST:PORT")
			}
			return
		}
		host, port, err := net.SplitHostPort(addr)
		if err != nil || port == "" || host != "" && !ValidHost(host) || (strings.HasSuffix(path, "advertise") && (host == "" || port == "0")) {
			v.fail(path, "%q is not a valid address; write HOST:PORT", addr)
		} else if err := checkBindable(host, port); err != nil && strings.HasSuffix(path, "listen") {
			v.fail(path, "can't listen on %q: %v; write HOST:PORT", addr, err)
		}
	}
	check("raft.listen", c.Raft.Listen, true)
	check("raft.advertise", c.Raft.Advertise, false)
	check("fabric.listen", c.Fabric.Listen, true)
	check("fabric.advertise", c.Fabric.Advertise, false)
	check("http.listen", c.HTTP.Listen, true)
	for _, a := range c.Fabric.Parents {
		check("fabric.parents", a, true)
	}
	for _, a := range c.Fabric.FallbackParents {
		check("fabric.fallbackParents", a, true)
	}
	if len(c.Fabric.Socket) > maxSocketPath {
		v.fail("fabric.socket", "%q is longer than %d bytes, the system's limit; set a shorter path", c.Fabric.Socket, maxSocketPath)
	}
	var taken []keyedAddress
	for _, l := range []keyedAddress{
		{"raft.listen", c.Raft.Listen}, {"fabric.listen", c.Fabric.Listen}, {"http.listen", c.HTTP.Listen}, {"registry.listen", c.Registry.Listen},
	} {
		for _, other := range taken {
			if addressesCollide(l.addr, other.addr) {
				v.fail(l.key, "%q is also the address of %s; give each its own port", l.addr, other.key)
			}
		}
		taken = append(taken, l)
	}
	for site, a := range c.Raft.Members {
		check("raft.members."+site, a, true)
		if !siteName.MatchString(site) {
			v.fail("raft.members."+site, "is not a valid site name; use at most 63 lower-case letters, digits, '.', '_' and '-'")
		}
	}
}

// ValidHost reports whether host is a valid host name or IP address.
func ValidHost(host string) bool {
	if _, err := netip.ParseAddr(host); err == nil {
		return true
	}
	return host != "" && !dottedQuad.MatchString(host) && !strings.ContainsFunc(host, func(r rune) bool {
		letter := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= utf8.RuneSelf // names of other scripts may be in /etc/hosts
		return !letter && (r < '0' || r > '9') && !strings.ContainsRune("-._", r)
	})
}

// addressesCollide reports whether a machine can't listen on both addresses at the same time.
func addressesCollide(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(a)
	hostB, portB, errB := net.SplitHostPort(b)
	if errA != nil || errB != nil || portA != portB || portA == "0" {
		return false
	}
	return hostA == hostB || isWildcardHost(hostA) || isWildcardHost(hostB)
}

// isWildcardHost reports whether a host stands for all addresses of a machine.
func isWildcardHost(host string) bool {
	ip := net.ParseIP(host)
	return host == "" || ip != nil && ip.IsUnspecified()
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
	own, _, _ := net.SplitHostPort(c.Raft.Advertise)
	for _, site := range slices.Sorted(maps.Keys(c.Raft.Members)) {
		addr := c.Raft.Members[site]
		if host, _, err := net.SplitHostPort(addr); err == nil && site != c.Site && host != own && !isWildcardHost(host) && !isLoopback(addr) {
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
		return true // reported by another check
	}
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}
