package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/hosts"
)

const (
	// RetiredFile has the authorities that nobody trusts any more, except to renew the certificates that they
	// have issued.
	RetiredFile = "retired.crt"
	// nextKeyFile is the new key while RotateCA replaces the old one.
	nextKeyFile = "ca.key.next"
)

// Authority issues certificates for running agents. ca.crt has the issuing certificate first, then those
// between it and the trusted ones, and all trusted ones, which have signed themselves.
type Authority struct {
	*authority
	env       *env.Env
	changedAt time.Time
	retired   []*x509.Certificate
}

// LoadAuthority reads the authority in a directory that InitCA has created, or into which an intermediate
// authority was put.
func LoadAuthority(dir, trustDomain string) (*Authority, error) {
	return loadAuthority(nil, dir, trustDomain)
}

// LoadAuthority loads an authority with the trust domain and the clock of this identity.
func (s *Source) LoadAuthority(dir string) (*Authority, error) {
	return loadAuthority(s.files.Env, dir, s.files.TrustDomain)
}

func loadAuthority(e *env.Env, dir, trustDomain string) (*Authority, error) {
	fi, err := os.Stat(filepath.Join(dir, CACertFile))
	if err != nil {
		return nil, fmt.Errorf("loading authority: %w", err)
	}
	ca, err := loadCA(dir, trustDomain, e.Now())
	if err != nil {
		return nil, fmt.Errorf("loading authority: %w", err)
	}
	a := &Authority{authority: ca, env: e, changedAt: fi.ModTime()}
	file := filepath.Join(dir, RetiredFile)
	retiredPEM, err := readPEM("retired CA", file)
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err == nil {
		a.retired, err = parseCerts(retiredPEM)
	}
	if err != nil {
		return nil, fmt.Errorf("loading authority: %s: %w", file, err)
	}
	return a, nil
}

// Changed returns when the files of the authority were changed.
func (a *Authority) Changed() time.Time { return a.changedAt }

// Key returns the ID of the key that signs. The certificates that it signed name it as their authority.
func (a *Authority) Key() []byte { return a.cert.SubjectKeyId }

// Certificates returns the certificates of ca.crt.
func (a *Authority) Certificates() []*x509.Certificate { return slices.Clone(a.certs) }

// Issue signs a certificate for a key, as of a time, and returns it with those that connect it to a trusted
// one. It ends with the authority at the latest.
func (a *Authority) Issue(id ID, key crypto.PublicKey, at time.Time, ttl time.Duration) ([]*x509.Certificate, error) {
	return a.IssueWithHosts(id, nil, key, at, ttl)
}

// IssueWithHosts is Issue for a certificate that also has host names or IP addresses.
func (a *Authority) IssueWithHosts(
	id ID, hostList []string, key crypto.PublicKey, at time.Time, ttl time.Duration,
) ([]*x509.Certificate, error) {
	return a.issue(id, hostList, key, at, at, ttl)
}

// Renew is Issue for the key and the hosts of an earlier certificate. The new one counts as issued when that one was. So a
// revocation that headquarters learns only later, as after a restore, covers it too.
func (a *Authority) Renew(id ID, old *x509.Certificate, at time.Time, ttl time.Duration) ([]*x509.Certificate, error) {
	return a.issue(id, hosts.Of(old), old.PublicKey, IssuedAt(old), at, ttl)
}

func (a *Authority) issue(id ID, hostList []string, key crypto.PublicKey, issuedAt, now time.Time, ttl time.Duration) ([]*x509.Certificate, error) {
	names, ips := hosts.Split(hostList)
	der, err := signIdentity(a.authority, id, IssueOptions{DNS: names, IPs: ips}, key, issuedAt, now, now.Add(ttl))
	if err != nil {
		return nil, fmt.Errorf("issuing certificate: %w", err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("issuing certificate: %w", err)
	}
	return append([]*x509.Certificate{leaf}, a.intermediates()...), nil
}

// Verify returns the ID in a certificate that this authority or an earlier one has issued. It may have ended.
func (a *Authority) Verify(chain []*x509.Certificate) (ID, error) {
	if len(chain) == 0 {
		return ID{}, fmt.Errorf("%w: there is none", ErrUntrusted)
	}
	id, td, err := CertID(chain[0])
	if err != nil {
		return ID{}, err
	}
	if td != a.trustDomain.Name() {
		return ID{}, fmt.Errorf("%w: %q, want %q", ErrTrustDomain, td, a.trustDomain.Name())
	}
	bundle := x509bundle.FromX509Authorities(a.trustDomain, append(Trusted(a.certs), a.retired...))
	return id, verifyChain(chain, bundle, capAtExpiry(chain[0], verificationTime(a.env, chain[0])))
}

// capAtExpiry returns now, or the end of a certificate if that was earlier.
func capAtExpiry(c *x509.Certificate, now time.Time) time.Time {
	if now.After(c.NotAfter) {
		return c.NotAfter
	}
	return now
}

// Trusted returns those of an authority's certificates that sites trust: all that have signed themselves, or
// the issuing one if there is none.
func Trusted(certs []*x509.Certificate) []*x509.Certificate {
	out := slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool { return !isSelfSigned(c) })
	if len(out) == 0 && len(certs) > 0 {
		out = certs[:1]
	}
	return out
}

// Adopt returns the authorities that a site trusts after an agent told it about some: of those that sites trust,
// the ones that it trusts already, and the ones that these have signed, directly or through others.
func Adopt(received, trusted []*x509.Certificate) []*x509.Certificate {
	keys := map[string]bool{}
	for _, c := range append(signedBy(received, trusted), trusted...) {
		keys[string(KeySum(c))] = true
	}
	return slices.DeleteFunc(Trusted(received), func(c *x509.Certificate) bool { return !keys[string(KeySum(c))] })
}

// EncodePEM returns the content of a file with certificates.
func EncodePEM(certs []*x509.Certificate) (out []byte) {
	for _, c := range certs {
		out = append(out, certPEM(c.Raw)...)
	}
	return out
}

// OwnKey returns the private key in a file, which it creates if it is missing.
func OwnKey(file string) (*ecdsa.PrivateKey, error) {
	_, newKeyPEM, err := newKey()
	if err != nil {
		return nil, err
	}
	if err := writeNew(file, newKeyPEM, 0o600); err != nil && !errors.Is(err, ErrExists) {
		return nil, err
	}
	data, err := readPEM("key", file)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(data)
	if block == nil {
		return nil, fmt.Errorf("%s has no private key", file)
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	ecdsaKey, ok := key.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("%s has a %T; want one for ECDSA", file, key)
	}
	return ecdsaKey, nil
}

// KeySum returns the SHA-256 checksum of a certificate's public key (SubjectPublicKeyInfo).
func KeySum(c *x509.Certificate) []byte {
	sum := sha256.Sum256(c.RawSubjectPublicKeyInfo)
	return sum[:]
}

// verifyChain verifies a certificate against the authorities of a bundle. An authority that one of them has
// signed counts as well, whatever depth that one allows: so a site that was away while the authority was
// changed recognises the others.
func verifyChain(chain []*x509.Certificate, bundle *x509bundle.Bundle, now time.Time) error {
	if more := successors(chain[1:], bundle.X509Authorities(), bundle.TrustDomain(), now); len(more) > 0 {
		bundle = bundle.Clone()
		for _, c := range more {
			bundle.AddX509Authority(c)
		}
	}
	if _, _, err := x509svid.Verify(chain, bundle, x509svid.WithTime(now)); err != nil {
		return fmt.Errorf("%w: %w", ErrUntrusted, innermost(err))
	}
	return nil
}

// successors returns the authorities of the trust domain among certs that a trusted one has signed, directly or
// through others.
func successors(certs, trusted []*x509.Certificate, td spiffeid.TrustDomain, now time.Time) []*x509.Certificate {
	return signedBy(slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool {
		return !c.IsCA || len(c.URIs) != 1 || c.URIs[0].String() != td.IDString() || checkTimes(c, now) != nil
	}), trusted)
}

// signedBy returns those of certs that a trusted one has signed, directly or through others.
func signedBy(certs, trusted []*x509.Certificate) (out []*x509.Certificate) {
	remaining := slices.Clone(certs)
	for found := true; found; {
		found = false
		remaining = slices.DeleteFunc(remaining, func(c *x509.Certificate) bool {
			signed := slices.ContainsFunc(append(slices.Clone(trusted), out...),
				func(by *x509.Certificate) bool { return !c.Equal(by) && c.CheckSignatureFrom(by) == nil })
			if signed {
				out = append(out, c)
				found = true
			}
			return signed
		})
	}
	return out
}

// Sign signs data with the key of the authority, for those who only know its certificates.
func (a *Authority) Sign(data []byte) ([]byte, error) {
	sum := sha256.Sum256(data)
	return a.key.Sign(rand.Reader, sum[:], crypto.SHA256)
}

// VerifySigned returns an error unless the authority that issued the first certificate has signed data. The
// others are candidates for that authority. The caller has verified the first one.
func VerifySigned(certs []*x509.Certificate, data, signature []byte) error {
	for _, c := range certs[min(1, len(certs)):] {
		if certs[0].CheckSignatureFrom(c) != nil {
			continue
		}
		algorithm := x509.ECDSAWithSHA256
		if c.PublicKeyAlgorithm == x509.RSA {
			algorithm = x509.SHA256WithRSA
		}
		if c.CheckSignature(algorithm, data, signature) == nil {
			return nil
		}
	}
	return fmt.Errorf("%w: the authority did not sign this", ErrUntrusted)
}
