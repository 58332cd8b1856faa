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

// RotateCA replaces an authority by a new one, which the old one signs, so that those who trust the old one accept
// certificates of the new one. The old one stays trusted until RetireCA. After an interruption, call it again.
func RotateCA(dir string) error {
	now := time.Now()
	old, err := loadCA(dir, "", now)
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
	if tmpl.NotBefore.Before(old.cert.NotBefore) { // the whole chain of a certificate must be valid when that begins
		tmpl.NotBefore = old.cert.NotBefore
	}
	selfSigned, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, nextKey.Public(), nextKey)
	if err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}
	tmpl.NotAfter = old.cert.NotAfter
	tmpl.AuthorityKeyId = old.cert.SubjectKeyId // both have the same name
	crossSigned, err := x509.CreateCertificate(rand.Reader, tmpl, old.cert, nextKey.Public(), old.key)
	if err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}
	if err := replaceCA(dir, slices.Concat(certPEM(selfSigned), certPEM(crossSigned), EncodePEM(old.certs)), nextKeyPEM, changeTime(dir)); err != nil {
		return fmt.Errorf("rotating CA: %w", err)
	}
	return nil
}

// changeTime returns the time of a change of an authority. It is later than that of the change before, which may have
// been made on a machine whose clock is ahead: of two members of headquarters, the newer files count.
func changeTime(dir string) time.Time {
	now := time.Now()
	if fi, err := os.Stat(filepath.Join(dir, CACertFile)); err == nil && !now.After(fi.ModTime()) {
		return fi.ModTime().Add(time.Millisecond)
	}
	return now
}

// replaceCA replaces the certificates and the key of an authority. loadCA finds the new key under its first name, too,
// so there is an authority at each moment.
func replaceCA(dir string, certs, key []byte, changed time.Time) error {
	certFile := filepath.Join(dir, CACertFile)
	keyFile := filepath.Join(dir, CAKeyFile)
	nextFile := filepath.Join(dir, nextKeyFile)
	if _, err := tls.LoadX509KeyPair(certFile, nextFile); err == nil { // this was interrupted before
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

// RetireCA ends the trust in the authorities before the current one. Their certificates can still be renewed, unless
// a key was leaked: then no earlier authority counts any more, since nobody knows since when.
func RetireCA(dir string, leaked bool) error {
	ca, err := loadCA(dir, "", time.Now())
	if err != nil {
		return fmt.Errorf("retiring CA: %w", err)
	}
	isOld := func(c *x509.Certificate) bool { return !c.Equal(ca.cert) && isSelfSigned(c) }
	old := slices.DeleteFunc(slices.Clone(ca.certs), func(c *x509.Certificate) bool { return !isOld(c) })
	if len(old) == 0 {
		return fmt.Errorf("retiring CA: %s has no authority but the current one", dir)
	}
	var retired []byte
	if !leaked {
		if retired, err = os.ReadFile(filepath.Join(dir, RetiredFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("retiring CA: %w", err)
		}
		retired = append(retired, EncodePEM(old)...)
	}
	if err := replaceRetired(dir, retired); err != nil {
		return fmt.Errorf("retiring CA: %w", err)
	}
	if err := atomicfile.ReplaceAsOf(filepath.Join(dir, CACertFile), EncodePEM(slices.DeleteFunc(ca.certs, isOld)), 0o644,
		changeTime(dir)); err != nil {
		return fmt.Errorf("retiring CA: %w", err)
	}
	return nil
}

// replaceRetired replaces the file of the authorities that are only good for renewals.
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
