package trust

import (
	"crypto/ed25519"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
)

// These are the types of the PEM blocks in key files.
const (
	privateBlock  = "PRIVATE KEY"
	publicBlock   = "PUBLIC KEY"
	documentBlock = "FANOUT SIGNING KEYS"
)

// EncodePublic returns the content of the PEM file for a public root key.
func EncodePublic(key ed25519.PublicKey) ([]byte, error) {
	der, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: publicBlock, Bytes: der}), nil
}

// DecodePublic returns the public root keys in a PEM file. The file has several keys while the root key is
// being replaced.
func DecodePublic(data []byte) ([]ed25519.PublicKey, error) {
	var keys []ed25519.PublicKey
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != publicBlock {
			return nil, fmt.Errorf("it has a %s, and only the public root key belongs here", block.Type)
		}
		key, err := x509.ParsePKIXPublicKey(block.Bytes)
		if err != nil {
			return nil, err
		}
		public, ok := key.(ed25519.PublicKey)
		if !ok {
			return nil, errors.New("its key is not an Ed25519 key")
		}
		keys = append(keys, public)
	}

	if len(keys) == 0 {
		return nil, errors.New("it has no public key in PEM format")
	}
	return keys, nil
}

// EncodePrivate returns the content of the PEM file for a private key. For a signing key, document is the
// signed Document that lists the key. For the root key, document is nil.
func EncodePrivate(key ed25519.PrivateKey, document []byte) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}

	out := pem.EncodeToMemory(&pem.Block{Type: privateBlock, Bytes: der})
	if document != nil {
		out = append(out, pem.EncodeToMemory(&pem.Block{Type: documentBlock, Bytes: document})...)
	}
	return out, nil
}

// DecodePrivate parses the result of EncodePrivate. document is nil if the file contains no signed Document.
func DecodePrivate(data []byte) (key ed25519.PrivateKey, document []byte, err error) {
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		switch block.Type {
		case documentBlock:
			document = block.Bytes
		case privateBlock:
			parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
			if err != nil {
				return nil, nil, err
			}
			var ok bool
			if key, ok = parsed.(ed25519.PrivateKey); !ok {
				return nil, nil, errors.New("its key is not an Ed25519 key")
			}
		}
	}

	if key == nil {
		return nil, nil, errors.New("it has no private key in PEM format")
	}
	return key, document, nil
}

// DecodeSigning parses the file of a signing key. It returns a signer for the key, and the file's Document in
// both signed and decoded form. The document must list the key, and is verified with rootKeys as in
// OpenDocument.
func DecodeSigning(rootKeys []ed25519.PublicKey, data []byte) (_ *Signer, signed []byte, _ *Document, _ error) {
	key, signed, err := DecodePrivate(data)
	if err != nil {
		return nil, nil, nil, err
	}
	if signed == nil {
		return nil, nil, nil, errors.New("it has no list of signing keys; is it the root key?")
	}

	doc, err := OpenDocument(rootKeys, signed)
	if err != nil {
		return nil, nil, nil, err
	}

	signer := NewSigner(key)
	if !doc.Names(signer.ID()) {
		return nil, nil, nil, fmt.Errorf("its list of signing keys does not name its key %s", signer.ID())
	}
	return signer, signed, doc, nil
}
