package login

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// ErrNoDeviceFlow means that the issuer can't log in a machine without a browser.
var ErrNoDeviceFlow = errors.New("it has no login for devices")

// Tokens are what a login gives.
type Tokens struct {
	ID      string
	Refresh string // empty: the issuer gives none, and the login ends with the ID token
}

// Attempt is a login in a browser that has begun.
type Attempt struct {
	URL   string // where the person logs in
	State string // comes back with the answer

	nonce, verifier string
	conf            *oauth2.Config
}

// Begin starts a login. The issuer sends the browser back to the address redirect.
func (p *Provider) Begin(ctx context.Context, redirectURL string) (*Attempt, error) {
	conf, err := p.oauthConfig(ctx, redirectURL)
	if err != nil {
		return nil, err
	}
	a := &Attempt{
		State:    oauth2.GenerateVerifier(),
		nonce:    oauth2.GenerateVerifier(),
		verifier: oauth2.GenerateVerifier(),
		conf:     conf,
	}
	a.URL = conf.AuthCodeURL(a.State, oauth2.AccessTypeOffline, oidc.Nonce(a.nonce), oauth2.S256ChallengeOption(a.verifier))
	return a, nil
}

// Saved returns what a browser keeps until the issuer sends it back.
func (a *Attempt) Saved() string { return strings.Join([]string{a.State, a.nonce, a.verifier}, ".") }

// Resume returns the attempt that a browser has kept.
func (p *Provider) Resume(ctx context.Context, redirectURL, encoded string) (*Attempt, error) {
	parts := strings.Split(encoded, ".")
	if len(parts) != 3 || slices.Contains(parts, "") {
		return nil, refuse("this login was not begun here, or too long ago; log in again")
	}
	conf, err := p.oauthConfig(ctx, redirectURL)
	return &Attempt{State: parts[0], nonce: parts[1], verifier: parts[2], conf: conf}, err
}

// Finish ends a login with the parameters that came back.
func (p *Provider) Finish(ctx context.Context, attempt *Attempt, query url.Values) (Tokens, *Person, error) {
	if query.Get("state") != attempt.State {
		return Tokens{}, nil, refuse("this answer belongs to another login; log in again")
	}
	if code := query.Get("error"); code != "" {
		return Tokens{}, nil, refuse("%s refused the login: %s", p.cfg.Issuer, phrase.Clip(code+" "+query.Get("error_description"), maxNameLength))
	}
	t, err := attempt.conf.Exchange(p.withHTTPClient(ctx), query.Get("code"), oauth2.VerifierOption(attempt.verifier))
	if err != nil {
		return Tokens{}, nil, p.classifyError(err)
	}
	tokens, person, err := p.verifyTokens(ctx, t, "")
	if err == nil && person.nonce != attempt.nonce {
		err = refuse("this login was not begun here; log in again")
	}
	return tokens, person, err
}

// Device is a login that a person confirms on another device.
type Device struct {
	conf     *oauth2.Config
	auth     *oauth2.DeviceAuthResponse
	verifier string
}

// Address returns where the person confirms the login.
func (d *Device) Address() string { return d.auth.VerificationURI }

// Code returns what the person enters there.
func (d *Device) Code() string { return d.auth.UserCode }

// BeginDevice starts a login without a browser on this machine.
func (p *Provider) BeginDevice(ctx context.Context) (*Device, error) {
	conf, err := p.oauthConfig(ctx, "")
	if err != nil {
		return nil, err
	}
	if conf.Endpoint.DeviceAuthURL == "" {
		return nil, ErrNoDeviceFlow
	}
	// Keycloak can require PKCE here, too. Servers ignore parameters that they don't know.
	verifier := oauth2.GenerateVerifier()
	options := []oauth2.AuthCodeOption{oauth2.S256ChallengeOption(verifier)}
	if conf.ClientSecret != "" { // the library sends it only when it asks for tokens
		options = append(options, oauth2.SetAuthURLParam("client_secret", conf.ClientSecret))
	}
	auth, err := conf.DeviceAuth(p.withHTTPClient(ctx), options...)
	if err != nil {
		return nil, p.classifyError(err)
	}
	return &Device{conf, auth, verifier}, nil
}

// FinishDevice waits until the person has confirmed the login.
func (p *Provider) FinishDevice(ctx context.Context, d *Device) (Tokens, *Person, error) {
	t, err := d.conf.DeviceAccessToken(p.withHTTPClient(ctx), d.auth, oauth2.VerifierOption(d.verifier))
	if err != nil {
		return Tokens{}, nil, p.classifyError(err)
	}
	return p.verifyTokens(ctx, t, "")
}

// Refresh returns new tokens.
func (p *Provider) Refresh(ctx context.Context, refreshToken string) (Tokens, *Person, error) {
	if refreshToken == "" {
		return Tokens{}, nil, refuse("this login has ended; log in again")
	}
	conf, err := p.oauthConfig(ctx, "")
	if err != nil {
		return Tokens{}, nil, err
	}
	t, err := conf.TokenSource(p.withHTTPClient(ctx), &oauth2.Token{RefreshToken: refreshToken}).Token()
	if err != nil {
		return Tokens{}, nil, p.classifyError(err)
	}
	return p.verifyTokens(ctx, t, refreshToken)
}

// verifyTokens verifies the ID token in an answer.
func (p *Provider) verifyTokens(ctx context.Context, t *oauth2.Token, refreshToken string) (Tokens, *Person, error) {
	id, _ := t.Extra("id_token").(string)
	if id == "" {
		return Tokens{}, nil, refuse("%s sent no ID token; log in again", p.cfg.Issuer)
	}
	if t.RefreshToken != "" {
		refreshToken = t.RefreshToken
	}
	person, err := p.Verify(ctx, id)
	return Tokens{ID: id, Refresh: refreshToken}, person, err
}

// classifyError distinguishes a refusal by the issuer from an issuer that does not answer.
func (p *Provider) classifyError(err error) error {
	var issuerErr *oauth2.RetrieveError
	if errors.As(err, &issuerErr) && (issuerErr.ErrorCode != "" || issuerErr.Response != nil && issuerErr.Response.StatusCode < http.StatusInternalServerError) {
		reason := issuerErr.ErrorCode
		if reason == "" {
			reason = issuerErr.Response.Status
		}
		return refuse("%s refused the login: %s; log in again", p.cfg.Issuer, phrase.Clip(reason+" "+issuerErr.ErrorDescription, maxNameLength))
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}

func (p *Provider) withHTTPClient(ctx context.Context) context.Context {
	return oidc.ClientContext(ctx, p.client)
}

// oauthConfig returns the configuration of the client.
func (p *Provider) oauthConfig(ctx context.Context, redirectURL string) (*oauth2.Config, error) {
	m, err := p.metadata(ctx, keysMaxAge)
	if err != nil {
		return nil, err
	}
	return &oauth2.Config{
		ClientID:     p.cfg.ClientID,
		ClientSecret: p.cfg.ClientSecret,
		Endpoint:     m.provider.Endpoint(),
		RedirectURL:  redirectURL,
		Scopes:       p.scopes(m),
	}, nil
}

// scopes returns what a login asks for. Some issuers refuse scopes that they do not list. But others have profile and
// email without listing them, and people's names depend on those two, so only the configuration removes them.
func (p *Provider) scopes(m *metadata) []string {
	if chosen := strings.Fields(p.cfg.Scopes); len(chosen) > 0 {
		if slices.Contains(chosen, oidc.ScopeOpenID) {
			return chosen
		}
		return append([]string{oidc.ScopeOpenID}, chosen...)
	}
	scopes := []string{oidc.ScopeOpenID, "profile", "email"}
	for _, s := range []string{"groups", oidc.ScopeOfflineAccess} {
		if slices.Contains(m.scopes, s) {
			scopes = append(scopes, s)
		}
	}
	return scopes
}
