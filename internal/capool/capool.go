// Package capool reads certificate authorities that the system does not trust.
package capool

import (
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/bounded"
)

// ErrEmpty is the error for a file without a certificate.
var ErrEmpty = errors.New("contains no PEM certificate")

// Read returns the authorities of the system, and those in a PEM file.
func Read(file string) (*x509.CertPool, error) {
	pem, err := bounded.ReadFileUpTo(file, bounded.MaxBundle)
	if err != nil {
		return nil, err
	}
	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool()
	}
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s %w", file, ErrEmpty)
	}
	return pool, nil
}
