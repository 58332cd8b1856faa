package embedded

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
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

// give returns a token, as USER.EXPIRY.SIGNATURE. stamp changes with the user's password.
func (t tokens) give(user string, stamp []byte, now time.Time) string {
	text := base64.RawURLEncoding.EncodeToString([]byte(user)) + "." +
		strconv.FormatInt(now.Add(tokenLife).Unix(), 10)
	return text + "." + t.sign(text, stamp)
}

func (t tokens) sign(text string, stamp []byte) string {
	mac := hmac.New(sha256.New, t.key)
	mac.Write([]byte(text + "."))
	mac.Write(stamp)
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

// valid checks a token of a user who still has the same password.
func (t tokens) valid(token string, stampOf func(user string) ([]byte, bool), now time.Time) bool {
	i := strings.LastIndex(token, ".")
	name, expiry, ok := strings.Cut(token[:max(i, 0)], ".")
	user, err := base64.RawURLEncoding.DecodeString(name)
	if !ok || err != nil {
		return false
	}
	stamp, known := stampOf(string(user))
	if !known || !hmac.Equal([]byte(token[i+1:]), []byte(t.sign(token[:i], stamp))) {
		return false
	}
	until, err := strconv.ParseInt(expiry, 10, 64)
	return err == nil && now.Before(time.Unix(until, 0))
}

// onlyPulls reports whether a token is requested for pulls and nothing else. "docker login" names no scope.
func onlyPulls(form url.Values) bool {
	scopes := strings.Fields(strings.Join(form["scope"], " "))
	return len(scopes) > 0 && !slices.ContainsFunc(scopes, func(s string) bool { return !strings.HasSuffix(s, ":pull") })
}

// serveToken gives a user a token for the password, and everybody else one for pulls. It refuses a wrong login,
// unless the client only wants to pull.
func (g *gate) serveToken(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxTokenRequest)
	_ = r.ParseForm() // what can't be read counts as missing
	// An OAuth client that wants more than pulls continues with GET.
	if r.Method != http.MethodGet && (r.Method != http.MethodPost || !onlyPulls(r.Form)) {
		w.Header().Set("Allow", http.MethodGet)
		http.Error(w, "use GET", http.StatusMethodNotAllowed)
		return
	}
	token, now := anonymousToken, g.env.Now()
	if name, password, ok := r.BasicAuth(); ok {
		if _, _, err := g.verify(r, name, password); err == nil {
			stamp, _ := g.users.Get().Stamp(name)
			token = g.tokens.give(name, stamp, now)
		} else if !onlyPulls(r.Form) {
			g.refuse(w, r, err)
			return
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(map[string]any{
		"token": token, "access_token": token, "expires_in": int(tokenLife.Seconds()),
		"issued_at": now.UTC().Format(time.RFC3339),
	})
}
