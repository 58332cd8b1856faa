// Package origin compares web addresses with a list of allowed origins. An origin is a scheme, a host and a
// port, such as https://metrics.example.com or https://*.example.com:8443. Addresses are compared by these
// parts and never as text, so that no unusual spelling makes an address match the origin of another server.
package origin

import (
	"errors"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"golang.org/x/net/idna"
)

// wildcardPrefix begins a host pattern that matches all names below a domain.
const wildcardPrefix = "*."

// errNotOrigin is the error for every entry that is not a valid origin.
var errNotOrigin = errors.New("is not an origin; write http or https, a host and perhaps a port, such as https://metrics.example.com or https://*.example.com:8443")

// Check returns an error if an entry of a list of origins is not valid.
func Check(entry string) error {
	_, err := parse(entry)
	return err
}

// Allows reports whether the origin of an address matches an entry of list. It ignores entries that are not
// valid.
func Allows(list []string, address *url.URL) bool {
	target, ok := partsOf(address)
	if !ok {
		return false
	}

	return slices.ContainsFunc(list, func(entry string) bool {
		allowed, err := parse(entry)
		if err != nil {
			return false
		}
		return allowed.scheme == target.scheme && allowed.port == target.port && hostMatches(allowed.host, target.host)
	})
}

// Text returns the origin of an address in the form of a list entry, such as https://example.com:8443.
func Text(address *url.URL) string { return address.Scheme + "://" + address.Host }

// Host returns the canonical form of a host, in which hosts are compared. That is lower-case ASCII without a
// trailing dot, or an IP address in its shortest form. Host returns "" if an internationalized name is not
// valid.
func Host(name string) string {
	if addr, err := netip.ParseAddr(name); err == nil {
		return addr.Unmap().String()
	}

	if strings.ContainsFunc(name, func(r rune) bool { return r > unicode.MaxASCII }) {
		ascii, err := idna.Lookup.ToASCII(name)
		if err != nil {
			return ""
		}
		name = ascii
	}
	return strings.ToLower(strings.TrimSuffix(name, "."))
}

// parts is an origin in canonical form: the host is a result of Host, and the port is never empty.
type parts struct{ scheme, host, port string }

// partsOf returns the origin of a URL. It returns false if the URL has no valid host or port.
func partsOf(u *url.URL) (parts, bool) {
	p := parts{scheme: u.Scheme, host: Host(u.Hostname()), port: u.Port()}
	if p.port == "" {
		switch p.scheme {
		case "http":
			p.port = "80"
		case "https":
			p.port = "443"
		default:
			return p, false // no default port is known
		}
	}

	_, err := strconv.ParseUint(p.port, 10, 16)
	return p, err == nil && p.host != ""
}

// parse parses an entry of a list of origins. Its host may begin with wildcardPrefix.
func parse(entry string) (parts, error) {
	u, err := url.Parse(entry)
	if err != nil {
		return parts{}, errNotOrigin
	}

	// An origin has no user, path, query or fragment.
	if u.User != nil || strings.Trim(u.Path, "/") != "" || strings.ContainsAny(entry, "?#") {
		return parts{}, errNotOrigin
	}

	p, ok := partsOf(u)
	if !ok {
		return parts{}, errNotOrigin
	}

	// A wildcard is allowed only at the start of the host, and not before an IP address.
	name, isWildcard := strings.CutPrefix(p.host, wildcardPrefix)
	if name == "" || strings.Contains(name, "*") {
		return parts{}, errNotOrigin
	}
	if isWildcard && isIPAddress(name) {
		return parts{}, errNotOrigin
	}
	return p, nil
}

// hostMatches reports whether host matches pattern, which is the host of a list entry. A wildcard pattern
// matches the names below its domain, but neither the domain itself nor an IP address.
func hostMatches(pattern, host string) bool {
	if domain, isWildcard := strings.CutPrefix(pattern, wildcardPrefix); isWildcard {
		name, found := strings.CutSuffix(host, "."+domain)
		return found && name != "" && !isIPAddress(host)
	}
	return pattern == host
}

func isIPAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}
