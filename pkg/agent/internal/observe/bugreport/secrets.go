package bugreport

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"html"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// minSecretLength is the minimum length of a secret that is searched for. A shorter string occurs in any
	// text.
	minSecretLength = 4
	// minURLTokenLength is the minimum length at which a part of a webhook's URL counts as a secret on its
	// own. Shorter parts are ordinary words such as "services".
	minURLTokenLength = 12
)

// NewRedactor returns a Redactor for the current passwords and tokens of a site. It reads them from the files
// that cfg names, and from the proxy settings of e.
func NewRedactor(cfg *config.Config, e *env.Env) *Redactor {
	var s secrets
	s.addLogin(cfg.Registry.Username, readSecret(cfg.Registry.PasswordFile))
	s.addLogin(cfg.OIDC.ClientID, readSecret(cfg.OIDC.ClientSecretFile))
	s.addHeader(readSecret(cfg.Webhook.SecretFile))
	s.addHeader(readSecret(cfg.Reporter.TokenFile))

	for _, n := range cfg.Notify {
		s.addWebhook(cmp.Or(readSecret(n.URLFile), n.URL))
		s.addHeader(readSecret(n.SecretFile))
	}
	for _, l := range cfg.Rollouts.Logins {
		s.addLogin(l.Username, readSecret(l.PasswordFile))
		s.addHeader(readSecret(l.TokenFile))
	}
	s.addProxies(e)

	slices.Sort(s)
	return &Redactor{knownSecrets: slices.Compact(s)}
}

// readSecret returns the secret in a file. It returns "" if no file is set, or if the file can't be read. It
// ignores the error, because the doctor's checks report an unreadable file.
func readSecret(file string) string {
	data, _ := files.ReadFile(file)
	return textfile.Value(data)
}

// secrets lists each secret in all spellings that an error message or a log line may use.
type secrets []string

// add adds a secret as it is, and in its escaped and encoded spellings.
func (s *secrets) add(secret string) {
	if len(secret) < minSecretLength {
		return
	}

	unquoted := func(text string) string { return text[1 : len(text)-1] }
	inJSON, _ := json.Marshal(secret) // a string can always be encoded
	spellings := []string{
		secret,
		unquoted(string(inJSON)),
		unquoted(strconv.Quote(secret)),
		html.EscapeString(secret),
		url.QueryEscape(secret),
		url.PathEscape(secret),
		base64.RawStdEncoding.EncodeToString([]byte(secret)),
		base64.RawURLEncoding.EncodeToString([]byte(secret)),
	}

	for _, spelling := range spellings {
		// The logger quotes values, which escapes each spelling once more.
		*s = append(*s, spelling, unquoted(strconv.Quote(spelling)))
	}
}

// addLogin adds a password, and the form "user:password" that basic authentication encodes.
func (s *secrets) addLogin(user, password string) {
	if password != "" {
		s.add(password)
		s.add(user + ":" + password)
	}
}

// addHeader adds the value of an HTTP header. If the value begins with a scheme such as "Bearer", it also adds
// the token after the scheme.
func (s *secrets) addHeader(value string) {
	_, token, _ := strings.Cut(value, " ")
	s.add(value)
	s.add(token)
}

// addURLUser adds the login in the user information of a URL.
func (s *secrets) addURLUser(u *url.URL) {
	password, _ := u.User.Password()
	s.addLogin(u.User.Username(), password)
}

// addWebhook adds the parts of a chat service's webhook URL that may be its token. If the URL can't be parsed,
// it adds the whole URL.
func (s *secrets) addWebhook(address string) {
	u, err := url.Parse(address)
	if err != nil {
		s.add(address)
		return
	}
	s.addURLUser(u)

	parts := strings.Split(u.Path, "/")
	for _, values := range u.Query() {
		parts = append(parts, values...)
	}

	parts = append(parts, u.RequestURI()) // the whole path with the query

	for _, part := range parts {
		if len(part) < minURLTokenLength {
			continue
		}
		s.add(strings.TrimPrefix(part, "/"))
	}
}

// addProxies adds the passwords of the HTTP and HTTPS proxies. It only looks up the proxies, and sends no
// request.
func (s *secrets) addProxies(e *env.Env) {
	if e.Proxy == nil {
		return
	}

	for _, scheme := range []string{"http", "https"} {
		proxy, err := e.Proxy(&http.Request{URL: &url.URL{Scheme: scheme, Host: "any.invalid"}})
		if err == nil && proxy != nil {
			s.addURLUser(proxy)
		}
	}
}
