package registry

import (
	"context"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
)

// bearerTransport sends requests with a bearer token. If the registry refuses the token, it repeats the
// request once with a new token.
//
// It replaces the transport of go-containerregistry, which requests the new token without scopes unless the
// refusal names some, and then keeps that useless token. Harbor's refusals name no scopes.
type bearerTransport struct {
	auth *authenticator
	// sessionKey is the key of the lock in auth.tokenLocks that must be held to fetch a token.
	sessionKey string
	// scopes are the rights that the token is requested for, such as "repository:app/web:pull". They grow if a
	// refusal asks for more.
	scopes []string
	// challenge is the registry's parsed WWW-Authenticate header, which names the token service.
	challenge *transport.Challenge

	// mu guards token, issuedAt and scopes.
	mu       sync.Mutex
	token    string
	issuedAt time.Time
}

// newTokenGrace is the age up to which a refused token may simply not be valid yet, because the clocks of the
// registry and its token service differ.
const newTokenGrace = 15 * time.Second

// maxTokenLife limits how long a token is used, because a token keeps the rights that the account had when it
// was issued.
const maxTokenLife = 5 * time.Minute

// defaultTokenLife is the lifetime of a token that states none, as defined by the token specification.
const defaultTokenLife = 60 * time.Second

// maxExpiresIn limits the seconds that a token states as its lifetime, so that they can't overflow a
// time.Duration.
const maxExpiresIn = 3600

// RoundTrip implements http.RoundTripper.
func (b *bearerTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	b.mu.Lock()
	token := b.token
	issuedAt := b.issuedAt
	b.mu.Unlock()

	resp, err := b.send(req, token)
	if err != nil || !asksForAnotherToken(resp) {
		return resp, err
	}
	closeBody(resp)

	renewed, err := b.renew(req.Context(), token, challengeScopes(resp.Header))
	if err != nil {
		return nil, err
	}

	resp, err = b.send(req, renewed)
	refusedAgain := err == nil && resp.StatusCode == http.StatusUnauthorized
	if refusedAgain && time.Since(issuedAt) < newTokenGrace {
		// Both tokens may not be valid yet. Keep the older one for later requests, since it becomes valid first.
		b.undoRenewal(renewed, token, issuedAt)
	}
	return resp, err
}

// asksForAnotherToken reports whether a response is a 401 with a challenge. Without a challenge, another token
// would not help. This is how Harbor reports a missing project.
func asksForAnotherToken(resp *http.Response) bool {
	return resp.StatusCode == http.StatusUnauthorized && resp.Header.Get("WWW-Authenticate") != ""
}

// undoRenewal goes back from the token renewed to the older token. It does nothing if another request has
// replaced renewed in the meantime.
func (b *bearerTransport) undoRenewal(renewed, older string, olderIssuedAt time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.token == renewed {
		b.token = older
		b.issuedAt = olderIssuedAt
	}
}

// send sends a request, and adds the token only if the request is for the registry's own host.
func (b *bearerTransport) send(req *http.Request, token string) (*http.Response, error) {
	if req.URL.Host == b.auth.registry.RegistryStr() {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	return b.auth.outbound.RoundTrip(req)
}

// renew returns a token to use in place of refusedToken. If many requests are refused at once, only one of
// them fetches the new token.
func (b *bearerTransport) renew(ctx context.Context, refusedToken string, extraScopes []string) (string, error) {
	unlock, err := b.auth.tokenLocks.lock(ctx, b.sessionKey)
	if err != nil {
		return "", err
	}
	defer unlock()

	if _, err := b.exchange(ctx, refusedToken, extraScopes...); err != nil {
		return "", err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	return b.token, nil
}

// exchange fetches a token for the transport's scopes and extraScopes, stores it, and returns its lifetime.
// refusedToken is the token to replace, or "" for the first token. If another request has already replaced it,
// exchange fetches nothing and returns 0. The caller must hold the lock for b.sessionKey.
func (b *bearerTransport) exchange(ctx context.Context, refusedToken string,
	extraScopes ...string) (time.Duration, error) {
	b.mu.Lock()
	alreadyRenewed := b.token != refusedToken
	scopes := slices.Clone(b.scopes)
	b.mu.Unlock()
	if alreadyRenewed {
		return 0, nil
	}

	for _, scope := range extraScopes {
		if !slices.Contains(scopes, scope) {
			// Put the scope first, because some token services read only the first scope.
			scopes = slices.Insert(scopes, 0, scope)
		}
	}

	token, err := b.auth.fetchToken(ctx, scopes, b.challenge)
	if err != nil {
		return 0, err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.token = token.Token
	b.issuedAt = time.Now()
	b.scopes = scopes
	return tokenLifetime(token.ExpiresIn), nil
}

// tokenLifetime returns how long to use a token that states the lifetime expiresIn, in seconds.
func tokenLifetime(expiresIn int) time.Duration {
	if expiresIn <= 0 {
		return defaultTokenLife
	}
	stated := time.Duration(min(expiresIn, maxExpiresIn)) * time.Second
	return min(stated, maxTokenLife)
}

// scopeParameter matches the scope in a bearer challenge.
var scopeParameter = regexp.MustCompile(`(?i)^bearer .*\bscope="([^"]+)"`)

// challengeScopes returns the scopes that the challenges in the header of a 401 response ask for.
func challengeScopes(h http.Header) (scopes []string) {
	for _, v := range h.Values("WWW-Authenticate") {
		if m := scopeParameter.FindStringSubmatch(v); m != nil {
			scopes = append(scopes, m[1])
		}
	}
	return scopes
}
