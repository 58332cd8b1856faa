package identity

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"

	"github.com/fanout-io/fanout/internal/names/hosts"
)

// A site's certificate may be valid for only days, but its embedded registry must keep serving while the site
// is cut off for months. So each renewal also brings a second, long-lived certificate with the same key and
// hosts. That certificate contains no SPIFFE ID, so no agent accepts it as the identity of a peer.

// registrySuffix is appended to the file name of the site's certificate to form the file name of the
// registry's certificate.
const registrySuffix = ".registry"

// IssueForRegistry issues the certificate for a site's embedded registry, and returns it in DER. It has the
// key and the hosts of the site's certificate. It is valid for DefaultTTL, or as long as the site's
// certificate if that is longer.
func (a *Authority) IssueForRegistry(site *x509.Certificate) ([]byte, error) {
	now := a.env.Now()
	template := &x509.Certificate{
		Subject:     site.Subject,
		DNSNames:    site.DNSNames,
		IPAddresses: site.IPAddresses,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	ttl := max(DefaultTTL, site.NotAfter.Sub(now))
	return signLeaf(a.authority, template, site.PublicKey, now /* issuedAt */, now, now.Add(ttl))
}

// RegistryCertificate returns the certificate that the site's registry presents to its clients. That is the
// certificate from IssueForRegistry, and separate is true. If that certificate is missing or does not match
// the site's certificate, the result is the site's certificate, and separate is false.
func (s *Source) RegistryCertificate() (_ *tls.Certificate, separate bool) {
	cur := s.refreshed()
	if cur.registryCert == nil {
		return &cur.cert, false
	}
	return cur.registryCert, true
}

// RenewForRegistry checks a certificate from IssueForRegistry, stores it beside the site's certificate, and
// starts to use it.
func (s *Source) RenewForRegistry(der []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.loaded.parseRegistryCert(certPEM(der)) == nil {
		return errors.New("headquarters sent no valid certificate for the registry")
	}
	if err := writeFile(s.files.Cert+registrySuffix, certPEM(der), 0o644); err != nil {
		return err
	}
	_, err := s.reload()
	return err
}

// parseRegistryCert parses the PEM file of the registry's certificate, and combines the certificate with the
// site's private key and chain. It returns nil unless the certificate has the same key, hosts and authority as
// the site's certificate, and is valid for at least as long.
func (l *loadedIdentity) parseRegistryCert(content []byte) *tls.Certificate {
	certs, err := parseCerts(content)
	if err != nil {
		return nil
	}

	cert := certs[0]
	site := l.cert.Leaf
	if !bytes.Equal(KeySum(cert), KeySum(site)) || !slices.Equal(hosts.Of(cert), hosts.Of(site)) {
		return nil
	}
	if cert.NotAfter.Before(site.NotAfter) {
		return nil
	}

	if !l.hasSameIssuer(cert) {
		return nil
	}

	return &tls.Certificate{
		Certificate: append([][]byte{cert.Raw}, l.cert.Certificate[1:]...),
		PrivateKey:  l.cert.PrivateKey,
		Leaf:        cert,
	}
}

// hasSameIssuer reports whether one authority has signed both cert and the site's certificate. That may be a
// trusted authority, or an intermediate one from the site's chain.
func (l *loadedIdentity) hasSameIssuer(cert *x509.Certificate) bool {
	// This can't fail, since the chain was parsed when it was loaded.
	intermediates, _ := x509.ParseCertificates(slices.Concat(l.cert.Certificate[1:]...))
	for _, ca := range append(intermediates, l.bundle.X509Authorities()...) {
		if l.cert.Leaf.CheckSignatureFrom(ca) == nil && cert.CheckSignatureFrom(ca) == nil {
			return true
		}
	}
	return false
}
