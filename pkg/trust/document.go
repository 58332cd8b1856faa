package trust

import (
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/secure-systems-lab/go-securesystemslib/dsse"
)

const (
	documentType = "application/vnd.fanout.keys.v1+json"
	maxKeys      = 16
	// maxEnvelope bounds what is decoded, in bytes.
	maxEnvelope = 64 << 10
)

// Document names the signing keys of headquarters. It is signed by the root key.
type Document struct {
	// Version is higher than that of every earlier document. A site never goes back to a lower one.
	Version uint64 `json:"version"`
	// Ends is when the keys stop being valid.
	Ends time.Time `json:"ends"`
	// Keys are the public keys.
	Keys []ed25519.PublicKey `json:"keys"`
}

// Names reports whether a key is one of the signing keys.
func (d *Document) Names(keyID string) bool { return d.key(keyID) != nil }

func (d *Document) key(id string) ed25519.PublicKey {
	if d == nil {
		return nil
	}
	i := slices.IndexFunc(d.Keys, func(k ed25519.PublicKey) bool { return KeyID(k) == id })
	if i < 0 {
		return nil
	}
	return d.Keys[i]
}

// Sign returns the signed document.
func (d *Document) Sign(rootKey ed25519.PrivateKey) ([]byte, error) {
	return seal(NewSigner(rootKey), documentType, d)
}

// OpenDocument decodes a signed document. One of the root keys must have signed it. Without root keys nothing
// is verified: a group that does not verify still passes the document on.
func OpenDocument(rootKeys []ed25519.PublicKey, data []byte) (*Document, error) {
	d := &Document{}
	payload, e, err := decode(documentType, data, d)
	if err != nil {
		return nil, fmt.Errorf("the list of signing keys: %w", err)
	}
	for _, k := range d.Keys {
		if len(k) != ed25519.PublicKeySize {
			return nil, fmt.Errorf("the list of signing keys has a key of %d bytes", len(k))
		}
	}
	if len(d.Keys) == 0 || len(d.Keys) > maxKeys || d.Version == 0 {
		return nil, fmt.Errorf("the list of signing keys has version %d and %d keys", d.Version, len(d.Keys))
	}
	signed := func(rootKey ed25519.PublicKey) bool {
		return slices.ContainsFunc(e.Signatures, func(s dsse.Signature) bool {
			sig, err := base64.StdEncoding.DecodeString(s.Sig)
			return err == nil && ed25519.Verify(rootKey, dsse.PAE(documentType, payload), sig)
		})
	}
	if len(rootKeys) > 0 && !slices.ContainsFunc(rootKeys, signed) {
		return nil, fmt.Errorf("the list of signing keys, version %d, is not signed by the root key in trust.root: %w",
			d.Version, ErrForged)
	}
	return d, nil
}

// seal returns an envelope with a JSON payload.
func seal(s *Signer, kind string, v any) ([]byte, error) {
	payload, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return json.Marshal(dsse.Envelope{
		PayloadType: kind,
		Payload:     base64.StdEncoding.EncodeToString(payload),
		Signatures:  []dsse.Signature{{KeyID: s.id, Sig: base64.StdEncoding.EncodeToString(s.sign(kind, payload))}},
	})
}

// decode decodes an envelope without verifying it.
func decode(kind string, data []byte, v any) (payload []byte, e dsse.Envelope, err error) {
	if len(data) > maxEnvelope {
		return nil, e, fmt.Errorf("an envelope of %d bytes, at most %d", len(data), maxEnvelope)
	}
	if err := json.Unmarshal(data, &e); err != nil {
		return nil, e, fmt.Errorf("it is not a DSSE envelope: %w", err)
	}
	if e.PayloadType != kind || len(e.Signatures) > maxKeys {
		return nil, e, fmt.Errorf("an envelope of type %.80q with %d signatures", e.PayloadType, len(e.Signatures))
	}
	if payload, err = e.DecodeB64Payload(); err != nil {
		return nil, e, err
	}
	if err := json.Unmarshal(payload, v); err != nil {
		return nil, e, fmt.Errorf("its payload is invalid: %w", err)
	}
	return payload, e, nil
}
