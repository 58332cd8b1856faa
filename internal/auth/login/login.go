// Package login logs people in with OpenID Connect. Agents verify ID tokens with it; fanoutctl and the web page use it
// to get them.
//
// A Provider remembers the keys of the issuer, so that tokens can be verified while the issuer is away.
package login

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/transport/redial"
	"github.com/fanout-io/fanout/internal/wait"
)

const (
	// Protocol is the TLS protocol (ALPN) of clients that send tokens instead of showing a certificate.
	Protocol = "fanout-login"
	// keysFresh is how old the keys may be before the issuer is asked again.
	keysFresh = 15 * time.Minute
	// keysUsable is how old they may be if the issuer does not answer.
	keysUsable = 24 * time.Hour
	// askAgain is the shortest time between two requests for the keys.
	askAgain = 10 * time.Second
	// askTimeout bounds a request to the issuer.
	askTimeout = 10 * time.Second
	// maxAnswer bounds an answer of the issuer.
	maxAnswer = 1 << 20

	useSupportedKey = "let the login server sign with an RSA, P-256, P-384, P-521 or Ed25519 key"
)

// ErrUnavailable means that the issuer did not answer as it should, so that nothing is known about a token.
var ErrUnavailable = errors.New("the login server can't be asked")

// Config describes the issuer, and which of its claims name people.
type Config struct {
	Issuer       string // its URL
	ClientID     string
	ClientSecret string // empty for a public client
	CAFile       string // authority of its certificate; empty: those of the system
	// UsernameClaim has the name of a person. Empty: email, or else preferred_username, or else sub.
	UsernameClaim string
	// TeamsClaim has the groups of a person. Empty: groups.
	TeamsClaim string
	// Scopes are what a login asks for besides openid, separated by spaces. Empty: see Provider.scopes.
	Scopes string
	// Now is the clock; nil: that of Env.
	Now func() time.Time
	// Env replaces the network of the machine in tests; nil: the real one.
	Env *env.Env
}

// Provider is an issuer of ID tokens. It is safe for concurrent use.
type Provider struct {
	cfg    Config
	client *http.Client

	known  atomic.Pointer[metadata]
	asking wait.Lock // held during a request for the metadata; guards the fields below
	asked  time.Time
	failed error
}

// metadata is what an issuer says about itself. It is immutable.
type metadata struct {
	provider *oidc.Provider
	scopes   []string
	keys     []jose.JSONWebKey
	// unusable has the reason for each key that can't be read, by its ID.
	unusable map[string]error
	at       time.Time
}

// New returns a provider. It reads the file of the authority, and asks the issuer nothing yet.
func New(cfg Config) (*Provider, error) {
	if cfg.Now == nil {
		cfg.Now = cfg.Env.Now
	}
	conf := &tls.Config{MinVersion: tls.VersionTLS12}
	if cfg.CAFile != "" {
		pool, err := files.ReadCertPool(cfg.CAFile)
		if err != nil {
			return nil, err
		}
		conf.RootCAs = pool
	}
	transport := redial.New(cfg.Env, conf, func(t *http.Transport) { t.ResponseHeaderTimeout = askTimeout })
	return &Provider{cfg: cfg, client: &http.Client{Transport: bounded{transport}}}, nil
}

// Issuer returns the URL of the issuer.
func (p *Provider) Issuer() string { return p.cfg.Issuer }

// ClientID returns the name of this fabric at the issuer.
func (p *Provider) ClientID() string { return p.cfg.ClientID }

// Ask returns why the issuer can't be asked now, or nil.
func (p *Provider) Ask(ctx context.Context) error {
	_, err := p.ask(ctx)
	return err
}

// Close closes idle connections.
func (p *Provider) Close() { p.client.CloseIdleConnections() }

// bounded limits the size of answers.
type bounded struct{ *redial.Transport }

// RoundTrip implements http.RoundTripper.
func (b bounded) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := b.Transport.RoundTrip(r)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxAnswer)
	}
	return resp, err
}

// metadata returns what the issuer says about itself, and asks again if that is older than age. While it does not
// answer, the old metadata is good for a day.
func (p *Provider) metadata(ctx context.Context, age time.Duration) (*metadata, error) {
	recent := func() *metadata {
		if m := p.known.Load(); m != nil && p.cfg.Now().Sub(m.at) < age {
			return m
		}
		return nil
	}
	if m := recent(); m != nil {
		return m, nil
	}
	if held := p.known.Load(); held == nil {
		if err := p.asking.Lock(ctx); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
		}
	} else if !p.asking.TryLock() { // another call is asking already
		return held, nil
	}
	defer p.asking.Unlock()
	if m := recent(); m != nil {
		return m, nil
	}
	if now := p.cfg.Now(); p.asked.IsZero() || now.Sub(p.asked) >= askAgain {
		p.asked = now
		m, err := p.ask(ctx)
		p.failed = err
		if err == nil {
			m.at = now
			p.known.Store(m)
			return m, nil
		}
	}
	held := p.known.Load()
	if held != nil && (p.failed == nil || p.cfg.Now().Sub(held.at) < keysUsable) {
		return held, nil
	}
	return nil, fmt.Errorf("%w: %w", ErrUnavailable, p.failed)
}

// ask requests the metadata and the keys.
func (p *Provider) ask(ctx context.Context) (*metadata, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), askTimeout) // others use the answer, too
	defer cancel()
	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, p.client), p.cfg.Issuer)
	if err != nil {
		return nil, err
	}
	var says struct {
		JWKS   string   `json:"jwks_uri"`
		Scopes []string `json:"scopes_supported"`
	}
	if err := provider.Claims(&says); err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, says.JWKS, nil)
	if err != nil {
		return nil, fmt.Errorf("its address for keys: %w", err)
	}
	resp, err := p.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return nil, fmt.Errorf("reading its keys: %w", err)
	}
	var set struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(body, &set); resp.StatusCode != http.StatusOK || err != nil {
		return nil, fmt.Errorf("%s answers %s, and no keys", says.JWKS, resp.Status)
	}
	m := &metadata{provider: provider, scopes: says.Scopes, unusable: map[string]error{}}
	for _, key := range set.Keys {
		m.add(key)
	}
	if len(m.public()) == 0 {
		return nil, fmt.Errorf("%s has no supported key for signatures; %s", says.JWKS, useSupportedKey)
	}
	return m, nil
}

// add reads a key. One that can't be read must not prevent logins with the others (RFC 7517, section 5).
func (m *metadata) add(text json.RawMessage) {
	var key jose.JSONWebKey
	err := key.UnmarshalJSON(text)
	if err == nil {
		m.keys = append(m.keys, key)
		return
	}
	var named struct {
		ID string `json:"kid"`
	}
	if json.Unmarshal(text, &named) == nil {
		m.unusable[named.ID] = err
	}
}

// has reports whether a key is known. Issuers with one key may not name it.
func (m *metadata) has(id string) bool {
	for _, k := range m.keys {
		if k.KeyID == id || id == "" {
			return true
		}
	}
	return false
}

// public returns the keys that can verify signatures.
func (m *metadata) public() (out []crypto.PublicKey) {
	for _, k := range m.keys {
		if k.Use != "" && k.Use != "sig" {
			continue
		}
		switch k.Key.(type) {
		case *rsa.PublicKey, *ecdsa.PublicKey, ed25519.PublicKey:
			out = append(out, k.Key)
		}
	}
	return out
}
