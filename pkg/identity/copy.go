package identity

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

// AuthorityFiles are the files of an authority, with which another agent can issue certificates, too.
type AuthorityFiles struct {
	// Certificates, Key and Retired are ca.crt, ca.key and retired.crt, which may be empty.
	Certificates, Key, Retired []byte
}

// Files returns the files of the authority.
func (a *Authority) Files() (AuthorityFiles, error) {
	der, err := x509.MarshalPKCS8PrivateKey(a.key)
	if err != nil {
		return AuthorityFiles{}, fmt.Errorf("reading the key of the authority: %w", err)
	}
	return AuthorityFiles{
		Certificates: a.certsPEM,
		Key:          pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}),
		Retired:      EncodePEM(a.retired),
	}, nil
}

// ParseAuthority reads an authority from its files, which were changed at a given time.
func ParseAuthority(f AuthorityFiles, trustDomain string, changed time.Time) (*Authority, error) {
	return parseAuthority(nil, f, trustDomain, changed)
}

// ParseAuthority parses an authority with the trust domain and the clock of this identity.
func (s *Source) ParseAuthority(f AuthorityFiles, changed time.Time) (*Authority, error) {
	return parseAuthority(s.files.Env, f, s.files.TrustDomain, changed)
}

func parseAuthority(e *env.Env, f AuthorityFiles, trustDomain string, changed time.Time) (*Authority, error) {
	pair, err := tls.X509KeyPair(f.Certificates, f.Key)
	if err != nil {
		return nil, fmt.Errorf("reading authority: %w: %w", ErrKeyMismatch, err)
	}
	ca, err := newAuthority(CACertFile, f.Certificates, pair, trustDomain, e.Now())
	if err != nil {
		return nil, fmt.Errorf("reading authority: %w", err)
	}
	a := &Authority{authority: ca, env: e, changedAt: changed}
	if len(f.Retired) > 0 {
		if a.retired, err = parseCerts(f.Retired); err != nil {
			return nil, fmt.Errorf("reading authority: %s: %w", RetiredFile, err)
		}
	}
	return a, nil
}

// Write writes the files of the authority to a directory, in place of an older one. After an interruption, the
// directory has one of them, and a reader sees which: see Changed.
func (a *Authority) Write(dir string) error {
	f, err := a.Files()
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err == nil {
		err = replaceRetired(dir, f.Retired)
	}
	if err == nil {
		err = replaceCA(dir, f.Certificates, f.Key, a.changedAt)
	}
	if err != nil {
		return fmt.Errorf("writing authority: %w", err)
	}
	return nil
}

// ReplacedBy reports whether the authority whose key has an ID came after this one: among certs is a certificate for
// that key which this authority has signed, directly or through others.
func (a *Authority) ReplacedBy(key []byte, certs []*x509.Certificate) bool {
	return !bytes.Equal(a.Key(), key) && slices.ContainsFunc(signedBy(certs, []*x509.Certificate{a.cert}),
		func(c *x509.Certificate) bool { return bytes.Equal(c.SubjectKeyId, key) })
}

// Related reports whether one of two authorities came from the other by RotateCA, or both from the same one.
func (a *Authority) Related(b *Authority) bool {
	keys := map[string]bool{}
	for _, c := range a.certs {
		keys[string(c.SubjectKeyId)], keys[string(c.AuthorityKeyId)] = true, true
	}
	delete(keys, "")
	return slices.ContainsFunc(b.certs, func(c *x509.Certificate) bool {
		return keys[string(c.SubjectKeyId)] || keys[string(c.AuthorityKeyId)]
	})
}
