// Package serving reads from a site's configuration how clients reach its registry.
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

// URLs returns the addresses under which clients reach the site's registry. An embedded registry has none if
// it serves plain HTTP to its own machine, or if its certificate names no host.
func URLs(cfg *config.Config) (urls []string) {
	registry := cfg.Registry
	if registry.Type != "embedded" {
		return strings.Fields(registry.URL)
	}
	listenHost, port, _ := net.SplitHostPort(registry.Listen)
	machineHost, _, _ := net.SplitHostPort(cmp.Or(cfg.Fabric.Advertise, cfg.Fabric.Listen))
	if hosts.Valid(origin.Host(listenHost)) { // otherwise it listens on all addresses
		machineHost = listenHost
	}
	certs, _ := ReadCertificates(CertFile(cfg)) // the agent does not start with a broken file
	if len(certs) == 0 {
		if !hosts.Remote(machineHost) {
			return nil
		}
		return []string{"http://" + net.JoinHostPort(machineHost, port)}
	}
	for _, host := range hosts.Of(certs[0]) {
		if strings.HasPrefix(host, "*.") && certs[0].VerifyHostname(machineHost) == nil {
			host = machineHost
		}
		host = origin.Host(host)
		if hosts.Valid(host) {
			urls = append(urls, "https://"+strings.TrimSuffix(net.JoinHostPort(host, port), ":443"))
		}
	}
	return urls[:min(len(urls), hosts.Max)]
}

// ClientURL returns the first of URLs that other machines can use, or "".
func ClientURL(cfg *config.Config) string {
	for _, u := range URLs(cfg) {
		if hosts.Remote(hosts.OfURL(u)) {
			return u
		}
	}
	return ""
}

// DescribeClients says who can pull from an embedded registry. It is empty for other registries, and if nobody can.
func DescribeClients(cfg *config.Config) string {
	r, urls := cfg.Registry, strings.Join(URLs(cfg), ", ")
	switch listen, _, _ := net.SplitHostPort(r.Listen); {
	case r.Type != "embedded":
	case !hosts.Remote(listen):
		return "only this machine can pull, from " + r.Listen + "; for clusters, see --registry-host in docs/embedded.md"
	case urls != "" && r.Auth.Enabled() && !r.Auth.AnonymousPull:
		return "clients with a login can pull from " + urls
	case urls != "" && r.Auth.Enabled() && r.Auth.Htpasswd == "":
		return "anybody on this network can pull from " + urls + "; a push needs a user's certificate, or registry.auth.htpasswd"
	case urls != "":
		return "anybody on this network can pull from " + urls
	}
	return ""
}

// Authorities returns the authorities that clients of the site's registry must trust, as far as the
// configuration names them.
func Authorities(cfg *config.Config) ([]*x509.Certificate, error) {
	switch file := CertFile(cfg); {
	case cfg.Registry.Type != "embedded":
		return ReadCertificates(cfg.Registry.CAFile)
	case file != "" && file == cfg.TLS.Cert:
		return ReadCertificates(cfg.TLS.CA)
	default:
		chain, err := ReadCertificates(file)
		return slices.DeleteFunc(chain, func(c *x509.Certificate) bool { return !slices.Equal(c.RawIssuer, c.RawSubject) }), err
	}
}

// CertFile returns the certificate that has the hosts of the embedded registry; "": it serves plain HTTP.
func CertFile(cfg *config.Config) string {
	if cfg.Registry.Auth.Enabled() {
		return cmp.Or(cfg.Registry.TLS.Cert, cfg.TLS.Cert)
	}
	return cfg.Registry.TLS.Cert
}

// ReadCertificates returns the certificates in a file, and skips everything else there. Without a name there are none.
func ReadCertificates(file string) (certs []*x509.Certificate, err error) {
	if file == "" {
		return nil, nil
	}
	content, err := files.ReadFile(file)
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
			certs = append(certs, cert)
		}
	}
	return certs, err
}
