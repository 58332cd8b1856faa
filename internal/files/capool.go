package files

import (
	"crypto/x509"
	"errors"
	"fmt"
)

// ErrNoCertificates is the error for a file without a certificate.
var ErrNoCertificates = errors.New("contains no PEM certificate")

// ReadCertPool returns a pool with the certificate authorities of the system and the certificates in a PEM
// file.
func ReadCertPool(file string) (*x509.CertPool, error) {
	pem, err := ReadFileUpTo(file, MaxBundle)
	if err != nil {
		return nil, err
	}

	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool()
	}
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s %w", file, ErrNoCertificates)
	}
	return pool, nil
}
