package identity

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"

	"github.com/fanout-io/fanout/internal/names/hosts"
)

// A site's certificate is valid for days, but its registry must serve also while the site is cut off for months. So
// each renewal brings a second certificate, with the same key and hosts. It has no identity, and no agent accepts it.

// registrySuffix follows the name of the site's certificate in that of the registry's.
const registrySuffix = ".registry"

// IssueForRegistry returns a certificate for the registry of the site that has a certificate (DER).
func (a *Authority) IssueForRegistry(site *x509.Certificate) ([]byte, error) {
	now := a.env.Now()
	return signLeaf(a.authority, &x509.Certificate{
		Subject:     site.Subject,
		DNSNames:    site.DNSNames,
		IPAddresses: site.IPAddresses,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}, site.PublicKey, now, now, now.Add(max(DefaultTTL, site.NotAfter.Sub(now))))
}

// RegistryCertificate returns the certificate with which the site's registry serves. separate is false if that is the
// site's own, because there is none from IssueForRegistry that fits it.
func (s *Source) RegistryCertificate() (_ *tls.Certificate, separate bool) {
	cur := s.current()
	if cur.registryCert == nil {
		return &cur.cert, false
	}
	return cur.registryCert, true
}

// RenewForRegistry stores and uses a certificate from IssueForRegistry.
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

// parseRegistryCert returns the certificate in a file with the site's key and chain. It is nil unless it has the site's key,
// hosts and authority, and is valid for at least as long.
func (l *loadedIdentity) parseRegistryCert(content []byte) *tls.Certificate {
	certs, err := parseCerts(content)
	if err != nil {
		return nil
	}
	cert := certs[0]
	site := l.cert.Leaf
	hasSignedBoth := func(by *x509.Certificate) bool {
		return site.CheckSignatureFrom(by) == nil && cert.CheckSignatureFrom(by) == nil
	}
	intermediates, _ := x509.ParseCertificates(slices.Concat(l.cert.Certificate[1:]...)) // they were parsed before
	if !bytes.Equal(KeySum(cert), KeySum(site)) || !slices.Equal(hosts.Of(cert), hosts.Of(site)) ||
		cert.NotAfter.Before(site.NotAfter) || !slices.ContainsFunc(append(intermediates, l.bundle.X509Authorities()...), hasSignedBoth) {
		return nil
	}
	return &tls.Certificate{
		Certificate: append([][]byte{cert.Raw}, l.cert.Certificate[1:]...),
		PrivateKey:  l.cert.PrivateKey,
		Leaf:        cert,
	}
}
