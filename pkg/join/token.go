package join

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"strings"
)

// tokenBytes is the number of random bytes in a token. The token is their hexadecimal encoding.
const tokenBytes = 16

// Token is a join token: a secret with which one site or user can get a certificate.
type Token string

// NewToken returns a random token.
func NewToken() Token {
	b := make([]byte, tokenBytes)
	_, _ = rand.Read(b) // never fails
	return Token(hex.EncodeToString(b))
}

// ParseToken checks the form of a token that a person has entered, and returns it in lower case without
// surrounding spaces.
func ParseToken(s string) (Token, error) {
	s = strings.ToLower(strings.TrimSpace(s))
	if b, err := hex.DecodeString(s); err != nil || len(b) != tokenBytes {
		return "", errors.New("the token is not complete; copy the whole line that 'fanoutctl token create' printed")
	}
	return Token(s), nil
}

// Key returns the public key of the token, which headquarters stores.
func (t Token) Key() []byte { return t.privateKey().Public().(ed25519.PublicKey) }

// privateKey derives the key that signs a join request.
func (t Token) privateKey() ed25519.PrivateKey {
	seed := sha256.Sum256([]byte("fanout join token " + string(t)))
	return ed25519.NewKeyFromSeed(seed[:])
}

// TokenID returns a short name for the token with the given public key, for use in lists.
func TokenID(key []byte) string {
	sum := sha256.Sum256(key)
	return hex.EncodeToString(sum[:5])
}

// checksumPrefix begins the checksum of an authority's key on a command line.
const checksumPrefix = "sha256:"

// FormatChecksum formats the checksum of an authority's key for a command line, as "sha256:" and hexadecimal
// digits.
func FormatChecksum(sum []byte) string { return checksumPrefix + hex.EncodeToString(sum) }

// ParseChecksum parses the result of FormatChecksum.
func ParseChecksum(s string) ([]byte, error) {
	digits, found := strings.CutPrefix(s, checksumPrefix)
	sum, err := hex.DecodeString(digits)
	if !found || err != nil || len(sum) != sha256.Size {
		return nil, errors.New("the checksum of the authority is not complete; it is sha256: and 64 digits")
	}
	return sum, nil
}
