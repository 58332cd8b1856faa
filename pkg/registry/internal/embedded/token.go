package embedded

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/probe"
)

const (
	// tokenPath is where clients get tokens.
	tokenPath = "/token"
	// tokenLifetime is how long a token is valid, unless the user's password changes.
	tokenLifetime = 15 * time.Minute
	// anonymousToken is issued to clients without a password. It grants no more rights than a request without
	// credentials has.
	anonymousToken = "anonymous"
	// maxTokenRequestBytes is the limit for the body of an OAuth request, in bytes.
	maxTokenRequestBytes = 64 << 10
)

// tokenSigner issues and verifies the bearer tokens of users and pull accounts. Its key is derived from the
// secret in the registry's storage, so a token is also valid at other registries with the same storage.
type tokenSigner struct{ key []byte }

func newTokenSigner(secret string) tokenSigner {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte("tokens"))
	return tokenSigner{mac.Sum(nil)}
}

// issue returns a token of the form USER.EXPIRY.SIGNATURE. hash is the stored hash of the user's password. The
// signature covers it, so the token becomes invalid when the password changes.
func (t tokenSigner) issue(user string, hash []byte, now time.Time) string {
	text := base64.RawURLEncoding.EncodeToString([]byte(user)) + "." +
		strconv.FormatInt(now.Add(tokenLifetime).Unix(), 10)
	return text + "." + t.sign(text, hash)
}

func (t tokenSigner) sign(text string, hash []byte) string {
	mac := hmac.New(sha256.New, t.key)
	mac.Write([]byte(text + "."))
	mac.Write(hash)
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

// owner returns the user to whom a token was issued. valid is true if the token has not expired, and the user
// is in users and still has the password for which it was issued.
func (t tokenSigner) owner(token string, users *htpasswd.Users, now time.Time) (user string, valid bool) {
	// The token has the form USER.EXPIRY.SIGNATURE, and the signature covers the text before it.
	lastDot := strings.LastIndex(token, ".")
	if lastDot < 0 {
		return "", false
	}
	text := token[:lastDot]
	signature := token[lastDot+1:]

	encodedUser, expiry, ok := strings.Cut(text, ".")
	if !ok {
		return "", false
	}
	name, err := base64.RawURLEncoding.DecodeString(encodedUser)
	if err != nil {
		return "", false
	}
	user = string(name)

	isSigned := slices.ContainsFunc(users.Hashes(user), func(hash []byte) bool {
		return hmac.Equal([]byte(signature), []byte(t.sign(text, hash)))
	})
	until, err := strconv.ParseInt(expiry, 10, 64)
	if err != nil {
		return user, false
	}
	return user, isSigned && now.Before(time.Unix(until, 0))
}

// scopesOf returns the scopes in a request for a token, such as "repository:shop/web:pull".
func scopesOf(form url.Values) []string { return strings.Fields(strings.Join(form["scope"], " ")) }

// requestsOnlyPulls reports whether a token is requested for pulls and nothing else. It returns false for a
// request without a scope, which "docker login" sends.
func requestsOnlyPulls(form url.Values) bool {
	scopes := scopesOf(form)
	for _, scope := range scopes {
		if !strings.HasSuffix(scope, ":pull") {
			return false
		}
	}
	return len(scopes) > 0
}

// scopesNeedLogin reports whether the scopes of a token request need a login. Every scope other than a pull
// does, and so does a request without a scope. A pull needs a login if its repository does. The probe's
// repository is exempt: it has an empty image with which a node tests where its pulls go.
func scopesNeedLogin(form url.Values, rules *pullRules) bool {
	if !requestsOnlyPulls(form) {
		return true
	}
	for _, scope := range scopesOf(form) {
		repo := strings.TrimSuffix(strings.TrimPrefix(scope, "repository:"), ":pull")
		isProbe := path.Base(repo) == probe.Repository
		if rules.needsLogin(repo) && !isProbe {
			return true
		}
	}
	return false
}

// loginOf returns the name and the password in a request for a token, whose form must be parsed. An OAuth
// client sends them in the form, and other clients use Basic authentication.
func loginOf(r *http.Request) (name, password string, ok bool) {
	if r.PostForm.Get("grant_type") == "password" {
		return r.PostForm.Get("username"), r.PostForm.Get("password"), true
	}
	return r.BasicAuth()
}

// serveToken is the token endpoint. A client with a correct password gets a signed token, and a client without
// a password gets anonymousToken. A wrong password is refused, unless the client requests only what everybody
// may do.
func (g *gate) serveToken(w http.ResponseWriter, r *http.Request, rules *pullRules) {
	r.Body = http.MaxBytesReader(w, r.Body, maxTokenRequestBytes)
	_ = r.ParseForm() // values that can't be parsed count as missing

	// OAuth clients use POST, which is accepted only for pulls. If they need more, they try again with GET.
	isOAuthPull := r.Method == http.MethodPost && requestsOnlyPulls(r.Form)
	if r.Method != http.MethodGet && !isOAuthPull {
		w.Header().Set("Allow", http.MethodGet)
		http.Error(w, "use GET", http.StatusMethodNotAllowed)
		return
	}

	token := anonymousToken
	now := g.env.Now()
	if name, password, ok := loginOf(r); ok {
		_, hash, err := g.verifyPassword(r.Context(), rules, name, password)
		switch {
		case err == nil:
			token = g.tokens.issue(name, hash, now)
		case scopesNeedLogin(r.Form, rules):
			g.refuse(w, r, rules, err)
			return
		default:
			// The login is wrong, but these pulls need none. The client gets the anonymous token.
		}
	}

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(map[string]any{
		"token":        token,
		"access_token": token,
		"expires_in":   int(tokenLifetime.Seconds()),
		"issued_at":    now.UTC().Format(time.RFC3339),
	})
}
