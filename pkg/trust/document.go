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
	// maxEnvelopeSize bounds what is decoded, in bytes.
	maxEnvelopeSize = 64 << 10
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
func (d *Document) Names(keyID string) bool { return d.findKey(keyID) != nil }

func (d *Document) findKey(id string) ed25519.PublicKey {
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
	return signEnvelope(NewSigner(rootKey), documentType, d)
}

// OpenDocument decodes a signed document. One of the root keys must have signed it. Without root keys nothing
// is verified: a group that does not verify still passes the document on.
func OpenDocument(rootKeys []ed25519.PublicKey, data []byte) (*Document, error) {
	doc := &Document{}
	payload, envelope, err := decodeEnvelope(documentType, data, doc)
	if err != nil {
		return nil, fmt.Errorf("the list of signing keys: %w", err)
	}
	for _, k := range doc.Keys {
		if len(k) != ed25519.PublicKeySize {
			return nil, fmt.Errorf("the list of signing keys has a key of %d bytes", len(k))
		}
	}
	if len(doc.Keys) == 0 || len(doc.Keys) > maxKeys || doc.Version == 0 {
		return nil, fmt.Errorf("the list of signing keys has version %d and %d keys", doc.Version, len(doc.Keys))
	}
	isSignedBy := func(rootKey ed25519.PublicKey) bool {
		return slices.ContainsFunc(envelope.Signatures, func(s dsse.Signature) bool {
			sig, err := base64.StdEncoding.DecodeString(s.Sig)
			return err == nil && ed25519.Verify(rootKey, dsse.PAE(documentType, payload), sig)
		})
	}
	if len(rootKeys) > 0 && !slices.ContainsFunc(rootKeys, isSignedBy) {
		return nil, fmt.Errorf("the list of signing keys, version %d, is not signed by the root key in trust.root: %w",
			doc.Version, ErrForged)
	}
	return doc, nil
}

// signEnvelope returns an envelope with a JSON payload.
func signEnvelope(s *Signer, payloadType string, v any) ([]byte, error) {
	payload, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return json.Marshal(dsse.Envelope{
		PayloadType: payloadType,
		Payload:     base64.StdEncoding.EncodeToString(payload),
		Signatures:  []dsse.Signature{{KeyID: s.id, Sig: base64.StdEncoding.EncodeToString(s.sign(payloadType, payload))}},
	})
}

// decodeEnvelope decodes an envelope without verifying it.
func decodeEnvelope(payloadType string, data []byte, v any) (payload []byte, envelope dsse.Envelope, err error) {
	if len(data) > maxEnvelopeSize {
		return nil, envelope, fmt.Errorf("an envelope of %d bytes, at most %d", len(data), maxEnvelopeSize)
	}
	if err := json.Unmarshal(data, &envelope); err != nil {
		return nil, envelope, fmt.Errorf("it is not a DSSE envelope: %w", err)
	}
	if envelope.PayloadType != payloadType || len(envelope.Signatures) > maxKeys {
		return nil, envelope, fmt.Errorf("an envelope of type %.80q with %d signatures", envelope.PayloadType, len(envelope.Signatures))
	}
	if payload, err = envelope.DecodeB64Payload(); err != nil {
		return nil, envelope, err
	}
	if err := json.Unmarshal(payload, v); err != nil {
		return nil, envelope, fmt.Errorf("its payload is invalid: %w", err)
	}
	return payload, envelope, nil
}
