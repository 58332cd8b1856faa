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
	// tokenLife is how long a token is valid, unless the user's password changes.
	tokenLife = 15 * time.Minute
	// anonymousToken is given without a password, and is as good as none.
	anonymousToken = "anonymous"
	// maxTokenRequest is the limit for the body of an OAuth request, in bytes.
	maxTokenRequest = 64 << 10
)

// tokens signs tokens of users. The key comes from the registry's storage, so a token is also valid at other
// registries with the same storage.
type tokens struct{ key []byte }

func newTokens(secret string) tokens {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte("tokens"))
	return tokens{mac.Sum(nil)}
}

// give returns a token, as USER.EXPIRY.SIGNATURE. hash is that of the password for which it is given.
func (t tokens) give(user string, hash []byte, now time.Time) string {
	text := base64.RawURLEncoding.EncodeToString([]byte(user)) + "." +
		strconv.FormatInt(now.Add(tokenLife).Unix(), 10)
	return text + "." + t.sign(text, hash)
}

func (t tokens) sign(text string, hash []byte) string {
	mac := hmac.New(sha256.New, t.key)
	mac.Write([]byte(text + "."))
	mac.Write(hash)
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

// owner returns the user of a token, if it is valid and that user still has the password for which it was given.
func (t tokens) owner(token string, users *htpasswd.Users, now time.Time) (user string, valid bool) {
	i := strings.LastIndex(token, ".")
	encoded, expiry, ok := strings.Cut(token[:max(i, 0)], ".")
	name, err := base64.RawURLEncoding.DecodeString(encoded)
	if !ok || err != nil {
		return "", false
	}
	signed := slices.ContainsFunc(users.Hashes(string(name)), func(hash []byte) bool {
		return hmac.Equal([]byte(token[i+1:]), []byte(t.sign(token[:i], hash)))
	})
	until, err := strconv.ParseInt(expiry, 10, 64)
	return string(name), signed && err == nil && now.Before(time.Unix(until, 0))
}

func scopesOf(form url.Values) []string { return strings.Fields(strings.Join(form["scope"], " ")) }

// onlyPulls reports whether a token is requested for pulls and nothing else. "docker login" names no scope.
func onlyPulls(form url.Values) bool {
	scopes := scopesOf(form)
	return len(scopes) > 0 && !slices.ContainsFunc(scopes, func(s string) bool { return !strings.HasSuffix(s, ":pull") })
}

// needsLogin reports whether a token is requested for something that not everybody may do. Everybody may pull
// the probe.
func needsLogin(form url.Values, p *rules) bool {
	return !onlyPulls(form) || slices.ContainsFunc(scopesOf(form), func(scope string) bool {
		repo := strings.TrimSuffix(strings.TrimPrefix(scope, "repository:"), ":pull")
		return p.closed(repo) && path.Base(repo) != probe.Repository
	})
}

// serveToken gives a token for a password, and everybody else one that is as good as none. It refuses a wrong login,
// unless the client wants only what everybody may do.
func (g *gate) serveToken(w http.ResponseWriter, r *http.Request, p *rules) {
	r.Body = http.MaxBytesReader(w, r.Body, maxTokenRequest)
	_ = r.ParseForm() // what can't be read counts as missing
	// An OAuth client that wants more than pulls continues with GET.
	if r.Method != http.MethodGet && (r.Method != http.MethodPost || !onlyPulls(r.Form)) {
		w.Header().Set("Allow", http.MethodGet)
		http.Error(w, "use GET", http.StatusMethodNotAllowed)
		return
	}
	token := anonymousToken
	now := g.env.Now()
	name, password, hasLogin := r.BasicAuth()
	if r.PostForm.Get("grant_type") == "password" {
		name = r.PostForm.Get("username")
		password = r.PostForm.Get("password")
		hasLogin = true
	}
	if hasLogin {
		if _, hash, err := g.verify(r.Context(), p, name, password); err == nil {
			token = g.tokens.give(name, hash, now)
		} else if needsLogin(r.Form, p) {
			g.refuse(w, r, p, err)
			return
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(map[string]any{
		"token":        token,
		"access_token": token,
		"expires_in":   int(tokenLife.Seconds()),
		"issued_at":    now.UTC().Format(time.RFC3339),
	})
}
