// Package hosts checks and compares the host names and IP addresses under which clients reach a registry.
package hosts

import (
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

const (
	// Max is the largest number of hosts that one registry can have.
	Max = 16
	// maxLength is the length of the longest DNS name.
	maxLength = 253
	// label matches the part of a DNS name between two dots.
	label = `[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?`
)

var dnsName = regexp.MustCompile(`^(` + label + `\.)*` + label + `$`)

// Valid reports whether a host can be used in the name of an image. The host must already be normalized by
// origin.Host, that is, in lower-case ASCII and without a trailing dot.
func Valid(host string) bool {
	if ip := net.ParseIP(host); ip != nil {
		return !ip.IsUnspecified()
	}

	// A text of only digits and dots, such as 10.0.0.256, is an invalid IP address and not a name.
	isNumeric := strings.Trim(host, "0123456789.") == ""
	return len(host) <= maxLength && dnsName.MatchString(host) && !isNumeric
}

// Parse validates a list of hosts that a user has written. It returns them normalized by origin.Host, without
// duplicates.
func Parse(list []string) (out []string, err error) {
	if len(list) > Max {
		return nil, fmt.Errorf("%d hosts are too many; a registry can have %d", len(list), Max)
	}

	for _, text := range list {
		host := origin.Host(strings.TrimSpace(text))
		if !Valid(host) {
			return nil, fmt.Errorf("%q is not the name or the IP address of a machine; write it without a scheme, a port "+
				"or a wildcard, such as registry.example.com", phrase.Clip(text, maxLength))
		}
		if !slices.Contains(out, host) {
			out = append(out, host)
		}
	}
	return out, nil
}

// Of returns the hosts of a certificate: its names, then its IP addresses.
func Of(cert *x509.Certificate) []string {
	out := slices.Clone(cert.DNSNames)
	for _, ip := range cert.IPAddresses {
		out = append(out, ip.String())
	}
	return out
}

// OfURL returns the host of a URL, normalized by origin.Host. It returns "" if the URL is invalid.
func OfURL(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return origin.Host(u.Hostname())
}

// Split separates names from IP addresses.
func Split(list []string) (names []string, ips []net.IP) {
	for _, host := range list {
		if ip := net.ParseIP(host); ip != nil {
			ips = append(ips, ip)
		} else {
			names = append(names, host)
		}
	}
	return names, ips
}

// IsRemote reports whether a host can lead to another machine, that is, whether it is neither localhost nor a
// loopback address.
func IsRemote(host string) bool {
	if host == "localhost" || strings.HasSuffix(host, ".localhost") {
		return false
	}
	return !net.ParseIP(host).IsLoopback()
}
