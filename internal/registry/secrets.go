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
	// minSecretBytes is the minimum length of a secret that is redacted. A shorter secret could occur in any
	// text by chance.
	minSecretBytes = 4
	// maxCredentials and maxTokens limit the number of stored texts. Each encoding of a secret counts as one
	// text.
	maxCredentials = 256
	maxTokens      = 2 * maxSessions // maxSessions is the number of tokens that the client caches.
	// redacted is the text that replaces a secret.
	redacted = "…"
)

// secrets collects the passwords and tokens of a client, so that they can be redacted in error messages. A
// registry, or a proxy in front of it, may repeat a header or a body of the request in its error message, and
// that message appears in logs, tables and web pages. Old secrets are kept too, because a response may arrive
// late. It is safe for concurrent use.
type secrets struct {
	mu                  sync.Mutex
	credentials, tokens []string
}

// add records the secrets in the credentials, including the form that they have in an Authorization header.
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

// addToken records the tokens in a response of the token service.
func (s *secrets) addToken(t *transport.Token) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tokens = addEncodings(s.tokens, maxTokens, []string{t.Token, t.AccessToken, t.RefreshToken})
}

// base64Forms returns the standard and the URL-safe base64 encoding of text, without padding.
func base64Forms(text string) []string {
	return []string{
		base64.RawStdEncoding.EncodeToString([]byte(text)),
		base64.RawURLEncoding.EncodeToString([]byte(text)),
	}
}

// addEncodings appends the values to list, in every encoding in which a response may repeat them. It returns
// at most limit texts, and drops the oldest.
func addEncodings(list []string, limit int, values []string) []string {
	for _, value := range values {
		for _, encoded := range encodingsOf(value) {
			if len(encoded) >= minSecretBytes && !slices.Contains(list, encoded) {
				list = append(list, encoded)
			}
		}
	}
	return list[max(0, len(list)-limit):]
}

// encodingsOf returns value as it may appear in plain text, in a URL, in a quoted string and in a web page.
func encodingsOf(value string) []string {
	quoted, _ := json.Marshal(value) // A string can always be encoded.
	jsonEscaped := string(quoted[1 : len(quoted)-1])
	// Go's JSON encoder also escapes characters such as < and &, which other encoders leave as they are.
	minimallyEscaped := strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(value)
	return []string{
		value,
		url.QueryEscape(value),
		url.PathEscape(value),
		jsonEscaped,
		minimallyEscaped,
		html.EscapeString(value),
	}
}

// redact replaces all recorded secrets in a text from the registry.
func (s *secrets) redact(text string) string {
	if len(text) < minSecretBytes {
		return text
	}

	s.mu.Lock()
	values := slices.Concat(s.credentials, s.tokens)
	s.mu.Unlock()

	// The longest secrets are replaced first, because a shorter secret may be a part of a longer one.
	slices.SortFunc(values, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	for _, value := range values {
		text = strings.ReplaceAll(text, value, redacted)
	}
	return text
}

// clean prepares a text from the registry for an error message. It redacts the client's secrets, shortens the
// text, and replaces control characters. Secrets are redacted first, so that shortening can't leave half of a
// secret behind.
func (c *Client) clean(s string) string { return c.auth.creds.secrets.clean(s) }

// clean implements Client.clean. The function clean that it calls only shortens and replaces control characters.
func (s *secrets) clean(text string) string { return clean(s.redact(text)) }

// redactURL removes the parts of a URL that may contain a signature or a secret: the query, the fragment and
// the user.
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

	// URL.String escapes the replacement in the user's name, so make it readable again.
	return strings.ReplaceAll(u.String(), url.PathEscape(redacted), redacted)
}
