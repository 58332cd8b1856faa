// Package logintest has an OpenID Connect issuer for tests.
package logintest

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
)

// ClientID is the client that the issuer knows.
const ClientID = "fanout"

// Issuer logs in one person at a time, without asking. It listens on a loopback address.
type Issuer struct {
	*httptest.Server
	t testing.TB

	mu      sync.Mutex
	key     *rsa.PrivateKey
	keyID   int
	claims  map[string]any
	life    time.Duration
	codes   map[string]url.Values // by code: the request that it answers
	refresh map[string]bool
	down    bool
	pending int // how often a device has to ask
	// challenge is that of the device's PKCE.
	challenge string
	otherKeys []any
	secret    string // that a device must show
}

// New starts an issuer that ends with the test.
func New(t testing.TB) *Issuer {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return NewAt(t, l)
}

// NewAt is New with a given listener.
func NewAt(t testing.TB, l net.Listener) *Issuer {
	t.Helper()
	i := &Issuer{t: t, life: time.Hour, codes: map[string]url.Values{}, refresh: map[string]bool{}}
	i.Rotate()
	mux := http.NewServeMux()
	mux.HandleFunc("GET /.well-known/openid-configuration", i.metadata)
	mux.HandleFunc("GET /keys", i.keys)
	mux.HandleFunc("GET /auth", i.authorize)
	mux.HandleFunc("POST /token", i.token)
	mux.HandleFunc("POST /device", i.device)
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		i.mu.Lock()
		down := i.down
		i.mu.Unlock()
		if down {
			http.Error(w, "down", http.StatusServiceUnavailable)
			return
		}
		mux.ServeHTTP(w, r)
	})
	i.Server = &httptest.Server{Listener: l, Config: &http.Server{Handler: handler}}
	i.Start()
	t.Cleanup(i.Close)
	return i
}

// Rotate replaces the key.
func (i *Issuer) Rotate() {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		i.t.Fatal(err)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.key, i.keyID = key, i.keyID+1
}

// Down makes the issuer fail, or work again.
func (i *Issuer) Down(down bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.down = down
}

// Person sets who logs in from now on, and how long each ID token is valid.
func (i *Issuer) Person(life time.Duration, email string, teams ...string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.life, i.claims = life, map[string]any{"sub": "id-" + email, "email": email, "email_verified": true, "groups": teams}
}

// OmitTeams leaves out the groups of the person, as Microsoft Entra does above 200.
func (i *Issuer) OmitTeams() {
	i.mu.Lock()
	defer i.mu.Unlock()
	delete(i.claims, "groups")
	i.claims["_claim_names"] = map[string]string{"groups": "src1"}
	i.claims["_claim_sources"] = map[string]any{"src1": map[string]string{"endpoint": i.URL + "/groups"}}
}

// RequireSecret refuses devices without this secret of the client.
func (i *Issuer) RequireSecret(secret string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.secret = secret
}

// AddKey publishes a key, given as JSON, that signs nothing.
func (i *Issuer) AddKey(key string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.otherKeys = append(i.otherKeys, json.RawMessage(key))
}

// Revoke makes all refresh tokens invalid.
func (i *Issuer) Revoke() {
	i.mu.Lock()
	defer i.mu.Unlock()
	clear(i.refresh)
}

// Token returns an ID token of the person, with other claims; a nil value removes one.
func (i *Issuer) Token(other map[string]any) string {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.sign(other)
}

func (i *Issuer) sign(other map[string]any) string {
	now := time.Now()
	all := map[string]any{"iss": i.URL, "aud": ClientID, "iat": now.Unix(), "exp": now.Add(i.life).Unix()}
	for _, from := range []map[string]any{i.claims, other} {
		for k, v := range from {
			if all[k] = v; v == nil {
				delete(all, k)
			}
		}
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.RS256,
		Key: jose.JSONWebKey{Key: i.key, KeyID: fmt.Sprint(i.keyID)}}, nil)
	if err != nil {
		i.t.Error(err)
		return ""
	}
	token, err := jwt.Signed(signer).Claims(all).Serialize()
	if err != nil {
		i.t.Error(err)
	}
	return token
}

func answer(w http.ResponseWriter, status int, doc any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(doc)
}

func (i *Issuer) metadata(w http.ResponseWriter, _ *http.Request) {
	answer(w, http.StatusOK, map[string]any{
		"issuer": i.URL, "authorization_endpoint": i.URL + "/auth", "token_endpoint": i.URL + "/token",
		"jwks_uri": i.URL + "/keys", "device_authorization_endpoint": i.URL + "/device",
		"scopes_supported": []string{"openid", "groups", "offline_access"},
	})
}

func (i *Issuer) keys(w http.ResponseWriter, _ *http.Request) {
	i.mu.Lock()
	defer i.mu.Unlock()
	own := jose.JSONWebKey{Key: i.key.Public(), KeyID: fmt.Sprint(i.keyID), Use: "sig"}
	answer(w, http.StatusOK, map[string]any{"keys": append(slices.Clone(i.otherKeys), own)})
}

// authorize sends the browser back at once.
func (i *Issuer) authorize(w http.ResponseWriter, r *http.Request) {
	q := r.URL.Query()
	back, err := url.Parse(q.Get("redirect_uri"))
	if err != nil || q.Get("client_id") != ClientID || q.Get("code_challenge_method") != "S256" || !strings.Contains(q.Get("scope"), "groups") {
		http.Error(w, "bad request", http.StatusBadRequest)
		return
	}
	code := rand.Text()
	i.mu.Lock()
	i.codes[code] = q
	i.mu.Unlock()
	back.RawQuery = url.Values{"code": {code}, "state": {q.Get("state")}}.Encode()
	http.Redirect(w, r, back.String(), http.StatusFound)
}

// device requires PKCE, as Keycloak can.
func (i *Issuer) device(w http.ResponseWriter, r *http.Request) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if r.FormValue("code_challenge_method") != "S256" || i.secret != "" && r.FormValue("client_secret") != i.secret {
		answer(w, http.StatusBadRequest, map[string]string{"error": "invalid_request"})
		return
	}
	i.pending, i.challenge = 1, r.FormValue("code_challenge")
	answer(w, http.StatusOK, map[string]any{"device_code": "device", "user_code": "ABCD-EFGH", "verification_uri": i.URL + "/activate",
		"expires_in": 600, "interval": 1})
}

func (i *Issuer) token(w http.ResponseWriter, r *http.Request) {
	i.mu.Lock()
	defer i.mu.Unlock()
	refuse := func(code string) { answer(w, http.StatusBadRequest, map[string]string{"error": code}) }
	nonce := any(nil)
	sum := sha256.Sum256([]byte(r.FormValue("code_verifier")))
	challenge := base64.RawURLEncoding.EncodeToString(sum[:])
	switch r.FormValue("grant_type") {
	case "authorization_code":
		asked, known := i.codes[r.FormValue("code")]
		delete(i.codes, r.FormValue("code"))
		if !known || asked.Get("code_challenge") != challenge || asked.Get("redirect_uri") != r.FormValue("redirect_uri") {
			refuse("invalid_grant")
			return
		}
		nonce = asked.Get("nonce")
	case "refresh_token":
		if old := r.FormValue("refresh_token"); !i.refresh[old] {
			refuse("invalid_grant")
			return
		} else {
			delete(i.refresh, old)
		}
	case "urn:ietf:params:oauth:grant-type:device_code":
		if challenge != i.challenge {
			refuse("invalid_grant")
			return
		}
		if i.pending > 0 {
			i.pending--
			refuse("authorization_pending")
			return
		}
	default:
		refuse("unsupported_grant_type")
		return
	}
	refresh := rand.Text()
	i.refresh[refresh] = true
	answer(w, http.StatusOK, map[string]any{"access_token": "unused", "token_type": "Bearer", "expires_in": 60,
		"refresh_token": refresh, "id_token": i.sign(map[string]any{"nonce": nonce})})
}
