package identity

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
)

// Sign signs a message with the key of the current certificate. It also returns the certificate chain in DER,
// which the receiver passes to Source.VerifySigned.
func (s *Source) Sign(message []byte) (signature []byte, certificates [][]byte, err error) {
	cert := s.Certificate()
	key, ok := cert.PrivateKey.(crypto.Signer)
	if !ok {
		return nil, nil, fmt.Errorf("a key of type %T can't sign", cert.PrivateKey)
	}

	// Ed25519 signs the message itself. The other algorithms sign its hash.
	digest := message
	hash := crypto.Hash(0)
	if _, isEd25519 := key.Public().(ed25519.PublicKey); !isEd25519 {
		sum := sha256.Sum256(message)
		digest = sum[:]
		hash = crypto.SHA256
	}

	if signature, err = key.Sign(rand.Reader, digest, hash); err != nil {
		return nil, nil, fmt.Errorf("signing: %w", err)
	}
	return signature, cert.Certificate, nil
}

// VerifySigned verifies the results of Source.Sign for a message, and returns the ID of the signer. The
// signer's certificate must be valid now, and belong to the trust domain of this Source.
func (s *Source) VerifySigned(message, signature []byte, certificates [][]byte) (ID, error) {
	if len(certificates) == 0 || len(certificates) > maxChainLength {
		return ID{}, fmt.Errorf("%w: %d certificates", ErrUntrusted, len(certificates))
	}

	chain := make([]*x509.Certificate, len(certificates))
	for i, der := range certificates {
		var err error
		if chain[i], err = x509.ParseCertificate(der); err != nil {
			return ID{}, fmt.Errorf("%w: %w", ErrUntrusted, err)
		}
	}

	id, td, err := CertID(chain[0])
	if err != nil {
		return ID{}, err
	}
	s.mu.Lock()
	bundle := s.loaded.bundle
	ownDomain := s.loaded.trustDomain.Name()
	s.mu.Unlock()
	if td != ownDomain {
		return ID{}, fmt.Errorf("%w: %q, want %q", ErrTrustDomain, td, ownDomain)
	}

	if err := verifyChain(chain, bundle, verificationTime(s.files.Env, chain[0])); err != nil {
		return ID{}, err
	}

	var algorithm x509.SignatureAlgorithm
	switch chain[0].PublicKey.(type) {
	case *ecdsa.PublicKey:
		algorithm = x509.ECDSAWithSHA256
	case *rsa.PublicKey:
		algorithm = x509.SHA256WithRSA
	case ed25519.PublicKey:
		algorithm = x509.PureEd25519
	default:
		return ID{}, errors.New("the certificate has a key of an unknown type")
	}

	if err := chain[0].CheckSignature(algorithm, message, signature); err != nil {
		return ID{}, fmt.Errorf("the signature of %s: %w", id, err)
	}
	return id, nil
}

// maxChainLength is the maximum number of certificates that may come with a signature.
const maxChainLength = 10
