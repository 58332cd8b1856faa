// Package trust signs the decisions of headquarters, and verifies them at the sites, so that no group in
// between can change them.
//
// An offline root key signs a [Document], which lists the signing keys. A signing key signs the records of the
// catalog, the access table, and the statement of the newest revision ([Newest]).
//
// All signatures use Ed25519 and the DSSE format (Dead Simple Signing Envelope), which signs a payload
// together with its type. Where the receiver has the content anyway, only the signature is sent, and the
// receiver computes the payload from the content.
//
// The package does no I/O: callers pass the time and the keys.
package trust

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/secure-systems-lab/go-securesystemslib/dsse"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var (
	// ErrUnsigned means that there is no signature with a key that is valid now.
	ErrUnsigned = errors.New("not signed by headquarters")
	// ErrForged means that the content is not what headquarters signed.
	ErrForged = errors.New("not as headquarters signed it")
	// ErrOutdated means that a newer version is known already.
	ErrOutdated = errors.New("older than what is known")
)

// KeyID returns the ID of a public key, which is the beginning of its SHA-256 hash in hexadecimal.
func KeyID(key ed25519.PublicKey) string {
	sum := sha256.Sum256(key)
	return hex.EncodeToString(sum[:8])
}

// Signer signs with one of headquarters' signing keys.
type Signer struct {
	id  string
	key ed25519.PrivateKey
}

// NewSigner returns a signer for a key.
func NewSigner(key ed25519.PrivateKey) *Signer {
	return &Signer{id: KeyID(key.Public().(ed25519.PublicKey)), key: key}
}

// ID returns the ID of the key.
func (s *Signer) ID() string { return s.id }

// sign returns the raw signature of a payload and its type, in the pre-authentication encoding (PAE) of DSSE.
func (s *Signer) sign(payloadType string, payload []byte) []byte {
	return ed25519.Sign(s.key, dsse.PAE(payloadType, payload))
}

// verify checks that the document's signing key with the ID keyID has signed a payload. It returns ErrForged
// if the signature does not match. The error wraps ErrUnsigned if the signature is missing, the key is not
// listed, or the document has expired.
func (d *Document) verify(payloadType string, payload []byte, keyID string, signature []byte, now time.Time) error {
	if len(signature) == 0 {
		return ErrUnsigned
	}

	key := d.findKey(keyID)
	switch {
	case key == nil:
		return fmt.Errorf("%w: key %.16q is not one of its signing keys", ErrUnsigned, keyID)
	case !ed25519.Verify(key, dsse.PAE(payloadType, payload), signature):
		return ErrForged
	case now.After(d.Ends):
		return fmt.Errorf("%w: its signing keys ended on %s", ErrUnsigned, d.Ends.Format(time.DateOnly))
	}
	return nil
}

// signature signs a payload, and returns the signature together with the ID of the key.
func (s *Signer) signature(payloadType string, payload []byte) *catalogv1.Signature {
	return &catalogv1.Signature{KeyId: s.id, Value: s.sign(payloadType, payload)}
}
