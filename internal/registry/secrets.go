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
	// minSecretBytes is the minimum length of a secret, in bytes, that is redacted: a shorter one occurs in any
	// text.
	minSecretBytes = 4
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
	values := []string{config.Password, config.Auth, config.IdentityToken, config.RegistryToken}
	if config.Password != "" {
		values = append(values, base64Forms(config.Username+":"+config.Password)...)
		values = append(values, base64Forms(config.Password)...)
	}
	s.credentials = addEncodings(s.credentials, maxCredentials, values)
}

// addToken stores the tokens of the token service.
func (s *secrets) addToken(t *transport.Token) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tokens = addEncodings(s.tokens, maxTokens, []string{t.Token, t.AccessToken, t.RefreshToken})
}

// base64Forms encodes a text as in headers, without padding.
func base64Forms(text string) []string {
	return []string{base64.RawStdEncoding.EncodeToString([]byte(text)),
		base64.RawURLEncoding.EncodeToString([]byte(text))}
}

// addEncodings adds words to a list in every spelling that a response may have. The oldest are dropped if the
// list is full.
func addEncodings(list []string, limit int, values []string) []string {
	for _, value := range values {
		quoted, _ := json.Marshal(value) // a string can always be encoded
		inner := string(quoted[1 : len(quoted)-1])
		for _, spelt := range []string{value, url.QueryEscape(value), url.PathEscape(value), inner,
			strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(value), html.EscapeString(value)} {
			if len(spelt) >= minSecretBytes && !slices.Contains(list, spelt) {
				list = append(list, spelt)
			}
		}
	}
	return list[max(0, len(list)-limit):]
}

// redact redacts the secrets in a registry's text.
func (s *secrets) redact(text string) string {
	if len(text) < minSecretBytes {
		return text
	}
	s.mu.Lock()
	values := slices.Concat(s.credentials, s.tokens)
	s.mu.Unlock()
	// The longest first, since a shorter one may be a part of it.
	slices.SortFunc(values, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	for _, value := range values {
		text = strings.ReplaceAll(text, value, redacted)
	}
	return text
}

// clean prepares the registry's text for an error message: without the client's secrets, shortened, and
// without control characters. Secrets are redacted first, so that no half of one remains.
func (c *Client) clean(s string) string { return c.auth.creds.secrets.clean(s) }

func (s *secrets) clean(text string) string { return clean(s.redact(text)) }

// redactURL returns an address without the parts that may contain a signature or a secret: query, fragment
// and user.
func redactURL(address string) string {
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
