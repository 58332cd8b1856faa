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

// This file has the three ways to get tokens from the issuer:
//   - In a browser: Begin, and then Finish. A web server that keeps no state between the two uses Attempt.Saved
//     and Resume.
//   - On a machine without a browser: BeginDevice, and then FinishDevice.
//   - From an earlier login: Refresh.
//
// Finish, FinishDevice and Refresh may return tokens together with an error. Such tokens must not be used.

const (
	noRedirectURL  = "" // the request involves no browser
	noRefreshToken = "" // the login is new, so it has no earlier refresh token
)

// ErrNoDeviceFlow means that the issuer does not offer the device flow, which a machine without a browser
// needs to log in.
var ErrNoDeviceFlow = errors.New("it has no login for devices")

// Tokens are the result of a login.
type Tokens struct {
	// ID is the ID token, which proves to an agent who the person is.
	ID string
	// Refresh is the refresh token. It is empty if the issuer provides none, and then the login ends when the
	// ID token expires.
	Refresh string
}

// Attempt is a login in a browser that has begun and is not finished yet. It uses the authorization code flow
// of OAuth 2.0.
type Attempt struct {
	// URL is the page of the issuer at which the person logs in.
	URL string
	// State is a random value that the issuer sends back with its response. It ties the response to this
	// attempt.
	State string

	nonce    string // the ID token must contain this random value
	verifier string // the code verifier of PKCE (RFC 7636)
	conf     *oauth2.Config
}

// Begin starts a login in a browser. After the person has logged in, the issuer sends the browser to
// redirectURL.
func (p *Provider) Begin(ctx context.Context, redirectURL string) (*Attempt, error) {
	conf, err := p.oauthConfig(ctx, redirectURL)
	if err != nil {
		return nil, err
	}

	// GenerateVerifier returns a new random string, so it serves for all three values.
	a := &Attempt{
		State:    oauth2.GenerateVerifier(),
		nonce:    oauth2.GenerateVerifier(),
		verifier: oauth2.GenerateVerifier(),
		conf:     conf,
	}
	a.URL = conf.AuthCodeURL(a.State,
		oauth2.AccessTypeOffline, oidc.Nonce(a.nonce), oauth2.S256ChallengeOption(a.verifier))
	return a, nil
}

// Saved returns the random values of the attempt as one string. The browser keeps this string until the issuer
// sends the browser back, and Resume decodes it.
func (a *Attempt) Saved() string { return strings.Join([]string{a.State, a.nonce, a.verifier}, ".") }

// Resume restores an attempt from the result of Attempt.Saved. redirectURL must be the same as for Begin.
func (p *Provider) Resume(ctx context.Context, redirectURL, saved string) (*Attempt, error) {
	parts := strings.Split(saved, ".")
	if len(parts) != 3 || slices.Contains(parts, "") {
		return nil, refuse("this login was not begun here, or too long ago; log in again")
	}

	conf, err := p.oauthConfig(ctx, redirectURL)
	return &Attempt{State: parts[0], nonce: parts[1], verifier: parts[2], conf: conf}, err
}

// Finish completes a login in a browser. query contains the parameters with which the issuer sent the browser
// back. Finish exchanges the authorization code in them for tokens, and verifies the ID token.
func (p *Provider) Finish(ctx context.Context, attempt *Attempt, query url.Values) (Tokens, *Person, error) {
	if query.Get("state") != attempt.State {
		return Tokens{}, nil, refuse("this answer belongs to another login; log in again")
	}
	if code := query.Get("error"); code != "" {
		reason := phrase.Clip(code+" "+query.Get("error_description"), maxNameLength)
		return Tokens{}, nil, refuse("%s refused the login: %s", p.cfg.Issuer, reason)
	}

	t, err := attempt.conf.Exchange(p.withHTTPClient(ctx), query.Get("code"), oauth2.VerifierOption(attempt.verifier))
	if err != nil {
		return Tokens{}, nil, p.classifyError(err)
	}

	tokens, person, err := p.verifyTokens(ctx, t, noRefreshToken)
	if err != nil {
		return tokens, person, err
	}
	if person.nonce != attempt.nonce {
		return tokens, person, refuse("this login was not begun here; log in again")
	}
	return tokens, person, nil
}

// Device is a login that a person confirms on another device. It uses the device flow of OAuth 2.0 (RFC 8628).
type Device struct {
	conf     *oauth2.Config
	auth     *oauth2.DeviceAuthResponse
	verifier string // the code verifier of PKCE (RFC 7636)
}

// Address returns the URL of the page at which the person confirms the login.
func (d *Device) Address() string { return d.auth.VerificationURI }

// Code returns the code that the person enters on the page at Address.
func (d *Device) Code() string { return d.auth.UserCode }

// BeginDevice starts a login that needs no browser on this machine. It returns ErrNoDeviceFlow if the issuer
// does not support that.
func (p *Provider) BeginDevice(ctx context.Context) (*Device, error) {
	conf, err := p.oauthConfig(ctx, noRedirectURL)
	if err != nil {
		return nil, err
	}
	if conf.Endpoint.DeviceAuthURL == "" {
		return nil, ErrNoDeviceFlow
	}

	// Keycloak can require PKCE for the device flow, too. Other servers ignore parameters that they do not
	// support.
	verifier := oauth2.GenerateVerifier()
	options := []oauth2.AuthCodeOption{oauth2.S256ChallengeOption(verifier)}
	// The oauth2 library sends the client secret only with requests for tokens, so add it to this request by
	// hand.
	if conf.ClientSecret != "" {
		options = append(options, oauth2.SetAuthURLParam("client_secret", conf.ClientSecret))
	}

	auth, err := conf.DeviceAuth(p.withHTTPClient(ctx), options...)
	if err != nil {
		return nil, p.classifyError(err)
	}
	return &Device{conf: conf, auth: auth, verifier: verifier}, nil
}

// FinishDevice waits until the person has confirmed the login, and returns the verified tokens.
func (p *Provider) FinishDevice(ctx context.Context, d *Device) (Tokens, *Person, error) {
	t, err := d.conf.DeviceAccessToken(p.withHTTPClient(ctx), d.auth, oauth2.VerifierOption(d.verifier))
	if err != nil {
		return Tokens{}, nil, p.classifyError(err)
	}
	return p.verifyTokens(ctx, t, noRefreshToken)
}

// Refresh exchanges a refresh token for new tokens, and verifies the new ID token.
func (p *Provider) Refresh(ctx context.Context, refreshToken string) (Tokens, *Person, error) {
	if refreshToken == "" {
		return Tokens{}, nil, refuse("this login has ended; log in again")
	}

	conf, err := p.oauthConfig(ctx, noRedirectURL)
	if err != nil {
		return Tokens{}, nil, err
	}

	t, err := conf.TokenSource(p.withHTTPClient(ctx), &oauth2.Token{RefreshToken: refreshToken}).Token()
	if err != nil {
		return Tokens{}, nil, p.classifyError(err)
	}
	return p.verifyTokens(ctx, t, refreshToken)
}

// verifyTokens extracts the tokens from a response of the issuer, and verifies the ID token. refreshToken is
// the previous refresh token, if any. It stays in use unless the response contains a new one.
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

// classifyError converts the error of an OAuth request. It returns a *RefusedError if the issuer refused the
// request. If the issuer failed or did not answer, the result wraps ErrUnavailable.
func (p *Provider) classifyError(err error) error {
	var issuerErr *oauth2.RetrieveError
	if !errors.As(err, &issuerErr) || !isRefusal(issuerErr) {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}

	reason := issuerErr.ErrorCode
	if reason == "" {
		reason = issuerErr.Response.Status
	}
	reason = phrase.Clip(reason+" "+issuerErr.ErrorDescription, maxNameLength)
	return refuse("%s refused the login: %s; log in again", p.cfg.Issuer, reason)
}

// isRefusal reports whether an error response of the issuer is a refusal, as opposed to a failure of the server.
func isRefusal(err *oauth2.RetrieveError) bool {
	if err.ErrorCode != "" {
		return true // the issuer has named an OAuth error, such as "invalid_grant"
	}
	return err.Response != nil && err.Response.StatusCode < http.StatusInternalServerError
}

// withHTTPClient returns a context that makes the oauth2 and oidc libraries use the provider's HTTP client.
func (p *Provider) withHTTPClient(ctx context.Context) context.Context {
	return oidc.ClientContext(ctx, p.client)
}

// oauthConfig returns the configuration of the OAuth client, with the endpoints from the issuer's metadata.
// redirectURL is empty for requests that involve no browser.
func (p *Provider) oauthConfig(ctx context.Context, redirectURL string) (*oauth2.Config, error) {
	m, err := p.metadata(ctx, keysMaxAge) // the endpoints are cached together with the issuer's keys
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

// scopes returns the OAuth scopes that a login requests. Scopes select what the issuer puts into the tokens. The
// result always includes "openid". The other scopes are Config.Scopes, or by default:
//   - "profile" and "email", since people's names depend on them. Some issuers support them without listing them.
//   - "groups" and "offline_access", but only if the issuer lists them. Some issuers refuse unlisted scopes.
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
