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
	// RetiredFile is the file with the retired authorities. They are not trusted any more, but the
	// certificates that they issued can still be renewed.
	RetiredFile = "retired.crt"
	// nextKeyFile temporarily holds the new key while replaceCA replaces an authority.
	nextKeyFile = "ca.key.next"
)

// Authority is a certificate authority that issues and renews certificates for running agents.
//
// Its file ca.crt begins with the issuing certificate. The rest of the file contains the intermediate
// certificates, which link the issuing certificate to the trusted ones, and all trusted certificates, which
// are self-signed.
//
// A rotation (RotateCA) replaces the authority by a successor, whose key the old authority signs. That lets a
// site which trusts only the old authority accept the successor: see Adopt and verifyChain. The old authority
// stays trusted until RetireCA retires it.
type Authority struct {
	*authority                     // the content of ca.crt and ca.key
	env        *env.Env            // provides the clock; nil means the machine's clock
	changedAt  time.Time           // the modification time of ca.crt
	retired    []*x509.Certificate // the certificates of RetiredFile
}

// LoadAuthority reads the authority in a directory. The directory was created by InitCA, or contains an
// intermediate authority in the same files. trustDomain may be empty if the authority's certificate names it.
func LoadAuthority(dir, trustDomain string) (*Authority, error) {
	return loadAuthority(nil /* env: the machine's clock */, dir, trustDomain)
}

// LoadAuthority is like the function LoadAuthority, but uses the trust domain and the clock of this Source.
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

	file := filepath.Join(dir, RetiredFile)
	retired, err := readRetiredAuthorities(file)
	if err != nil {
		return nil, fmt.Errorf("loading authority: %s: %w", file, err)
	}
	return &Authority{authority: ca, env: e, changedAt: fi.ModTime(), retired: retired}, nil
}

// readRetiredAuthorities reads the file of retired authorities, which is optional.
func readRetiredAuthorities(file string) ([]*x509.Certificate, error) {
	data, err := readPEM("retired CA", file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return parseCerts(data)
}

// Changed returns when the authority was last changed, which is the modification time of its ca.crt.
func (a *Authority) Changed() time.Time { return a.changedAt }

// Key returns the ID of the authority's signing key. The certificates that it signs have this ID as their
// AuthorityKeyId.
func (a *Authority) Key() []byte { return a.cert.SubjectKeyId }

// Certificates returns the certificates of ca.crt.
func (a *Authority) Certificates() []*x509.Certificate { return slices.Clone(a.certs) }

// Issue signs a certificate for id and key. at is the time of issue, and the certificate expires ttl later, or
// with the authority if that is earlier. Issue returns a chain: the new certificate, followed by the
// intermediate certificates.
func (a *Authority) Issue(id ID, key crypto.PublicKey, at time.Time, ttl time.Duration) ([]*x509.Certificate, error) {
	return a.IssueWithHosts(id, nil /* hostList */, key, at, ttl)
}

// IssueWithHosts is like Issue, but the certificate also contains the host names and IP addresses of hostList.
func (a *Authority) IssueWithHosts(
	id ID, hostList []string, key crypto.PublicKey, at time.Time, ttl time.Duration,
) ([]*x509.Certificate, error) {
	return a.issue(id, hostList, key, at /* issuedAt */, at /* now */, ttl)
}

// Renew is like Issue, but takes the key and the hosts from an earlier certificate.
//
// The new certificate is valid from at, but its serial number keeps the old certificate's time of issue (see
// IssuedAt). So a revocation of the old certificate also covers the new one. That matters if headquarters
// learns of the revocation only after the renewal, as after a restore.
func (a *Authority) Renew(id ID, old *x509.Certificate, at time.Time, ttl time.Duration) ([]*x509.Certificate, error) {
	return a.issue(id, hosts.Of(old), old.PublicKey, IssuedAt(old), at, ttl)
}

// issue signs a certificate that is valid from shortly before now until now+ttl, and returns its chain.
// issuedAt is the time that is recorded in the serial number. It differs from now only in a renewal.
func (a *Authority) issue(
	id ID, hostList []string, key crypto.PublicKey, issuedAt, now time.Time, ttl time.Duration,
) ([]*x509.Certificate, error) {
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

// Verify verifies the first certificate of chain, and returns its ID. This authority or a predecessor must
// have issued the certificate. Verify accepts retired authorities and an expired certificate, so that such a
// certificate can still be renewed.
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
	now := capAtExpiry(chain[0], verificationTime(a.env, chain[0]))
	return id, verifyChain(chain, bundle, now)
}

// capAtExpiry returns now, or the time at which the certificate expired if that is earlier. A verification at
// the returned time accepts an expired certificate.
func capAtExpiry(c *x509.Certificate, now time.Time) time.Time {
	if now.After(c.NotAfter) {
		return c.NotAfter
	}
	return now
}

// Trusted selects from an authority's certificates those that sites should trust. These are the self-signed
// certificates or, if there are none, the issuing certificate, which is the first.
func Trusted(certs []*x509.Certificate) []*x509.Certificate {
	out := slices.DeleteFunc(slices.Clone(certs), func(c *x509.Certificate) bool { return !isSelfSigned(c) })
	if len(out) == 0 && len(certs) > 0 {
		out = certs[:1]
	}
	return out
}

// Adopt returns the authorities that a site should trust after it has received a list of authorities from an
// agent. trusted are the authorities that the site trusts so far.
//
// The sender must not be able to introduce an unrelated authority. So an authority of Trusted(received) is
// adopted only in two cases:
//   - The site trusts its key already.
//   - A trusted authority has signed its key, directly or through other received certificates.
func Adopt(received, trusted []*x509.Certificate) []*x509.Certificate {
	// Keys are compared, and not certificates. A successor has two certificates for its key: a self-signed one,
	// and one that the old authority has signed.
	acceptedKeys := map[string]bool{}
	for _, c := range slices.Concat(trusted, signedBy(received, trusted)) {
		acceptedKeys[string(KeySum(c))] = true
	}

	isUnrelated := func(c *x509.Certificate) bool { return !acceptedKeys[string(KeySum(c))] }
	return slices.DeleteFunc(Trusted(received), isUnrelated)
}

// EncodePEM encodes certificates as the content of a PEM file.
func EncodePEM(certs []*x509.Certificate) (out []byte) {
	for _, c := range certs {
		out = append(out, certPEM(c.Raw)...)
	}
	return out
}

// OwnKey returns the private key in a file. If the file does not exist, OwnKey first creates it with a new
// key.
func OwnKey(file string) (*ecdsa.PrivateKey, error) {
	// Always try to create the file, which fails if it exists. So concurrent callers all read the same key.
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

// verifyChain verifies the first certificate of chain against the authorities of a bundle, at the time now.
//
// A site that was offline during a rotation of the CA has only the old authority in its bundle, and must still
// accept the other sites. So verifyChain also trusts the successors of the bundle's authorities that it finds
// in the chain. Limits on the path length do not apply to these successors.
func verifyChain(chain []*x509.Certificate, bundle *x509bundle.Bundle, now time.Time) error {
	newer := successors(chain[1:], bundle.X509Authorities(), bundle.TrustDomain(), now)
	if len(newer) > 0 {
		bundle = bundle.Clone()
		for _, c := range newer {
			bundle.AddX509Authority(c)
		}
	}

	if _, _, err := x509svid.Verify(chain, bundle, x509svid.WithTime(now)); err != nil {
		return fmt.Errorf("%w: %w", ErrUntrusted, innermost(err))
	}
	return nil
}

// successors returns the authorities in certs that a trusted authority has signed, directly or through other
// successors. Only authorities of the trust domain td that are valid at now count.
func successors(certs, trusted []*x509.Certificate, td spiffeid.TrustDomain, now time.Time) []*x509.Certificate {
	var candidates []*x509.Certificate
	for _, c := range certs {
		isAuthorityOfDomain := c.IsCA && len(c.URIs) == 1 && c.URIs[0].String() == td.IDString()
		if isAuthorityOfDomain && checkTimes(c, now) == nil {
			candidates = append(candidates, c)
		}
	}
	return signedBy(candidates, trusted)
}

// signedBy returns the certificates in certs that a trusted certificate has signed, directly or through other
// certificates in certs.
func signedBy(certs, trusted []*x509.Certificate) (out []*x509.Certificate) {
	// Each round moves to out the certificates whose signer is trusted or already in out. The search ends with
	// the first round that moves none.
	remaining := certs
	for {
		var unsigned []*x509.Certificate
		for _, c := range remaining {
			if isSignedByAny(c, trusted) || isSignedByAny(c, out) {
				out = append(out, c)
			} else {
				unsigned = append(unsigned, c)
			}
		}

		if len(unsigned) == len(remaining) {
			return out
		}
		remaining = unsigned
	}
}

// isSignedByAny reports whether one of signers, other than c itself, has signed c.
func isSignedByAny(c *x509.Certificate, signers []*x509.Certificate) bool {
	for _, signer := range signers {
		if !c.Equal(signer) && c.CheckSignatureFrom(signer) == nil {
			return true
		}
	}
	return false
}

// Sign signs data with the key of the authority. A receiver that has only the authority's certificates can
// check the signature with the function VerifySigned.
func (a *Authority) Sign(data []byte) ([]byte, error) {
	sum := sha256.Sum256(data)
	return a.key.Sign(rand.Reader, sum[:], crypto.SHA256)
}

// VerifySigned returns an error unless data was signed by the authority that issued certs[0]. It looks for
// that authority among the other certificates. The caller must have verified certs[0].
func VerifySigned(certs []*x509.Certificate, data, signature []byte) error {
	for i, c := range certs {
		isIssuer := i > 0 && certs[0].CheckSignatureFrom(c) == nil
		if !isIssuer {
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
