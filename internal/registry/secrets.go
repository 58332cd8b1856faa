package registry

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"html"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

const (
	// minSecret is the minimum length of a secret, in bytes, that is redacted: a shorter one occurs in any
	// text.
	minSecret = 4
	// maxCredentials and maxTokens bound how many are stored, each in several spellings.
	maxCredentials = 256
	maxTokens      = 2 * maxSessions
	redacted       = "…"
)

// secrets are what a client authenticates itself with. A registry, or a proxy in front of it, may repeat a
// header or a body in its error message, which appears in logs, tables and pages. So secrets are redacted
// there. Old ones are kept too, since a response may be late. It is safe for concurrent use.
type secrets struct {
	mu                  sync.Mutex
	credentials, tokens []string
}

// add stores credentials.
func (s *secrets) add(config authn.AuthConfig) {
	s.mu.Lock()
	defer s.mu.Unlock()
	words := []string{config.Password, config.Auth, config.IdentityToken, config.RegistryToken}
	if config.Password != "" {
		words = append(words, inBase64(config.Username+":"+config.Password)...)
		words = append(words, inBase64(config.Password)...)
	}
	s.credentials = addSpellings(s.credentials, maxCredentials, words)
}

// addToken stores the tokens of the token service.
func (s *secrets) addToken(t *transport.Token) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tokens = addSpellings(s.tokens, maxTokens, []string{t.Token, t.AccessToken, t.RefreshToken})
}

// inBase64 encodes a text as in headers, without padding.
func inBase64(text string) []string {
	return []string{base64.RawStdEncoding.EncodeToString([]byte(text)),
		base64.RawURLEncoding.EncodeToString([]byte(text))}
}

// addSpellings adds words to a list in every spelling that a response may have. The oldest are dropped if the
// list is full.
func addSpellings(list []string, limit int, words []string) []string {
	for _, w := range words {
		quoted, _ := json.Marshal(w) // a string can always be encoded
		inner := string(quoted[1 : len(quoted)-1])
		for _, spelt := range []string{w, url.QueryEscape(w), url.PathEscape(w), inner,
			strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(w), html.EscapeString(w)} {
			if len(spelt) >= minSecret && !slices.Contains(list, spelt) {
				list = append(list, spelt)
			}
		}
	}
	return list[max(0, len(list)-limit):]
}

// redact redacts the secrets in a registry's text.
func (s *secrets) redact(text string) string {
	if len(text) < minSecret {
		return text
	}
	s.mu.Lock()
	words := slices.Concat(s.credentials, s.tokens)
	s.mu.Unlock()
	// The longest first, since a shorter one may be a part of it.
	slices.SortFunc(words, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	for _, w := range words {
		text = strings.ReplaceAll(text, w, redacted)
	}
	return text
}

// clean prepares the registry's text for an error message: without the client's secrets, shortened, and
// without control characters. Secrets are redacted first, so that no half of one remains.
func (c *Client) clean(s string) string { return c.auth.creds.secrets.clean(s) }

func (s *secrets) clean(text string) string { return clean(s.redact(text)) }

// destination returns an address without the parts that may contain a signature or a secret: query, fragment
// and user.
func destination(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		before, _, _ := strings.Cut(address, "?")
		return before
	}
	if u.RawQuery != "" {
		u.RawQuery = redacted
	}
	if u.User != nil {
		u.User = url.User(redacted)
	}
	u.Fragment = ""
	u.RawFragment = ""
	return strings.ReplaceAll(u.String(), url.PathEscape(redacted), redacted)
}
