// Package reporter lets a reporter and an agent prove to each other that they have the same token. A reporter
// is a program that reports to a site which images run at a cluster.
//
// Two Ed25519 keys are derived from the token, one for each side. Each side presents its key in an ordinary
// TLS 1.3 handshake, and accepts only the other side's key. So the token is never sent, and neither a CA nor a
// clock is needed.
//
// The agents of a group store their own private key and the reporter's public key. Somebody who steals these
// can pose as the group to that reporter, but can't send reports.
package reporter

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"

	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Token is the secret of a reporter.
type Token string

// tokenPattern matches a valid token. Besides letters and digits, it allows the other characters of base64,
// since tools that generate secrets often write base64.
var tokenPattern = regexp.MustCompile(`^[A-Za-z0-9+/=_-]{32,256}$`)

// NewToken returns a random token.
func NewToken() Token {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // never fails
	return Token(hex.EncodeToString(b))
}

// ReadToken reads a token from a file that contains nothing else.
func ReadToken(file string) (Token, error) {
	content, err := files.ReadFile(file)
	if err != nil {
		return "", err
	}
	t, err := parseToken(content)
	if err != nil {
		return "", fmt.Errorf("%s: %w", file, err)
	}
	return t, nil
}

func parseToken(content []byte) (Token, error) {
	text := textfile.Value(content)
	if !tokenPattern.MatchString(text) {
		return "", errors.New("the file must have only a token, which is 32 to 256 random letters and digits")
	}
	return Token(text), nil
}

// Stored returns the form in which an agent stores the token: the reporter's public key and the seed of the
// agent's private key. name is a label for people, which identifies the holder of the token.
func (t Token) Stored(name string) *catalogv1.ReporterToken {
	return &catalogv1.ReporterToken{
		Name:      name,
		Key:       publicKey(t.reporterKey()),
		AgentSeed: t.agentKey().Seed(),
	}
}

func (t Token) reporterKey() ed25519.PrivateKey { return t.deriveKey("reporter") }
func (t Token) agentKey() ed25519.PrivateKey    { return t.deriveKey("agent") }

// deriveKey returns the private key of one side of the connection, which is "reporter" or "agent".
func (t Token) deriveKey(side string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte("fanout reporter token " + side + " " + string(t)))
	return ed25519.NewKeyFromSeed(seed[:])
}

func publicKey(key ed25519.PrivateKey) ed25519.PublicKey { return key.Public().(ed25519.PublicKey) }
