// Package reporter lets a reporter and an agent prove to each other that they know one token.
//
// Two Ed25519 keys are derived from the token, one for each end. Each end shows its key in an ordinary TLS 1.3 handshake,
// and expects exactly the other one. So the token is never sent, and neither a CA nor a clock is needed. A group stores its
// own key and the public half of the reporter's. A thief of those can pose as the group to that reporter, but can't report.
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

// tokenPattern also allows the other characters of base64, which tools for secrets often write.
var tokenPattern = regexp.MustCompile(`^[A-Za-z0-9+/=_-]{32,256}$`)

// NewToken returns a random token.
func NewToken() Token {
	b := make([]byte, 32)
	_, _ = rand.Read(b) // never fails
	return Token(hex.EncodeToString(b))
}

// ReadToken reads the token in a file.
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

// Stored returns what an agent needs to know of the token.
func (t Token) Stored(name string) *catalogv1.ReporterToken {
	return &catalogv1.ReporterToken{Name: name, Key: publicKey(t.reporterKey()), AgentSeed: t.agentKey().Seed()}
}

func (t Token) reporterKey() ed25519.PrivateKey { return t.deriveKey("reporter") }
func (t Token) agentKey() ed25519.PrivateKey    { return t.deriveKey("agent") }

func (t Token) deriveKey(side string) ed25519.PrivateKey {
	seed := sha256.Sum256([]byte("fanout reporter token " + side + " " + string(t)))
	return ed25519.NewKeyFromSeed(seed[:])
}

func publicKey(key ed25519.PrivateKey) ed25519.PublicKey { return key.Public().(ed25519.PublicKey) }
