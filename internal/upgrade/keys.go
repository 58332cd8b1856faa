package upgrade

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/keyid"
)

// maxKeys is the maximum number of keys in a file, and of endorsements in a build.
const maxKeys = 16

// Keys are the public keys that a machine trusts.
type Keys []ed25519.PublicKey

// ParseKeys parses one or more Ed25519 public keys in PEM, as "openssl pkey -pubout" writes them.
func ParseKeys(data []byte) (Keys, error) {
	var keys Keys
	rest := textfile.DecodeByMark(data)
	for {
		var block *pem.Block
		block, rest = pem.Decode(rest)
		if block == nil {
			break
		}

		if block.Type != "PUBLIC KEY" {
			return nil, fmt.Errorf("it has a %.40q, and may have only public keys: "+
				"write them with 'openssl pkey -in KEY -pubout'", block.Type)
		}
		key, err := parsePublicKey(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("key %d: %w", len(keys)+1, err)
		}
		keys = append(keys, key)
	}

	if len(keys) == 0 {
		return nil, errors.New("it has no public key in PEM: write one with 'openssl pkey -in KEY -pubout'")
	}
	if len(keys) > maxKeys {
		return nil, fmt.Errorf("it has %d keys, and at most %d are allowed", len(keys), maxKeys)
	}
	return keys, nil
}

var errNotEd25519 = errors.New("it is not an Ed25519 key: create one with 'openssl genpkey -algorithm ed25519'")

func parsePublicKey(der []byte) (ed25519.PublicKey, error) {
	parsed, err := x509.ParsePKIXPublicKey(der)
	key, isEd25519 := parsed.(ed25519.PublicKey)
	if err != nil || !isEd25519 {
		return nil, errNotEd25519
	}
	return key, nil
}

// ParsePrivateKey parses an Ed25519 private key in PEM, as "openssl genpkey -algorithm ed25519" writes it.
func ParsePrivateKey(data []byte) (ed25519.PrivateKey, error) {
	block, _ := pem.Decode(textfile.DecodeByMark(data))
	switch {
	case block != nil && block.Type == "ENCRYPTED PRIVATE KEY":
		return nil, errors.New("it is encrypted: pass the output of 'openssl pkey -in KEY' through a pipe")
	case block == nil || block.Type != "PRIVATE KEY":
		return nil, errors.New("it has no private key in PEM: create one with 'openssl genpkey -algorithm ed25519'")
	}

	parsed, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	key, isEd25519 := parsed.(ed25519.PrivateKey)
	if err != nil || !isEd25519 {
		return nil, errNotEd25519
	}
	return key, nil
}

// PEM returns the keys in the form that ParseKeys reads.
func (keys Keys) PEM() (data []byte) {
	for _, key := range keys {
		data = append(data, pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: derOf(key)})...)
	}
	return data
}

// IDs returns the ID of each key.
func (keys Keys) IDs() (ids []KeyID) {
	for _, key := range keys {
		ids = append(ids, IDOf(key))
	}
	return ids
}

// KeyID names a key in reports and messages. It is too short to decide whom to trust.
type KeyID uint32

// IDOf returns the first four bytes of the SHA-256 of a key in DER.
func IDOf(key ed25519.PublicKey) KeyID {
	sum := sha256.Sum256(derOf(key))
	return KeyID(keyid.Short(sum[:]))
}

func (id KeyID) String() string { return fmt.Sprintf("%08x", uint32(id)) }

func derOf(key ed25519.PublicKey) []byte {
	der, _ := x509.MarshalPKIXPublicKey(key) // It fails only for other types of keys.
	return der
}
