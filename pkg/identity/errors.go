package identity

import (
	"errors"

	"github.com/fanout-io/fanout/internal/auth/peerid"
)

var (
	// ErrID means that a name is not a SPIFFE ID in the form described in the package comment.
	ErrID = peerid.ErrInvalid
	// ErrTrustDomain means that an identity belongs to another trust domain.
	ErrTrustDomain = errors.New("other trust domain")
	// ErrExpired means that a certificate is no longer valid.
	ErrExpired = errors.New("certificate has expired")
	// ErrNotYetValid means that a certificate is not valid yet. A clock may be wrong.
	ErrNotYetValid = errors.New("certificate is not valid yet")
	// ErrKeyMismatch means that a private key does not belong to the certificate, or that the pair cannot be
	// parsed.
	ErrKeyMismatch = errors.New("key does not belong to the certificate")
	// ErrUntrusted means that a certificate is missing, or cannot be verified with the trusted authorities.
	// The function VerifySigned also returns it for a wrong signature.
	ErrUntrusted = errors.New("certificate is not from a trusted authority")
	// ErrNoLogin means that a server accepts only clients with certificates, and none that log in.
	ErrNoLogin = errors.New("it takes no logins, only certificates")
	// ErrExists means that a file exists and must not be overwritten.
	ErrExists = errors.New("already exists")
)
