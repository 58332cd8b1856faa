package identity

import (
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/spiffe/go-spiffe/v2/bundle/x509bundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
)

const (
	// CheckInterval is the minimum time between two checks for changed files. Handshakes trigger the checks.
	CheckInterval = time.Second
	// racyWindow covers the coarse timestamps of file systems: a file that is younger than this may change
	// again without getting a new time or size. Such a file is read again at the next check.
	racyWindow = 2 * time.Second
)

// Files names the PEM files of one identity, and contains the options for loading them.
type Files struct {
	Cert string // the certificate, followed by any intermediate certificates
	Key  string // the private key
	CA   string // the authorities of the trust domain

	// TrustDomain is the trust domain of the fabric, such as example.com. If it is empty, the certificate
	// determines it.
	TrustDomain string
	// Renews means that the agent renews the certificate itself, with Source.Renew. The Source then accepts an
	// expired certificate, since the agent needs it to ask for a new one.
	Renews bool
	// AnyTime makes Load accept a certificate that has expired or is not valid yet. It does not apply when the
	// files are read again later.
	AnyTime bool
	// Env provides the clock. If it is nil, the machine's clock is used.
	Env *env.Env
}

// Source provides the certificate, the key and the trusted authorities of one identity.
//
// It does not watch their files. Handshakes and Refresh check them for changes, at most once in CheckInterval,
// and Reload reads them at once. Getters such as ID and Certificate return what was last read. If the changed
// files are invalid, the Source keeps the last valid content.
type Source struct {
	files  Files
	logger *slog.Logger

	// mu guards the fields from loaded to lastError.
	mu          sync.Mutex
	loaded      *loadedIdentity // the last valid content of the files
	fileInfos   [3]os.FileInfo  // the state of the files before the last attempt to read them; see paths
	needsReload bool            // the last attempt failed, or may have read a file that was being written
	checkedAt   time.Time       // when the files were last checked for changes
	lastError   string          // the reason of the last failure, so that it is logged only once

	// watchedConns contains the connections from Watch. It is a pointer, so that a Source can be compared with ==.
	watchedConns *connSet
}

// loadedIdentity is the verified content of an identity's files. It does not change once a Source uses it.
type loadedIdentity struct {
	cert tls.Certificate
	// registryCert is the separate certificate of the embedded registry. It is nil if there is none.
	registryCert *tls.Certificate
	id           ID
	trustDomain  spiffeid.TrustDomain
	bundle       *x509bundle.Bundle // the trusted authorities
	notAfter     time.Time
}

// Load reads the files. It checks that key and certificate belong together, that the certificate has the ID
// of a site or user of the trust domain, that it is currently valid, and that the authorities have signed it.
// The logger may be nil.
func Load(f Files, logger *slog.Logger) (*Source, error) {
	required := []struct{ what, path string }{{"certificate", f.Cert}, {"key", f.Key}, {"CA", f.CA}}
	for _, file := range required {
		if file.path == "" {
			return nil, fmt.Errorf("loading identity: no %s file given; certificate, key and CA are needed "+
				"together", file.what)
		}
	}
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}

	s := &Source{files: f, logger: logger, watchedConns: &connSet{}}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.reload(); err != nil {
		return nil, err
	}
	s.files.AnyTime = false // it applies only to the first load
	return s, nil
}

// Reload reads the files again. After an error the previous identity stays in use.
func (s *Source) Reload() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, err := s.reload()
	return err
}

// Refresh reads the files again if they have changed, as each handshake does. It does nothing if the last
// check was less than CheckInterval ago.
func (s *Source) Refresh() {
	s.refreshed() // called only for its side effect
}

// ID returns the identity.
func (s *Source) ID() ID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loaded.id
}

// TrustDomain returns the trust domain of the identity, such as example.com.
func (s *Source) TrustDomain() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loaded.trustDomain.Name()
}

// NotAfter returns when the current certificate expires.
func (s *Source) NotAfter() time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loaded.notAfter
}

// Lifetime returns the length of the current certificate's whole period of validity.
func (s *Source) Lifetime() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loaded.notAfter.Sub(s.loaded.cert.Leaf.NotBefore)
}

// AuthorityNotAfter returns when the current authorities expire. If there are several, as during a change of
// authority, it returns the latest of their times.
func (s *Source) AuthorityNotAfter() (last time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ca := range s.loaded.bundle.X509Authorities() {
		if ca.NotAfter.After(last) {
			last = ca.NotAfter
		}
	}
	return last
}

// Certificate returns the current certificate with its key.
func (s *Source) Certificate() tls.Certificate {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loaded.cert
}

// Authorities returns the current authorities.
func (s *Source) Authorities() []*x509.Certificate {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.loaded.bundle.X509Authorities()
}

// Renew replaces the certificate with chain, which must be for the same key and ID. It also replaces the
// trusted authorities with those that Adopt selects from received. It writes the certificate and the
// authorities to their files.
func (s *Source) Renew(chain, received []*x509.Certificate) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	id, trustDomain, err := CertID(chain[0])
	if err != nil {
		return fmt.Errorf("renewing certificate: %w", err)
	}
	isSameName := id == s.loaded.id && trustDomain == s.loaded.trustDomain.Name()
	if !isSameName || !haveSameKey(chain[0], s.loaded.cert.Leaf) {
		return fmt.Errorf("renewing certificate: the new one, for %s of %s, has another name or key", id, trustDomain)
	}

	// The new certificate must be valid with both the current and the adopted authorities.
	adopted := Adopt(received, s.loaded.bundle.X509Authorities())
	now := verificationTime(s.files.Env, chain[0])
	adoptedBundle := x509bundle.FromX509Authorities(s.loaded.trustDomain, adopted)
	for _, bundle := range []*x509bundle.Bundle{s.loaded.bundle, adoptedBundle} {
		if err := verifyChain(chain, bundle, now); err != nil {
			return fmt.Errorf("renewing certificate: %w", err)
		}
	}

	// Write the certificate first. It is valid with the old and the new authorities, so the files always match.
	if err := replaceCertFile(s.files.Cert, chain); err != nil {
		return fmt.Errorf("renewing certificate: %w", err)
	}
	if err := replaceCertFile(s.files.CA, adopted); err != nil {
		return fmt.Errorf("renewing certificate: %w", err)
	}

	_, err = s.reload()
	return err
}

// haveSameKey reports whether two certificates are for the same public key.
func haveSameKey(a, b *x509.Certificate) bool {
	key, isComparable := a.PublicKey.(interface{ Equal(crypto.PublicKey) bool })
	return isComparable && key.Equal(b.PublicKey)
}

// replaceCertFile replaces the certificates in an existing file, and keeps its permissions.
func replaceCertFile(path string, certs []*x509.Certificate) error {
	fi, err := os.Stat(path)
	if err != nil {
		return err
	}
	return writeFile(path, EncodePEM(certs), fi.Mode().Perm())
}

// AuthoritySums returns the checksums of the keys of the current authorities: see KeySum.
func (s *Source) AuthoritySums() (sums [][]byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ca := range s.loaded.bundle.X509Authorities() {
		sums = append(sums, KeySum(ca))
	}
	return sums
}

// refreshed returns the identity for a handshake. It first reads the files again if they have changed, but
// checks for that at most once in CheckInterval.
func (s *Source) refreshed() *loadedIdentity {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	// since is negative if the clock has gone back. The files are then checked.
	if since := now.Sub(s.checkedAt); since >= 0 && since < CheckInterval {
		return s.loaded
	}
	s.checkedAt = now
	if !s.needsReload && s.filesUnchanged() {
		return s.loaded
	}

	changed, err := s.reload()
	switch {
	case err != nil:
		// Log each reason once, so that a broken file does not fill the log with every handshake.
		if reason := err.Error(); reason != s.lastError {
			s.lastError = reason
			s.logger.Warn("new certificate files cannot be used, keeping the ones before", "error", err,
				"not_after", s.loaded.notAfter)
		}
	case changed:
		s.logger.Info("certificate files read again", "identity", s.loaded.id.String(),
			"not_after", s.loaded.notAfter)
	}
	return s.loaded
}

// paths returns the files that are checked for changes, in the order of s.fileInfos.
func (s *Source) paths() [3]string { return [3]string{s.files.Cert, s.files.Key, s.files.CA} }

// filesUnchanged reports whether all files are the same, with the same time and size, as before the last
// attempt to read them. s.mu must be held.
func (s *Source) filesUnchanged() bool {
	for i, path := range s.paths() {
		after, err := os.Stat(path)
		before := s.fileInfos[i]
		if err != nil || before == nil {
			return false
		}
		if !os.SameFile(after, before) || !after.ModTime().Equal(before.ModTime()) || after.Size() != before.Size() {
			return false
		}
	}
	return true
}

// reload reads the files, and starts to use them if they are valid and have the same ID as before. It reports
// whether the certificate or the authorities have changed. s.mu must be held.
func (s *Source) reload() (changed bool, err error) {
	// Record the state of the files before reading them, so that the next check notices a change in between.
	infos, isRecentlyWritten := s.statFiles()
	s.fileInfos = infos

	next, err := s.loadSameID()
	if err != nil {
		s.needsReload = true
		return false, err
	}
	s.needsReload = isRecentlyWritten

	// The registry's certificate is optional. If it is missing, the next renewal brings it.
	if content, err := readPEM("certificate", s.files.Cert+registrySuffix); err == nil {
		next.registryCert = next.parseRegistryCert(content)
	}

	changed = s.loaded == nil || !next.cert.Leaf.Equal(s.loaded.cert.Leaf) || !next.bundle.Equal(s.loaded.bundle)
	s.loaded = next
	s.lastError = ""
	return changed, nil
}

// statFiles returns the state of the files in the order of paths, with nil for a file that can't be found. It
// also reports whether one of them is younger than racyWindow.
func (s *Source) statFiles() (infos [3]os.FileInfo, isRecentlyWritten bool) {
	racySince := time.Now().Add(-racyWindow)
	for i, path := range s.paths() {
		fi, err := os.Stat(path)
		if err != nil {
			continue
		}
		infos[i] = fi
		if fi.ModTime().After(racySince) {
			isRecentlyWritten = true
		}
	}
	return infos, isRecentlyWritten
}

// loadSameID is like load, but refuses an ID other than the one in use. s.mu must be held.
func (s *Source) loadSameID() (*loadedIdentity, error) {
	next, err := load(s.files)
	if err != nil {
		return nil, err
	}
	isFirstLoad := s.loaded == nil
	if !isFirstLoad && next.id != s.loaded.id {
		return nil, fmt.Errorf("loading identity: %s is now of %s, but this process runs as %s; restart it to "+
			"change that", s.files.Cert, next.id, s.loaded.id)
	}
	return next, nil
}

// load reads and verifies the files of an identity, as Load describes.
func load(idFiles Files) (*loadedIdentity, error) {
	certPEM, err := readPEM("certificate", idFiles.Cert)
	if err != nil {
		return nil, err
	}
	keyPEM, err := readPEM("key", idFiles.Key)
	if err != nil {
		return nil, err
	}
	caPEM, err := readPEM("CA", idFiles.CA)
	if err != nil {
		return nil, err
	}

	chain, err := parseCerts(certPEM)
	if err != nil {
		return nil, fmt.Errorf("loading identity: certificate %s: %w", idFiles.Cert, err)
	}
	leaf := chain[0]
	id, tdName, err := CertID(leaf)
	if err != nil {
		return nil, fmt.Errorf("loading identity: certificate %s: %w", idFiles.Cert, err)
	}
	td, err := parseTrustDomain(tdName)
	if err != nil {
		return nil, fmt.Errorf("loading identity: certificate %s: %w", idFiles.Cert, err)
	}
	if idFiles.TrustDomain != "" && idFiles.TrustDomain != tdName {
		return nil, fmt.Errorf("loading identity: certificate %s is of trust domain %q, want %q: %w", idFiles.Cert,
			tdName, idFiles.TrustDomain, ErrTrustDomain)
	}

	verifyAt := idFiles.timeToVerify(leaf)
	if err := checkTimes(leaf, verifyAt); err != nil {
		return nil, fmt.Errorf("loading identity: certificate %s of %s: %w", idFiles.Cert, id, err)
	}

	pair, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, fmt.Errorf("loading identity: key %s for certificate %s: %w: %w", idFiles.Key, idFiles.Cert,
			ErrKeyMismatch, err)
	}
	pair.Leaf = leaf

	roots, err := parseCerts(caPEM)
	if err != nil {
		return nil, fmt.Errorf("loading identity: CA %s: %w", idFiles.CA, err)
	}
	bundle := x509bundle.FromX509Authorities(td, roots)
	if err := verifyChain(chain, bundle, verifyAt); err != nil {
		return nil, fmt.Errorf("loading identity: certificate %s against CA %s: %w", idFiles.Cert, idFiles.CA, err)
	}
	return &loadedIdentity{cert: pair, id: id, trustDomain: td, bundle: bundle, notAfter: leaf.NotAfter}, nil
}

// timeToVerify returns the time at which load verifies leaf. To accept a certificate that is not valid now, it
// returns a time within the certificate's period of validity.
func (f Files) timeToVerify(leaf *x509.Certificate) time.Time {
	now := verificationTime(f.Env, leaf)
	if f.AnyTime && checkTimes(leaf, now) != nil {
		// Verify the certificate at its start.
		return capAtExpiry(leaf, leaf.NotBefore)
	}
	if f.Renews {
		// Verify an expired certificate at its end.
		return capAtExpiry(leaf, now)
	}
	return now
}

// readPEM returns the content of a file without parsing it. what describes the file in the error.
func readPEM(what, path string) ([]byte, error) {
	b, err := files.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("loading identity: %s file: %w", what, err)
	}
	return b, nil
}

// parseCerts returns all certificates of a PEM file, at least one. It skips other blocks, because some tools
// write key and certificate into one file.
func parseCerts(b []byte) ([]*x509.Certificate, error) {
	var certs []*x509.Certificate
	for {
		var block *pem.Block
		block, b = pem.Decode(b)
		if block == nil {
			break
		}
		if block.Type != "CERTIFICATE" {
			continue
		}

		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("reading certificate %d: %w", len(certs)+1, err)
		}
		certs = append(certs, cert)
	}

	if len(certs) == 0 {
		return nil, errors.New("it contains no PEM certificate")
	}
	return certs, nil
}
