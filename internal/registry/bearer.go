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

// bearerTransport sends requests with a token, and repeats them once with a new token if the first is refused. The
// library's own transport would request the new token without scopes unless the refusal names some, and would
// keep that useless token: Harbor's refusal names none.
type bearerTransport struct {
	auth       *authenticator
	sessionKey string
	scopes     []string
	challenge  *transport.Challenge

	mu       sync.Mutex
	token    string
	issuedAt time.Time // when the token was issued
}

// newTokenGrace is how long a token is kept although it and a newer one are refused. If clocks differ, a token
// is not valid in its first seconds, and the older one will be valid first.
const newTokenGrace = 15 * time.Second

// maxTokenLife bounds how long a token is used, since it has the rights that the account had when it was
// issued.
const maxTokenLife = 5 * time.Minute

// RoundTrip implements http.RoundTripper.
func (b *bearerTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	b.mu.Lock()
	token := b.token
	issuedAt := b.issuedAt
	b.mu.Unlock()
	resp, err := b.send(req, token)
	if err != nil || resp.StatusCode != http.StatusUnauthorized || resp.Header.Get("WWW-Authenticate") == "" {
		// Without a challenge another token doesn't help: this is how Harbor reports a missing project.
		return resp, err
	}
	closeBody(resp)
	renewed, err := b.renew(req.Context(), token, challengeScopes(resp.Header))
	if err != nil {
		return nil, err
	}
	resp, err = b.send(req, renewed)
	if err == nil && resp.StatusCode == http.StatusUnauthorized && time.Since(issuedAt) < newTokenGrace {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.token == renewed {
			b.token = token
			b.issuedAt = issuedAt
		}
	}
	return resp, err
}

func (b *bearerTransport) send(req *http.Request, token string) (*http.Response, error) {
	if req.URL.Host == b.auth.registry.RegistryStr() {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	return b.auth.outbound.RoundTrip(req)
}

// renew returns another token than the refused one. If many requests are refused at once, one of them
// requests the new token.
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

// exchange requests a token, unless there is already another than the refused one, and returns its lifetime.
func (b *bearerTransport) exchange(ctx context.Context, refusedToken string, extraScopes ...string) (time.Duration, error) {
	b.mu.Lock()
	alreadyRenewed := b.token != refusedToken
	scopes := slices.Clone(b.scopes)
	b.mu.Unlock()
	if alreadyRenewed {
		return 0, nil
	}
	for _, scope := range extraScopes {
		if !slices.Contains(scopes, scope) {
			// Some token services read only the first scope.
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
	// By the token specification, a token without a lifetime is valid for a minute.
	life := 60 * time.Second
	if token.ExpiresIn > 0 {
		life = min(time.Duration(min(token.ExpiresIn, 3600))*time.Second, maxTokenLife)
	}
	return life, nil
}

var scopeParameter = regexp.MustCompile(`(?i)^bearer .*\bscope="([^"]+)"`)

// challengeScopes returns the scopes that a refusal names.
func challengeScopes(h http.Header) (scopes []string) {
	for _, v := range h.Values("WWW-Authenticate") {
		if m := scopeParameter.FindStringSubmatch(v); m != nil {
			scopes = append(scopes, m[1])
		}
	}
	return scopes
}
