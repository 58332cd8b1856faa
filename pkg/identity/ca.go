package identity

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"github.com/fanout-io/fanout/internal/auth/validity"
)

// Names of the files that InitCA and Issue write.
const (
	CACertFile = "ca.crt"
	CAKeyFile  = "ca.key"
	CertFile   = "tls.crt"
	KeyFile    = "tls.key"
)

const (
	// CATTL is how long an authority created by InitCA is valid.
	CATTL = 10 * 365 * 24 * time.Hour
	// DefaultTTL is how long an issued certificate is valid, unless the authority ends earlier.
	DefaultTTL = 365 * 24 * time.Hour
)

// IssueOptions are the options of Issue.
type IssueOptions struct {
	// TTL is the lifetime of the certificate. 0 means DefaultTTL, or less if the authority expires earlier.
	TTL time.Duration
	// DNS and IPs are additional host names and addresses, for clients that check them. fanout itself does
	// not.
	DNS []string
	IPs []net.IP
	// OutDir is the directory for tls.crt, tls.key and ca.crt. It is created if it is missing.
	OutDir string
}

// InitCA creates a self-signed authority, and writes it to the files ca.crt and ca.key in dir. It does not
// overwrite files: if one of them exists, the error wraps ErrExists.
func InitCA(dir, trustDomain string) error {
	td, err := parseTrustDomain(trustDomain)
	if err != nil {
		return fmt.Errorf("making CA: %w", err)
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("making CA: %w", err)
	}
	for _, name := range []string{CAKeyFile, CACertFile} {
		path := filepath.Join(dir, name)
		_, err := os.Lstat(path)
		if err == nil {
			return fmt.Errorf("making CA: %s %w; it is not overwritten, choose another directory", path, ErrExists)
		}
		if !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("making CA: %w", err)
		}
	}

	key, keyPEM, err := newKey()
	if err != nil {
		return fmt.Errorf("making CA: %w", err)
	}
	tmpl, err := caTemplate(td, time.Now())
	if err != nil {
		return fmt.Errorf("making CA: %w", err)
	}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, key.Public(), key)
	if err != nil {
		return fmt.Errorf("making CA: %w", err)
	}

	// Write the key first, so that a certificate never exists without its key. If two calls run concurrently,
	// one of them fails here.
	if err := writeNew(filepath.Join(dir, CAKeyFile), keyPEM, 0o600); err != nil {
		return fmt.Errorf("making CA: %w", err)
	}
	if err := writeNew(filepath.Join(dir, CACertFile), certPEM(der), 0o644); err != nil {
		return fmt.Errorf("making CA: %w", err)
	}
	return nil
}

// caTemplate returns the template for the certificate of a new authority.
//
// The path length is not limited, because each rotation makes the chain longer. The nodes of a cluster keep
// trusting the authority with which they were set up, and must still accept that longer chain.
func caTemplate(td spiffeid.TrustDomain, now time.Time) (*x509.Certificate, error) {
	serial, err := newSerial(now)
	if err != nil {
		return nil, err
	}
	return &x509.Certificate{
		SerialNumber:          serial,
		Subject:               pkix.Name{CommonName: "fanout CA of " + td.Name()},
		NotBefore:             validity.Start(now, now.Add(CATTL)),
		NotAfter:              now.Add(CATTL),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		URIs:                  []*url.URL{td.ID().URL()},
	}, nil
}

// Issue creates a key and a certificate for id, signed by the authority in caDir. It writes them to
// opts.OutDir, together with the authority's certificate. To renew a certificate, issue it again to the same
// directory.
func Issue(caDir string, id ID, opts IssueOptions) error {
	if err := id.Validate(); err != nil {
		return fmt.Errorf("issuing certificate: %w", err)
	}
	if opts.OutDir == "" {
		return errors.New("issuing certificate: no directory given to write it to")
	}

	now := time.Now()
	ca, err := loadCA(caDir, trustDomainFromCert, now)
	if err != nil {
		return fmt.Errorf("issuing certificate: %w", err)
	}
	notAfter, err := expiryFor(ca.cert, now, opts.TTL)
	if err != nil {
		return fmt.Errorf("issuing certificate: %w", err)
	}
	caFileContent, err := caFileForOutDir(opts.OutDir, ca)
	if err != nil {
		return fmt.Errorf("issuing certificate: %w", err)
	}

	key, keyPEM, err := newKey()
	if err != nil {
		return fmt.Errorf("issuing certificate: %w", err)
	}
	der, err := signIdentity(ca, id, opts, key.Public(), now /* issuedAt */, now, notAfter)
	if err != nil {
		return fmt.Errorf("issuing certificate: %w", err)
	}
	chainPEM := append(certPEM(der), EncodePEM(ca.intermediates())...)

	if err := writeIssued(opts.OutDir, caFileContent, keyPEM, chainPEM); err != nil {
		return fmt.Errorf("issuing certificate: %w", err)
	}
	return nil
}

// writeIssued writes ca.crt, tls.key and tls.crt to dir, which it creates if necessary.
func writeIssued(dir string, caPEM, keyPEM, chainPEM []byte) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}

	// The files are replaced one after another, so a reader may see the new key with the old certificate. A
	// Source then keeps its previous pair, and reads the files again later.
	outFiles := []struct {
		name string
		data []byte
		mode os.FileMode
	}{
		{CACertFile, caPEM, 0o644},
		{KeyFile, keyPEM, 0o600},
		{CertFile, chainPEM, 0o644},
	}
	for _, f := range outFiles {
		if err := writeFile(filepath.Join(dir, f.name), f.data, f.mode); err != nil {
			return err
		}
	}
	return nil
}

// authority contains the certificates and the key of a certificate authority, as read from ca.crt and ca.key.
type authority struct {
	cert        *x509.Certificate   // the issuing certificate
	certsPEM    []byte              // the content of ca.crt
	certs       []*x509.Certificate // all certificates of ca.crt, beginning with cert
	key         crypto.Signer       // the private key of cert
	trustDomain spiffeid.TrustDomain
}

// intermediates returns the authority's certificates that are not self-signed. They link the certificates that
// it issues to the authorities that sites trust.
func (a *authority) intermediates() []*x509.Certificate {
	return slices.DeleteFunc(slices.Clone(a.certs), isSelfSigned)
}

func isSelfSigned(c *x509.Certificate) bool { return c.CheckSignatureFrom(c) == nil }

// trustDomainFromCert tells loadCA to accept the trust domain that the authority's certificate names.
const trustDomainFromCert = ""

// loadCA reads the authority in dir, which must be valid at now. trustDomain may be empty if the authority's
// certificate names it.
func loadCA(dir, trustDomain string, now time.Time) (*authority, error) {
	certPath := filepath.Join(dir, CACertFile)
	certBytes, err := readPEM("CA", certPath)
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%s has no CA; create one with: fanoutctl ca init --dir %s "+
				"--trust-domain NAME: %w", dir, dir, err)
		}
		return nil, err
	}

	pair, err := loadCAKeyPair(dir, certPath, certBytes)
	if err != nil {
		return nil, err
	}
	return newAuthority(certPath, certBytes, pair, trustDomain, now)
}

// loadCAKeyPair finds the key in dir that belongs to the authority's certificate. certBytes is the content of
// the certificate file, and certPath is that file's name, for use in errors.
func loadCAKeyPair(dir, certPath string, certBytes []byte) (tls.Certificate, error) {
	keyPath := filepath.Join(dir, CAKeyFile)
	keyBytes, readErr := readPEM("CA key", keyPath)
	if readErr != nil {
		return pairWithNextKey(dir, certBytes, readErr)
	}

	pair, err := tls.X509KeyPair(certBytes, keyBytes)
	if err != nil {
		mismatch := fmt.Errorf("CA %s and %s: %w: %w", certPath, keyPath, ErrKeyMismatch, err)
		return pairWithNextKey(dir, certBytes, mismatch)
	}
	return pair, nil
}

// pairWithNextKey pairs the authority's certificate with the key in nextKeyFile. That file has the matching key
// if the replacement of the authority (replaceCA) was interrupted. If it has not, pairWithNextKey returns keyErr,
// the reason why ca.key could not be used.
func pairWithNextKey(dir string, certBytes []byte, keyErr error) (tls.Certificate, error) {
	keyBytes, err := readPEM("CA key", filepath.Join(dir, nextKeyFile))
	if err != nil {
		return tls.Certificate{}, keyErr
	}
	pair, err := tls.X509KeyPair(certBytes, keyBytes)
	if err != nil {
		return tls.Certificate{}, keyErr
	}
	return pair, nil
}

// newAuthority checks that a key pair is an authority of the trust domain that is valid at now, and returns
// that authority. certBytes is the content of its certificate file, and certPath is that file's name, for use
// in errors.
func newAuthority(
	certPath string, certBytes []byte, pair tls.Certificate, trustDomain string, now time.Time,
) (*authority, error) {
	cert, err := x509.ParseCertificate(pair.Certificate[0])
	if err != nil {
		return nil, fmt.Errorf("CA %s: %w", certPath, err)
	}

	key, ok := pair.PrivateKey.(crypto.Signer)
	switch {
	case !ok:
		return nil, fmt.Errorf("the key of CA %s cannot sign", certPath)
	case !cert.IsCA:
		return nil, fmt.Errorf("%s is not the certificate of an authority", certPath)
	}

	domainName, err := trustDomainOfCA(cert, certPath, trustDomain)
	if err != nil {
		return nil, err
	}
	td, err := parseTrustDomain(domainName)
	if err != nil {
		return nil, fmt.Errorf("CA %s: %w", certPath, err)
	}

	all, err := parseCerts(certBytes)
	if err != nil {
		return nil, fmt.Errorf("CA %s: %w", certPath, err)
	}
	if err := checkTimes(cert, now); err != nil {
		return nil, fmt.Errorf("CA %s: %w", certPath, err)
	}
	return &authority{cert: cert, certsPEM: certBytes, certs: all, key: key, trustDomain: td}, nil
}

// trustDomainOfCA returns the trust domain of an authority. Its certificate or the caller (expected) must name
// one. If both do, they must agree. certPath is for use in errors.
func trustDomainOfCA(cert *x509.Certificate, certPath, expected string) (string, error) {
	if namesDomain := len(cert.URIs) == 1; !namesDomain {
		if expected == trustDomainFromCert {
			return "", fmt.Errorf("CA %s names no trust domain (a single URI spiffe://NAME)", certPath)
		}
		return expected, nil
	}

	td, err := spiffeid.TrustDomainFromURI(cert.URIs[0])
	if err != nil {
		return "", fmt.Errorf("CA %s: %w", certPath, err)
	}
	if expected != trustDomainFromCert && td.Name() != expected {
		return "", fmt.Errorf("CA %s is of trust domain %q, want %q: %w", certPath, td.Name(), expected, ErrTrustDomain)
	}
	return td.Name(), nil
}

// expiryFor returns when a certificate expires that ca issues at now. A ttl of 0 means DefaultTTL, shortened
// if the authority expires earlier. Any other ttl that outlasts the authority is an error.
func expiryFor(ca *x509.Certificate, now time.Time, ttl time.Duration) (time.Time, error) {
	switch {
	case ttl < 0:
		return time.Time{}, fmt.Errorf("time to live %s is negative", ttl)
	case ttl == 0:
		if notAfter := now.Add(DefaultTTL); notAfter.Before(ca.NotAfter) {
			return notAfter, nil
		}
		return ca.NotAfter, nil
	case now.Add(ttl).After(ca.NotAfter):
		return time.Time{}, fmt.Errorf("time to live %s is longer than the CA's own, which ends at %s", ttl,
			ca.NotAfter.Format(time.RFC3339))
	}
	return now.Add(ttl), nil
}

// caFileForOutDir checks that dir may receive a certificate of ca, and returns the content for dir's ca.crt.
// The result depends on the ca.crt that dir has now:
//   - If the file is missing, or contains a predecessor of ca, the result is ca's own file.
//   - If the file contains ca, it stays unchanged. It may also contain other authorities during a change of
//     authority.
//   - If the file contains only unrelated authorities, the error wraps ErrExists.
//
// It is also an error if dir contains the key of an authority.
func caFileForOutDir(dir string, ca *authority) ([]byte, error) {
	if _, err := os.Lstat(filepath.Join(dir, CAKeyFile)); err == nil {
		return nil, fmt.Errorf("%s holds a CA; write certificates to another directory", dir)
	}

	path := filepath.Join(dir, CACertFile)
	existingPEM, err := readPEM("CA", path)
	if errors.Is(err, fs.ErrNotExist) {
		return ca.certsPEM, nil
	}
	if err != nil {
		return nil, err
	}

	certs, err := parseCerts(existingPEM)
	if err != nil {
		return nil, fmt.Errorf("CA %s: %w", path, err)
	}
	for _, c := range certs {
		if c.Equal(ca.cert) {
			return existingPEM, nil
		}
	}
	// Adopt returns those of ca's authorities that a site which trusts certs would accept.
	if hasPredecessor := len(Adopt(ca.certs, certs)) > 0; hasPredecessor {
		return ca.certsPEM, nil // the authority was rotated since the file was written
	}
	return nil, fmt.Errorf("%s %w and holds other authorities; append this one to it or move it away", path,
		ErrExists)
}

// signIdentity signs a certificate with the SPIFFE ID of id and the hosts of opts, for use by both TLS servers
// and clients. It returns the certificate in DER. issuedAt is recorded in the serial number, and the
// certificate is valid from about now until notAfter.
func signIdentity(
	ca *authority, id ID, opts IssueOptions, pub crypto.PublicKey, issuedAt, now, notAfter time.Time,
) ([]byte, error) {
	uri, err := id.URI(ca.trustDomain.Name())
	if err != nil {
		return nil, err
	}
	u, err := url.Parse(uri)
	if err != nil {
		return nil, err
	}

	return signLeaf(ca, &x509.Certificate{
		Subject:     pkix.Name{CommonName: cmp.Or(id.Site, id.User)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		URIs:        []*url.URL{u},
		DNSNames:    opts.DNS,
		IPAddresses: opts.IPs,
	}, pub, issuedAt, now, notAfter)
}

// signLeaf completes a template, and signs it as the certificate for the key pub. issuedAt is recorded in the
// serial number. The certificate is valid from shortly before now until notAfter, but only while the authority
// is valid.
func signLeaf(
	ca *authority, template *x509.Certificate, pub crypto.PublicKey, issuedAt, now, notAfter time.Time,
) (der []byte, err error) {
	if template.SerialNumber, err = newSerial(issuedAt); err != nil {
		return nil, err
	}

	template.NotBefore = validity.Start(now, notAfter)
	template.NotAfter = notAfter
	if template.NotBefore.Before(ca.cert.NotBefore) {
		template.NotBefore = ca.cert.NotBefore
	}
	if template.NotAfter.After(ca.cert.NotAfter) {
		template.NotAfter = ca.cert.NotAfter
	}

	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.BasicConstraintsValid = true
	return x509.CreateCertificate(rand.Reader, template, ca.cert, pub, ca.key)
}

// newKey generates an ECDSA P-256 key, and returns it together with its PEM encoding.
func newKey() (*ecdsa.PrivateKey, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}

	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	return key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

func certPEM(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}
