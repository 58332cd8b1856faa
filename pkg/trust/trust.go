// Package trust signs what headquarters decides, and verifies it at the sites, so that no group between them
// can change it.
//
// An offline root key signs a [Document], which names the signing keys. A signing key signs records, the access
// table and the newest revision. Everything is signed as a DSSE envelope with Ed25519. Where the receiver has the
// content anyway, only the signature travels, and the payload is computed from the content.
//
// The package is pure: callers pass the time and the keys.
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

// KeyID returns the ID of a public key.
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

func (s *Signer) sign(payloadType string, payload []byte) []byte {
	return ed25519.Sign(s.key, dsse.PAE(payloadType, payload))
}

// verify checks a signature over a payload.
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

// signature returns a signature over a payload.
func (s *Signer) signature(payloadType string, payload []byte) *catalogv1.Signature {
	return &catalogv1.Signature{KeyId: s.id, Value: s.sign(payloadType, payload)}
}
