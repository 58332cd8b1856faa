// Package serving derives from a site's configuration how clients reach the site's registry.
package serving

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"net"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/pkg/config"
)

// URLs returns the addresses under which clients reach the site's registry:
//
//   - For an external registry, it returns the configured URL, if there is one.
//   - For the embedded registry with plain HTTP, it returns the machine's host, unless that host is only local.
//   - For the embedded registry with TLS, it returns the hosts that the certificate names, which may be none.
func URLs(cfg *config.Config) []string {
	if cfg.Registry.Type != "embedded" {
		return strings.Fields(cfg.Registry.URL) // a list of one URL, or an empty list
	}

	machineHost, port := embeddedAddress(cfg)
	// The error is ignored, because the agent does not start with an unreadable file.
	chain, _ := ReadCertificates(CertFile(cfg))
	if len(chain) > 0 {
		return certificateURLs(chain[0], machineHost, port)
	}

	if !hosts.IsRemote(machineHost) {
		return nil
	}
	return []string{"http://" + net.JoinHostPort(machineHost, port)}
}

// embeddedAddress returns the host and the port on which the embedded registry listens. If it listens on all
// addresses, as with ":5000", the host is the one under which other agents reach this machine.
func embeddedAddress(cfg *config.Config) (host, port string) {
	listenHost, port, _ := net.SplitHostPort(cfg.Registry.Listen)
	if hosts.Valid(origin.Host(listenHost)) {
		return listenHost, port
	}

	agentHost, _, _ := net.SplitHostPort(cmp.Or(cfg.Fabric.Advertise, cfg.Fabric.Listen))
	return agentHost, port
}

// certificateURLs returns a URL for each host that a certificate names, but at most hosts.Max.
func certificateURLs(cert *x509.Certificate, machineHost, port string) (urls []string) {
	for _, host := range hosts.Of(cert) {
		// A wildcard is no address. Use the machine's own host instead, if the certificate is valid for it.
		if strings.HasPrefix(host, "*.") && cert.VerifyHostname(machineHost) == nil {
			host = machineHost
		}

		normalized := origin.Host(host)
		if hosts.Valid(normalized) {
			address := strings.TrimSuffix(net.JoinHostPort(normalized, port), ":443")
			urls = append(urls, "https://"+address)
		}
	}
	return urls[:min(len(urls), hosts.Max)]
}

// ClientURL returns the first result of URLs that other machines can use, or "" if there is none.
func ClientURL(cfg *config.Config) string {
	for _, u := range URLs(cfg) {
		if hosts.IsRemote(hosts.OfURL(u)) {
			return u
		}
	}
	return ""
}

// DescribeClients returns a sentence about who can pull from the embedded registry. It returns "" for other
// registries, and if the registry listens for other machines but has no URL.
func DescribeClients(cfg *config.Config) string {
	registry := cfg.Registry
	urls := strings.Join(URLs(cfg), ", ")
	listenHost, _, _ := net.SplitHostPort(registry.Listen)

	switch {
	case registry.Type != "embedded":
		return ""
	case !hosts.IsRemote(listenHost):
		return "only this machine can pull, from " + registry.Listen + "; for clusters, see --registry-host in docs/install/embedded.md"
	case urls == "":
		return ""
	}

	hasLogins := registry.Auth.Enabled()
	if hasLogins && !registry.Auth.AnonymousPull {
		return "clients with a login can pull from " + urls
	}
	hasPasswords := registry.Auth.Htpasswd != "" // without them, a user can log in only with a certificate
	if hasLogins && !hasPasswords {
		return "anybody on this network can pull from " + urls + "; a push needs a user's certificate, or registry.auth.htpasswd"
	}
	return "anybody on this network can pull from " + urls
}

// Authorities returns the certificate authorities that clients of the site's registry must trust, as far as
// the configuration contains them.
func Authorities(cfg *config.Config) ([]*x509.Certificate, error) {
	file := CertFile(cfg)
	switch {
	case cfg.Registry.Type != "embedded":
		return ReadCertificates(cfg.Registry.CAFile)
	case file != "" && file == cfg.TLS.Cert: // the registry uses the agent's own certificate
		return ReadCertificates(cfg.TLS.CA)
	default:
		// The authorities are the self-signed certificates of the registry's chain.
		chain, err := ReadCertificates(file)
		hasOtherIssuer := func(c *x509.Certificate) bool { return !slices.Equal(c.RawIssuer, c.RawSubject) }
		return slices.DeleteFunc(chain, hasOtherIssuer), err
	}
}

// CertFile returns the path of the certificate that the embedded registry serves, or "" if the registry serves
// plain HTTP. If the registry has logins but no certificate of its own, it serves the agent's certificate.
func CertFile(cfg *config.Config) string {
	if cfg.Registry.Auth.Enabled() {
		return cmp.Or(cfg.Registry.TLS.Cert, cfg.TLS.Cert)
	}
	return cfg.Registry.TLS.Cert
}

// ReadCertificates returns the certificates in a PEM file, and skips everything else in it. It fails only if
// the file can't be read. It returns nil if the path is "".
func ReadCertificates(file string) (certs []*x509.Certificate, err error) {
	if file == "" {
		return nil, nil
	}

	content, err := files.ReadFile(file)
	if err != nil {
		return nil, err
	}

	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			certs = append(certs, cert)
		}
	}
	return certs, nil
}
