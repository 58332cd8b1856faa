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

// AuthorityFiles contains the content of an authority's files. An agent that receives them can issue
// certificates, too.
type AuthorityFiles struct {
	// Certificates, Key and Retired are the content of ca.crt, ca.key and retired.crt. Retired may be empty.
	Certificates, Key, Retired []byte
}

// Files returns the content of the authority's files, including its private key.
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

// ParseAuthority parses an authority from the content of its files. changed is when the files were last
// changed, which Authority.Changed returns later.
func ParseAuthority(f AuthorityFiles, trustDomain string, changed time.Time) (*Authority, error) {
	// The nil Env stands for the machine's clock.
	return parseAuthority(nil, f, trustDomain, changed)
}

// ParseAuthority is like the function ParseAuthority, but uses the trust domain and the clock of this Source.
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

// Write writes the files of the authority to a directory, replacing any older authority there. After an
// interruption, the directory contains either the old or the new authority. To find out which, load it and
// compare Changed.
func (a *Authority) Write(dir string) error {
	if err := a.writeFiles(dir); err != nil {
		return fmt.Errorf("writing authority: %w", err)
	}
	return nil
}

func (a *Authority) writeFiles(dir string) error {
	f, err := a.Files()
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := replaceRetired(dir, f.Retired); err != nil {
		return err
	}
	return replaceCA(dir, f.Certificates, f.Key, a.changedAt)
}

// ReplacedBy reports whether the authority with the key ID key is a successor of a. As proof, certs must
// contain a certificate for that key, signed by a either directly or through other certificates in certs.
func (a *Authority) ReplacedBy(key []byte, certs []*x509.Certificate) bool {
	if bytes.Equal(a.Key(), key) {
		return false
	}

	signed := signedBy(certs, []*x509.Certificate{a.cert})
	return slices.ContainsFunc(signed, func(c *x509.Certificate) bool { return bytes.Equal(c.SubjectKeyId, key) })
}

// Related reports whether RotateCA has derived one of the two authorities from the other, or both from a
// common predecessor. It checks whether their certificates mention a common key ID.
func (a *Authority) Related(b *Authority) bool {
	keys := map[string]bool{}
	for _, c := range a.certs {
		keys[string(c.SubjectKeyId)] = true
		keys[string(c.AuthorityKeyId)] = true
	}
	delete(keys, "") // a certificate may lack one of the IDs

	return slices.ContainsFunc(b.certs, func(c *x509.Certificate) bool {
		return keys[string(c.SubjectKeyId)] || keys[string(c.AuthorityKeyId)]
	})
}
