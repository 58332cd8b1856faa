package identity

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
)

// Replacing a certificate authority takes two steps, so that all sites can talk to each other in between.
// RotateCA creates the new authority, and keeps the old one trusted. Later, RetireCA ends that trust.

// RotateCA replaces the authority in dir with a new one. The old authority also signs the new key, so that
// peers that trust only the old authority accept the certificates of the new one. The old authority stays
// trusted until RetireCA is called. After an interruption, call RotateCA again.
func RotateCA(dir string) error {
	now := time.Now()
	old, err := loadCA(dir, trustDomainFromCert, now)
	if err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}
	if !isSelfSigned(old.cert) {
		return fmt.Errorf("rotating CA: %s is an intermediate authority; sign a new one with the authority above it, and "+
			"replace %s and %s", dir, CACertFile, CAKeyFile)
	}

	nextKey, nextKeyPEM, err := newKey()
	if err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}
	tmpl, err := caTemplate(old.trustDomain, now)
	if err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}
	// The whole chain must be valid when a certificate begins, so the new authority must not begin before the
	// old one.
	if tmpl.NotBefore.Before(old.cert.NotBefore) {
		tmpl.NotBefore = old.cert.NotBefore
	}

	// The new key gets two certificates: a self-signed one, and one that the old authority signs.
	selfSigned, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, nextKey.Public(), nextKey)
	if err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}

	// The second certificate ends with the authority that signs it.
	tmpl.NotAfter = old.cert.NotAfter
	// Both authorities have the same name, so package x509 would not set this field itself.
	tmpl.AuthorityKeyId = old.cert.SubjectKeyId
	crossSigned, err := x509.CreateCertificate(rand.Reader, tmpl, old.cert, nextKey.Public(), old.key)
	if err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}

	// The first certificate of ca.crt is the issuing one, so the new self-signed certificate must come first.
	certs := slices.Concat(certPEM(selfSigned), certPEM(crossSigned), EncodePEM(old.certs))
	if err := replaceCA(dir, certs, nextKeyPEM, changeTime(dir)); err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}
	return nil
}

// changeTime returns the modification time for a change of the authority in dir. When two members of
// headquarters have different files, the newer files win. So the result is always later than the previous
// change, even if that was made on a machine whose clock is ahead.
func changeTime(dir string) time.Time {
	now := time.Now()
	if fi, err := os.Stat(filepath.Join(dir, CACertFile)); err == nil && !now.After(fi.ModTime()) {
		return fi.ModTime().Add(time.Millisecond)
	}
	return now
}

// replaceCA replaces the certificates and the key of the authority in dir, and sets the modification time of
// ca.crt to changed.
//
// Two files can't be replaced atomically. So it writes the new key to nextKeyFile, replaces the certificates,
// and then renames the key. loadCA also looks for the key in nextKeyFile, so dir contains a complete authority
// at all times.
func replaceCA(dir string, certs, key []byte, changed time.Time) error {
	certFile := filepath.Join(dir, CACertFile)
	keyFile := filepath.Join(dir, CAKeyFile)
	nextFile := filepath.Join(dir, nextKeyFile)

	// If the key in nextFile matches the certificate, an earlier call was interrupted before its last step. Do
	// that step now, so that the key in use is not overwritten below.
	if _, err := tls.LoadX509KeyPair(certFile, nextFile); err == nil {
		if err := os.Rename(nextFile, keyFile); err != nil {
			return err
		}
	}

	if err := writeFile(nextFile, key, 0o600); err != nil {
		return err
	}
	if err := atomicfile.ReplaceAsOf(certFile, certs, 0o644, changed); err != nil {
		return err
	}
	return os.Rename(nextFile, keyFile)
}

// RetireCA ends the trust in all authorities before the current one, by moving them from ca.crt to
// RetiredFile. The certificates that they issued can still be renewed.
//
// Set leaked if a key was stolen. Then all earlier authorities are dropped, including those that were retired
// before, since nobody knows when the theft happened. Their certificates cannot be renewed.
func RetireCA(dir string, leaked bool) error {
	ca, err := loadCA(dir, trustDomainFromCert, time.Now())
	if err != nil {
		return fmt.Errorf("retiring CA: %w", err)
	}

	// Only self-signed certificates are trusted, so only they are retired. The others stay in ca.crt.
	var old, remaining []*x509.Certificate
	for _, c := range ca.certs {
		if !c.Equal(ca.cert) && isSelfSigned(c) {
			old = append(old, c)
		} else {
			remaining = append(remaining, c)
		}
	}
	if len(old) == 0 {
		return fmt.Errorf("retiring CA: %s has no authority but the current one", dir)
	}

	// After a leak, retired stays empty, so that replaceRetired removes the file.
	var retired []byte
	if !leaked {
		retired, err = os.ReadFile(filepath.Join(dir, RetiredFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("retiring CA: %w", err)
		}
		retired = append(retired, EncodePEM(old)...)
	}
	if err := replaceRetired(dir, retired); err != nil {
		return fmt.Errorf("retiring CA: %w", err)
	}

	certFile := filepath.Join(dir, CACertFile)
	if err := atomicfile.ReplaceAsOf(certFile, EncodePEM(remaining), 0o644, changeTime(dir)); err != nil {
		return fmt.Errorf("retiring CA: %w", err)
	}
	return nil
}

// replaceRetired replaces the content of RetiredFile in dir. If certs is empty, it removes the file.
func replaceRetired(dir string, certs []byte) error {
	file := filepath.Join(dir, RetiredFile)
	if len(certs) > 0 {
		return writeFile(file, certs, 0o644)
	}

	if err := os.Remove(file); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
