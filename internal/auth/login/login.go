// Package login logs people in with OpenID Connect (OIDC). Agents use it to verify ID tokens, and fanoutctl
// and the web page use it to obtain them. The issuer is the login server that signs these tokens, such as
// Keycloak.
//
// A Provider caches the public keys of the issuer, so that tokens can be verified while the issuer is
// unreachable.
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
	// Protocol is the TLS protocol (ALPN) of clients that send an ID token instead of presenting a
	// certificate.
	Protocol = "fanout-login"

	// keysMaxAge is the age at which the cached keys of the issuer are fetched again.
	keysMaxAge = 15 * time.Minute
	// keysMaxAgeInOutage is the age up to which the cached keys are used if the issuer does not answer.
	keysMaxAgeInOutage = 24 * time.Hour
	// minFetchInterval is the shortest time between two attempts to fetch the keys.
	minFetchInterval = 10 * time.Second

	// requestTimeout limits the duration of a request to the issuer.
	requestTimeout = 10 * time.Second
	// maxResponseSize limits the size of a response of the issuer, in bytes.
	maxResponseSize = 1 << 20

	// useSupportedKey is the advice at the end of the errors about unsupported keys.
	useSupportedKey = "let the login server sign with an RSA, P-256, P-384, P-521 or Ed25519 key"
)

// ErrUnavailable means that the issuer did not answer properly, so it is unknown whether a token is valid.
var ErrUnavailable = errors.New("the login server can't be asked")

// Config describes the issuer, and the claims of its tokens that contain the name and the teams of a person. A
// claim is a named value in an ID token.
type Config struct {
	// Issuer is the URL of the issuer.
	Issuer string
	// ClientID is the name under which fanout is registered at the issuer.
	ClientID string
	// ClientSecret is empty for a public client.
	ClientSecret string
	// CAFile contains the CA of the issuer's TLS certificate. If it is empty, the CAs of the system are used.
	CAFile string

	// UsernameClaim is the claim that contains the name of a person. If it is empty, the first of "email",
	// "preferred_username" and "sub" that a token contains is used.
	UsernameClaim string
	// TeamsClaim is the claim that lists the teams of a person, which issuers call groups. The default is
	// "groups".
	TeamsClaim string
	// Scopes are the OAuth scopes that a login requests besides "openid", separated by spaces. The default is
	// "profile" and "email", and also "groups" and "offline_access" if the issuer supports them.
	Scopes string

	// Now returns the current time. If it is nil, the clock of Env is used.
	Now func() time.Time
	// Env replaces the network of the machine in tests. If it is nil, the real network is used.
	Env *env.Env
}

// Provider is the client of one issuer of ID tokens. It is safe for concurrent use.
type Provider struct {
	cfg    Config
	client *http.Client

	// cached is the result of the last successful fetch. It is nil before the first one.
	cached atomic.Pointer[metadata]

	// fetchLock is held while the metadata is fetched. It guards the fields below.
	fetchLock    wait.Lock
	lastFetchAt  time.Time // when the last fetch began
	lastFetchErr error     // the error of the last fetch, or nil if it succeeded
}

// metadata contains the discovery document and the public keys of an issuer. It does not change once it is
// cached.
type metadata struct {
	provider *oidc.Provider
	scopes   []string // the scopes that the issuer lists as supported
	keys     []jose.JSONWebKey
	// unusableKeys maps the ID of each key that can't be parsed to the parser's error.
	unusableKeys map[string]error
	fetchedAt    time.Time
}

// New returns a provider. It reads cfg.CAFile, but does not contact the issuer yet.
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

// ClientID returns the name under which fanout is registered at the issuer.
func (p *Provider) ClientID() string { return p.cfg.ClientID }

// CheckReachable fetches the issuer's metadata and keys, and returns the error if that fails. It neither uses nor
// updates the cache.
func (p *Provider) CheckReachable(ctx context.Context) error {
	_, err := p.fetchMetadata(ctx)
	return err
}

// Close closes idle connections.
func (p *Provider) Close() { p.client.CloseIdleConnections() }

// limitedTransport is an HTTP transport that limits response bodies to maxResponseSize.
type limitedTransport struct{ *redial.Transport }

// RoundTrip implements http.RoundTripper.
func (t limitedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := t.Transport.RoundTrip(r)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseSize)
	}
	return resp, err
}

// metadata returns the issuer's metadata. If the cached copy is not younger than maxAge, it tries to fetch a new
// one. If that is not possible now, it may return the stale copy. All errors wrap ErrUnavailable.
func (p *Provider) metadata(ctx context.Context, maxAge time.Duration) (*metadata, error) {
	if m, ok := p.freshMetadata(maxAge); ok {
		return m, nil
	}

	// Only one call fetches at a time. The others use the stale copy, and wait only if there is no copy yet.
	if stale := p.cached.Load(); stale != nil {
		if !p.fetchLock.TryLock() {
			return stale, nil
		}
	} else if err := p.fetchLock.Lock(ctx); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	defer p.fetchLock.Unlock()

	// Another call may have fetched the metadata in the meantime.
	if m, ok := p.freshMetadata(maxAge); ok {
		return m, nil
	}
	if m, ok := p.refreshLocked(ctx); ok {
		return m, nil
	}
	return p.staleMetadataLocked()
}

// freshMetadata returns the cached metadata, if it is younger than maxAge.
func (p *Provider) freshMetadata(maxAge time.Duration) (_ *metadata, ok bool) {
	m := p.cached.Load()
	if m == nil || p.cfg.Now().Sub(m.fetchedAt) >= maxAge {
		return nil, false
	}
	return m, true
}

// refreshLocked fetches the metadata and caches it. ok is false if the fetch fails, or if it is too early for
// another one. The caller must hold p.fetchLock.
func (p *Provider) refreshLocked(ctx context.Context) (_ *metadata, ok bool) {
	now := p.cfg.Now()
	hasTriedBefore := !p.lastFetchAt.IsZero()
	if hasTriedBefore && now.Sub(p.lastFetchAt) < minFetchInterval {
		return nil, false
	}

	p.lastFetchAt = now
	m, err := p.fetchMetadata(ctx)
	p.lastFetchErr = err
	if err != nil {
		return nil, false
	}
	m.fetchedAt = now
	p.cached.Store(m)
	return m, true
}

// staleMetadataLocked returns the cached metadata when no new copy is available. During an outage of the issuer,
// it does so only up to the age keysMaxAgeInOutage. The caller must hold p.fetchLock.
func (p *Provider) staleMetadataLocked() (*metadata, error) {
	stale := p.cached.Load()
	if stale == nil {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, p.lastFetchErr)
	}

	isOutage := p.lastFetchErr != nil
	if isOutage && p.cfg.Now().Sub(stale.fetchedAt) >= keysMaxAgeInOutage {
		return nil, fmt.Errorf("%w: %w", ErrUnavailable, p.lastFetchErr)
	}
	return stale, nil
}

// fetchMetadata requests the discovery document of the issuer, and then the keys at the address that it
// contains.
func (p *Provider) fetchMetadata(ctx context.Context) (*metadata, error) {
	// Other callers use the result, too, so the fetch continues if this caller gives up.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()

	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, p.client), p.cfg.Issuer)
	if err != nil {
		return nil, err
	}

	var discovery struct {
		KeysURL string   `json:"jwks_uri"`
		Scopes  []string `json:"scopes_supported"`
	}
	if err := provider.Claims(&discovery); err != nil {
		return nil, err
	}

	keys, err := p.fetchKeys(ctx, discovery.KeysURL)
	if err != nil {
		return nil, err
	}
	m := &metadata{provider: provider, scopes: discovery.Scopes, unusableKeys: map[string]error{}}
	for _, key := range keys {
		m.addKey(key)
	}
	if len(m.signatureKeys()) == 0 {
		return nil, fmt.Errorf("%s has no supported key for signatures; %s", discovery.KeysURL, useSupportedKey)
	}
	return m, nil
}

// fetchKeys requests the issuer's set of JSON web keys, and returns the keys without parsing them.
func (p *Provider) fetchKeys(ctx context.Context, keysURL string) ([]json.RawMessage, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, keysURL, nil)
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
	err = json.Unmarshal(body, &keySet)
	if resp.StatusCode != http.StatusOK || err != nil {
		return nil, fmt.Errorf("%s answers %s, and no keys", keysURL, resp.Status)
	}
	return keySet.Keys, nil
}

// addKey parses a JSON web key and adds it to m. A key that can't be parsed is only recorded in unusableKeys,
// since it must not prevent logins with the other keys (RFC 7517, section 5).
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

// hasKey reports whether the issuer has a key with this ID. An empty ID matches any key, since an issuer with
// a single key may omit the ID.
func (m *metadata) hasKey(id string) bool {
	for _, k := range m.keys {
		if k.KeyID == id || id == "" {
			return true
		}
	}
	return false
}

// signatureKeys returns the public keys that are meant for signatures and have a supported type.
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
