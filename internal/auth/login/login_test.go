package login_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/auth/login/logintest"
	"github.com/fanout-io/fanout/internal/transport/redial/redialtest"
)

// provider returns a provider whose clock is ahead by a number of seconds.
func provider(t *testing.T, i *logintest.Issuer, change func(*login.Config)) (*login.Provider, *atomic.Int64) {
	t.Helper()
	ahead := new(atomic.Int64)
	cfg := login.Config{Issuer: i.URL, ClientID: logintest.ClientID,
		Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load()) * time.Second) }}
	if change != nil {
		change(&cfg)
	}
	p, err := login.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p, ahead
}

// TestVerify: who a token is about, and what is said about one that is not valid.
func TestVerify(t *testing.T) {
	t.Parallel()
	i, other := logintest.New(t), logintest.New(t)
	i.Person(time.Hour, "carol@example.com", "release", "staff")
	other.Person(time.Hour, "carol@example.com")
	p, _ := provider(t, i, nil)
	sub, _ := provider(t, i, func(c *login.Config) { c.UsernameClaim, c.TeamsClaim = "sub", "roles" })
	for _, tt := range []struct {
		name  string
		p     *login.Provider
		token string
		want  string // the name and the teams, or part of the refusal
	}{
		{"valid", p, i.Token(nil), "carol@example.com release staff"},
		{"several audiences", p, i.Token(map[string]any{"aud": []string{"other", logintest.ClientID}}), "carol@example.com release staff"},
		{"other claims", sub, i.Token(map[string]any{"roles": "ops"}), "id-carol@example.com ops"},
		{"no email", p, i.Token(map[string]any{"email": nil, "preferred_username": "carol", "groups": nil}), "carol "},
		{"no name", p, i.Token(map[string]any{"email": nil, "groups": nil}), "id-carol@example.com "},
		{"address not verified", p, i.Token(map[string]any{"email_verified": false}), "has not verified that carol@example.com"},
		{"groups are no names", p, i.Token(map[string]any{"groups": []any{1}}), "oidc.teamsClaim"},
		{"invisible characters", p, i.Token(map[string]any{"email": "a\u200bb@example.com"}), "invisible"},
		{"ended", p, i.Token(map[string]any{"exp": time.Now().Add(-time.Minute).Unix()}), "this login ended at "},
		{"not yet", p, i.Token(map[string]any{"nbf": time.Now().Add(time.Hour).Unix()}), "compare the clocks"},
		{"wrong audience", p, i.Token(map[string]any{"aud": "shop"}), "for the application shop, not for fanout; log in again"},
		{"other issuer", p, other.Token(nil), "only " + i.URL + " is trusted here"},
		{"signed by another issuer", p, other.Token(map[string]any{"iss": i.URL}), i.URL + " has not signed this login"},
		{"not a token", p, "secret", "not an ID token"},
		{"too long", p, strings.Repeat("x", login.MaxTokenSize+1), "more than"},
	} {
		who, err := tt.p.Verify(t.Context(), tt.token)
		var refused *login.RefusedError
		switch {
		case who != nil && who.Name+" "+strings.Join(who.Teams, " ") != tt.want:
			t.Errorf("%s: %+v, want %q", tt.name, who, tt.want)
		case who == nil && (!errors.As(err, &refused) || !strings.Contains(err.Error(), tt.want)):
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
}

// TestVerify_IssuerAway: tokens are verified with the known keys for a day, and a new key is learned at once.
func TestVerify_IssuerAway(t *testing.T) {
	t.Parallel()
	i := logintest.New(t)
	i.Person(100*time.Hour, "carol@example.com")
	p, ahead := provider(t, i, nil)
	i.Down(true)
	if _, err := p.Verify(t.Context(), i.Token(nil)); !errors.Is(err, login.ErrUnavailable) {
		t.Errorf("before its keys are known: %v", err)
	}
	i.Down(false)
	ahead.Add(20)
	old := i.Token(nil)
	if _, err := p.Verify(t.Context(), old); err != nil {
		t.Fatal(err)
	}
	i.Rotate()
	ahead.Add(20)
	if _, err := p.Verify(t.Context(), i.Token(nil)); err != nil {
		t.Errorf("with a new key: %v", err)
	}
	if _, err := p.Verify(t.Context(), old); err == nil {
		t.Error("a key that was withdrawn is still accepted")
	}
	i.Down(true)
	ahead.Add(20 * 3600)
	if _, err := p.Verify(t.Context(), i.Token(nil)); err != nil {
		t.Errorf("the issuer is away for hours: %v", err)
	}
	ahead.Add(5 * 3600)
	if _, err := p.Verify(t.Context(), i.Token(nil)); !errors.Is(err, login.ErrUnavailable) {
		t.Errorf("the issuer is away for a day: %v", err)
	}
}

// TestFlow logs in with a browser, renews the tokens, and logs in with a device.
func TestFlow(t *testing.T) {
	t.Parallel()
	i := logintest.New(t)
	i.Person(time.Hour, "carol@example.com")
	p, _ := provider(t, i, nil)
	a, err := p.Begin(t.Context(), "http://127.0.0.1:1/back")
	if err != nil {
		t.Fatal(err)
	}
	browser := http.Client{CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	resp, err := browser.Get(a.URL)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	back, err := resp.Location()
	if err != nil {
		t.Fatal(err)
	}
	wrong := back.Query()
	wrong.Set("state", "x")
	if _, _, err := p.Finish(t.Context(), a, wrong); err == nil {
		t.Error("an answer to another login was accepted")
	}
	first, who, err := p.Finish(t.Context(), a, back.Query())
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := p.Finish(t.Context(), a, back.Query()); err == nil {
		t.Error("the same answer was accepted twice")
	}
	next, again, err := p.Refresh(t.Context(), first.Refresh)
	if err != nil || next.Refresh == first.Refresh || cmp.Diff(who.Name, again.Name) != "" {
		t.Errorf("renewed: %v, %+v", err, again)
	}
	var refused *login.RefusedError
	i.Down(true)
	if _, _, err := p.Refresh(t.Context(), next.Refresh); !errors.Is(err, login.ErrUnavailable) {
		t.Errorf("the issuer is away: %v", err)
	}
	i.Down(false)
	i.Revoke()
	if _, _, err := p.Refresh(t.Context(), next.Refresh); !errors.As(err, &refused) {
		t.Errorf("the issuer has ended the login: %v", err)
	}
	d, err := p.BeginDevice(t.Context())
	if err != nil || d.Code() != "ABCD-EFGH" || d.Address() != i.URL+"/activate" {
		t.Fatal(d, err)
	}
	if _, who, err := p.FinishDevice(t.Context(), d); err != nil || who.Name != "carol@example.com" {
		t.Errorf("with a device: %+v, %v", who, err)
	}
}

// TestDeadConnection: a connection to the issuer that gives no more answers is not used again.
func TestDeadConnection(t *testing.T) {
	t.Parallel()
	keys := logintest.New(t)
	s := redialtest.New(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.URL.Path == "/keys" {
			keys.Config.Handler.ServeHTTP(w, r)
			return
		}
		fmt.Fprintf(w, `{"issuer":%[1]q,"jwks_uri":"%[1]s/keys","token_endpoint":%[1]q,"access_token":"a"}`, "https://"+r.Host)
	}))
	p, err := login.New(login.Config{Issuer: s.URL, CAFile: s.CAFile})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	s.Recovers(t, func(ctx context.Context) error {
		if _, _, err := p.Refresh(ctx, "token"); errors.Is(err, login.ErrUnavailable) {
			return err
		}
		return nil // an answer without an ID token
	})
}

// TestVerify_UnsupportedKeys: keys that can't be used do not prevent logins with another one. A login that needs one
// names it.
func TestVerify_UnsupportedKeys(t *testing.T) {
	t.Parallel()
	i := logintest.New(t)
	i.Person(time.Hour, "carol@example.com")
	for _, key := range []string{
		`{"kid":"k1","kty":"EC","crv":"secp256k1","x":"AA","y":"AA"}`, `{"kid":"ed448","kty":"OKP","crv":"Ed448","x":"AA"}`,
		`{"kid":"new","kty":"AKP"}`, `{"kid":"chain","kty":"RSA","n":"AQAB","e":"AQAB","x5c":["AA=="]}`, `{"kid":7}`, `"key"`, `null`,
	} {
		i.AddKey(key)
	}
	p, _ := provider(t, i, nil)
	if _, err := p.Verify(t.Context(), i.Token(nil)); err != nil {
		t.Error(err)
	}
	_, rest, _ := strings.Cut(i.Token(nil), ".")
	header := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"ES256K","kid":"k1"}`))
	_, err := p.Verify(t.Context(), header+"."+rest)
	if !errors.As(err, new(*login.RefusedError)) || !strings.Contains(err.Error(), `key "k1", which can't be used`) {
		t.Errorf("signed with such a key: %v", err)
	}
}

// TestVerify_TeamsOmitted: a token without groups differs from one that has no room for them.
func TestVerify_TeamsOmitted(t *testing.T) {
	t.Parallel()
	i := logintest.New(t)
	i.Person(time.Hour, "carol@example.com")
	i.OmitTeams()
	for _, tt := range []struct {
		teamsClaim string
		claims     map[string]any
		want       bool
	}{
		{"", nil, true}, {"", map[string]any{"_claim_names": nil}, false},
		{"", map[string]any{"_claim_names": nil, "hasgroups": true}, true},
		{"", map[string]any{"hasgroups": true, "groups": []string{"staff"}}, false},
		{"roles", map[string]any{"hasgroups": true}, false},
	} {
		p, _ := provider(t, i, func(c *login.Config) { c.TeamsClaim = tt.teamsClaim })
		if who, err := p.Verify(t.Context(), i.Token(tt.claims)); err != nil || who.TeamsOmitted != tt.want {
			t.Errorf("%+v: %+v, %v", tt, who, err)
		}
	}
}

// TestDevice_Secret: a client with a secret also shows it when it begins a login for a device.
func TestDevice_Secret(t *testing.T) {
	t.Parallel()
	i := logintest.New(t)
	i.RequireSecret("s3cret")
	for secret, works := range map[string]bool{"s3cret": true, "": false} {
		p, _ := provider(t, i, func(c *login.Config) { c.ClientSecret = secret })
		if _, err := p.BeginDevice(t.Context()); (err == nil) != works {
			t.Errorf("with %q: %v", secret, err)
		}
	}
}

func TestScopes(t *testing.T) {
	i := logintest.New(t)
	for configured, want := range map[string]string{
		"":            "openid profile email groups offline_access",
		"openid":      "openid",
		"email roles": "openid email roles",
	} {
		p, _ := provider(t, i, func(c *login.Config) { c.Scopes = configured })
		attempt, err := p.Begin(t.Context(), "http://127.0.0.1/callback")
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(attempt.URL, "&scope="+strings.ReplaceAll(want, " ", "+")+"&") {
			t.Errorf("with %q the browser opens %s, want the scopes %s", configured, attempt.URL, want)
		}
	}
}
