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
	// keysMaxAge is how old the keys may be before the issuer is asked again.
	keysMaxAge = 15 * time.Minute
	// keysMaxAgeInOutage is how old they may be if the issuer does not answer.
	keysMaxAgeInOutage = 24 * time.Hour
	// minFetchInterval is the shortest time between two requests for the keys.
	minFetchInterval = 10 * time.Second
	// requestTimeout bounds a request to the issuer.
	requestTimeout = 10 * time.Second
	// maxResponseSize bounds an answer of the issuer.
	maxResponseSize = 1 << 20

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

	cached       atomic.Pointer[metadata]
	fetchLock    wait.Lock // held during a request for the metadata; guards the fields below
	lastFetchAt  time.Time
	lastFetchErr error
}

// metadata is what an issuer says about itself. It is immutable.
type metadata struct {
	provider *oidc.Provider
	scopes   []string
	keys     []jose.JSONWebKey
	// unusableKeys has the reason for each key that can't be read, by its ID.
	unusableKeys map[string]error
	fetchedAt    time.Time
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
	transport := redial.New(cfg.Env, conf, func(t *http.Transport) { t.ResponseHeaderTimeout = requestTimeout })
	return &Provider{cfg: cfg, client: &http.Client{Transport: limitedTransport{transport}}}, nil
}

// Issuer returns the URL of the issuer.
func (p *Provider) Issuer() string { return p.cfg.Issuer }

// ClientID returns the name of this fabric at the issuer.
func (p *Provider) ClientID() string { return p.cfg.ClientID }

// Ask returns why the issuer can't be asked now, or nil.
func (p *Provider) Ask(ctx context.Context) error {
	_, err := p.fetchMetadata(ctx)
	return err
}

// Close closes idle connections.
func (p *Provider) Close() { p.client.CloseIdleConnections() }

// limitedTransport limits the size of answers.
type limitedTransport struct{ *redial.Transport }

// RoundTrip implements http.RoundTripper.
func (b limitedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := b.Transport.RoundTrip(r)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseSize)
	}
	return resp, err
}

// metadata returns what the issuer says about itself, and asks again if that is older than age. While it does not
// answer, the old metadata is good for a day.
func (p *Provider) metadata(ctx context.Context, maxAge time.Duration) (*metadata, error) {
	recent := func() *metadata {
		if m := p.cached.Load(); m != nil && p.cfg.Now().Sub(m.fetchedAt) < maxAge {
			return m
		}
		return nil
	}
	if m := recent(); m != nil {
		return m, nil
	}
	if held := p.cached.Load(); held == nil {
		if err := p.fetchLock.Lock(ctx); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
		}
	} else if !p.fetchLock.TryLock() { // another call is asking already
		return held, nil
	}
	defer p.fetchLock.Unlock()
	if m := recent(); m != nil {
		return m, nil
	}
	if now := p.cfg.Now(); p.lastFetchAt.IsZero() || now.Sub(p.lastFetchAt) >= minFetchInterval {
		p.lastFetchAt = now
		m, err := p.fetchMetadata(ctx)
		p.lastFetchErr = err
		if err == nil {
			m.fetchedAt = now
			p.cached.Store(m)
			return m, nil
		}
	}
	held := p.cached.Load()
	if held != nil && (p.lastFetchErr == nil || p.cfg.Now().Sub(held.fetchedAt) < keysMaxAgeInOutage) {
		return held, nil
	}
	return nil, fmt.Errorf("%w: %w", ErrUnavailable, p.lastFetchErr)
}

// fetchMetadata requests the metadata and the keys.
func (p *Provider) fetchMetadata(ctx context.Context) (*metadata, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout) // others use the answer, too
	defer cancel()
	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, p.client), p.cfg.Issuer)
	if err != nil {
		return nil, err
	}
	var discovery struct {
		JWKS   string   `json:"jwks_uri"`
		Scopes []string `json:"scopes_supported"`
	}
	if err := provider.Claims(&discovery); err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, discovery.JWKS, nil)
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
	var keySet struct {
		Keys []json.RawMessage `json:"keys"`
	}
	if err := json.Unmarshal(body, &keySet); resp.StatusCode != http.StatusOK || err != nil {
		return nil, fmt.Errorf("%s answers %s, and no keys", discovery.JWKS, resp.Status)
	}
	m := &metadata{provider: provider, scopes: discovery.Scopes, unusableKeys: map[string]error{}}
	for _, key := range keySet.Keys {
		m.addKey(key)
	}
	if len(m.signatureKeys()) == 0 {
		return nil, fmt.Errorf("%s has no supported key for signatures; %s", discovery.JWKS, useSupportedKey)
	}
	return m, nil
}

// addKey reads a key. One that can't be read must not prevent logins with the others (RFC 7517, section 5).
func (m *metadata) addKey(text json.RawMessage) {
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
		m.unusableKeys[named.ID] = err
	}
}

// hasKey reports whether a key is known. Issuers with one key may not name it.
func (m *metadata) hasKey(id string) bool {
	for _, k := range m.keys {
		if k.KeyID == id || id == "" {
			return true
		}
	}
	return false
}

// signatureKeys returns the keys that can verify signatures.
func (m *metadata) signatureKeys() (out []crypto.PublicKey) {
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
