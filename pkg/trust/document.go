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
	// documentType is the DSSE payload type of a Document.
	documentType = "application/vnd.fanout.keys.v1+json"
	// maxKeys limits the number of keys in a Document, and the number of signatures in an envelope.
	maxKeys = 16
	// maxEnvelopeSize is the size of the largest envelope that is decoded, in bytes.
	maxEnvelopeSize = 64 << 10
)

// Document is the list of headquarters' signing keys. It is signed by the root key.
type Document struct {
	// Version is higher than that of every earlier document. A site never goes back to a lower one.
	Version uint64 `json:"version"`
	// Ends is when the keys expire.
	Ends time.Time `json:"ends"`
	// Keys are the public signing keys.
	Keys []ed25519.PublicKey `json:"keys"`
}

// Names reports whether the document lists the signing key with the given ID.
func (d *Document) Names(keyID string) bool { return d.findKey(keyID) != nil }

// findKey returns the signing key with the given ID. It returns nil if there is none, or if d is nil.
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

// Sign signs the document with the root key, and returns it as a DSSE envelope.
func (d *Document) Sign(rootKey ed25519.PrivateKey) ([]byte, error) {
	return signEnvelope(NewSigner(rootKey), documentType, d)
}

// OpenDocument decodes the result of Document.Sign, and verifies that one of the root keys has signed it. If
// rootKeys is empty, the signature is not verified: a group that does not verify signatures still passes the
// document on to the groups below.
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

	if len(rootKeys) > 0 && !isSignedByAny(rootKeys, payload, envelope.Signatures) {
		return nil, fmt.Errorf("the list of signing keys, version %d, is not signed by the root key in trust.root: %w",
			doc.Version, ErrForged)
	}
	return doc, nil
}

// isSignedByAny reports whether one of the signatures of a Document's payload was made with one of rootKeys.
func isSignedByAny(rootKeys []ed25519.PublicKey, payload []byte, signatures []dsse.Signature) bool {
	message := dsse.PAE(documentType, payload) // DSSE signs the payload together with its type
	for _, rootKey := range rootKeys {
		for _, s := range signatures {
			sig, err := base64.StdEncoding.DecodeString(s.Sig)
			if err == nil && ed25519.Verify(rootKey, message, sig) {
				return true
			}
		}
	}
	return false
}

// signEnvelope encodes v as JSON, signs it, and returns the DSSE envelope.
func signEnvelope(s *Signer, payloadType string, v any) ([]byte, error) {
	payload, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}

	signature := base64.StdEncoding.EncodeToString(s.sign(payloadType, payload))
	return json.Marshal(dsse.Envelope{
		PayloadType: payloadType,
		Payload:     base64.StdEncoding.EncodeToString(payload),
		Signatures:  []dsse.Signature{{KeyID: s.id, Sig: signature}},
	})
}

// decodeEnvelope decodes a DSSE envelope of the given payload type, and unmarshals its JSON payload into v. It
// does not verify the signatures. It returns the raw payload and the envelope, so that the caller can verify
// them.
func decodeEnvelope(payloadType string, data []byte, v any) (payload []byte, envelope dsse.Envelope, err error) {
	if len(data) > maxEnvelopeSize {
		return nil, envelope, fmt.Errorf("an envelope of %d bytes, at most %d", len(data), maxEnvelopeSize)
	}

	if err := json.Unmarshal(data, &envelope); err != nil {
		return nil, envelope, fmt.Errorf("it is not a DSSE envelope: %w", err)
	}
	if envelope.PayloadType != payloadType || len(envelope.Signatures) > maxKeys {
		return nil, envelope, fmt.Errorf("an envelope of type %.80q with %d signatures",
			envelope.PayloadType, len(envelope.Signatures))
	}

	if payload, err = envelope.DecodeB64Payload(); err != nil {
		return nil, envelope, err
	}
	if err := json.Unmarshal(payload, v); err != nil {
		return nil, envelope, fmt.Errorf("its payload is invalid: %w", err)
	}
	return payload, envelope, nil
}
