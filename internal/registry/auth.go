package registry

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"golang.org/x/sync/singleflight"
)

const maxSessions = 1024

// session is an authenticated transport for some scopes.
type session struct {
	transport http.RoundTripper
	expires   time.Time // zero: never
}

// authenticator caches the registry's challenge, and a token for each set of scopes or project of Harbor.
type authenticator struct {
	registry name.Registry
	creds    *credentials
	outbound http.RoundTripper
	// configuredAsHarbor reports whether the registry is configured as a Harbor.
	configuredAsHarbor bool
	// tokenService receives the credentials although it has another private address than the registry; nil if
	// there is none.
	tokenService *url.URL
	tokenLocks   keyedLock
	// logins merges the logins of concurrent requests into one.
	logins singleflight.Group

	mu        sync.Mutex
	challenge *transport.Challenge
	sessions  map[string]session
}

// reset drops tokens and the challenge, after credentials changed.
func (a *authenticator) reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.challenge = nil
	a.sessions = nil
}

// forgetTokens drops tokens, after the rights in them changed.
func (a *authenticator) forgetTokens() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sessions = nil
}

// basicTransport returns a transport that sends the credentials themselves, as Harbor's API requires.
func (a *authenticator) basicTransport() (http.RoundTripper, error) {
	return transport.FromToken(a.registry, a.creds, a.outbound, &transport.Challenge{Scheme: "basic"}, nil)
}

func (a *authenticator) sessionTransport(ctx context.Context, scopes []string) (http.RoundTripper, error) {
	key := a.sessionKey(scopes)
	if s, ok := a.cachedSession(key); ok {
		return s.transport, nil
	}
	unlock, err := a.tokenLocks.lock(ctx, key)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if s, ok := a.cachedSession(key); ok {
		return s.transport, nil
	}
	s, err := a.newSession(ctx, key, scopes)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sessions == nil || len(a.sessions) >= maxSessions {
		a.sessions = map[string]session{}
	}
	a.sessions[key] = s
	return s.transport, nil
}

// sessionKey names the session for some scopes. Harbor grants all rights that the account has in a project,
// whatever the scope, and accepts the token for each repository there. So one token serves a project.
func (a *authenticator) sessionKey(scopes []string) string {
	if !a.configuredAsHarbor {
		return strings.Join(scopes, " ")
	}
	var projects []string
	for _, scope := range scopes {
		project, _, _ := strings.Cut(strings.TrimPrefix(scope, "repository:"), "/")
		projects = append(projects, project)
	}
	slices.Sort(projects)
	return strings.Join(slices.Compact(projects), " ")
}

func (a *authenticator) cachedSession(key string) (session, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	s, ok := a.sessions[key]
	if !ok || !s.expires.IsZero() && time.Now().After(s.expires) {
		return session{}, false
	}
	return s, true
}

func (a *authenticator) newSession(ctx context.Context, key string, scopes []string) (session, error) {
	challenge, err := a.getChallenge(ctx)
	if err != nil {
		return session{}, err
	}
	if a.isHarbor(challenge) && a.hasUntrustedRealm(challenge) {
		// Harbor also accepts the credentials themselves with every request.
		rt, err := a.basicTransport()
		return session{transport: rt}, err
	}
	if !strings.EqualFold(challenge.Scheme, "bearer") {
		rt, err := transport.FromToken(a.registry, a.creds, a.outbound, challenge, nil)
		return session{transport: rt}, err
	}
	b := &bearerTransport{auth: a, sessionKey: key, scopes: scopes, challenge: challenge}
	lifetime, err := b.exchange(ctx, "")
	if err != nil {
		return session{}, err
	}
	// The transport renews a token that is refused earlier.
	return session{transport: b, expires: time.Now().Add(lifetime * 3 / 4)}, nil
}

// tokenProvesCredentials reports whether a token proves that the credentials are valid. For a wrong password, Harbor
// returns a token without rights, and its API an anonymous view; only /v2/ with the credentials themselves
// shows the difference.
func (a *authenticator) tokenProvesCredentials() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.challenge != nil && strings.EqualFold(a.challenge.Scheme, "bearer") && !a.isHarbor(a.challenge)
}

// isHarbor reports whether the registry is a Harbor, by the configuration or by its challenge.
func (a *authenticator) isHarbor(challenge *transport.Challenge) bool {
	return a.configuredAsHarbor || challenge.Parameters["service"] == "harbor-registry"
}

// isKnownHarbor is isHarbor for the last challenge, if there is one.
func (a *authenticator) isKnownHarbor() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.configuredAsHarbor || a.challenge != nil && a.isHarbor(a.challenge)
}

func (a *authenticator) getChallenge(ctx context.Context) (*transport.Challenge, error) {
	a.mu.Lock()
	challenge := a.challenge
	a.mu.Unlock()
	if challenge != nil {
		return challenge, nil
	}
	challenge, err := transport.Ping(ctx, a.registry, noRedirects{a.outbound, &a.creds.secrets})
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.challenge = challenge
	return challenge, nil
}

// noRedirects refuses redirects: if a registry redirects its own address, the configured address is wrong,
// and requests with a body would fail.
type noRedirects struct {
	inner   http.RoundTripper
	secrets *secrets
}

func (t noRedirects) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.inner.RoundTrip(req)
	if err != nil || resp.StatusCode/100 != 3 {
		return resp, err
	}
	resp.Body.Close()
	return nil, t.secrets.redirectError(resp)
}

func (s *secrets) redirectError(resp *http.Response) error {
	return fmt.Errorf("the registry redirects to %q; set the registry's url to the address that serves it: %w",
		s.clean(redactURL(resp.Header.Get("Location"))), ErrInvalid)
}

// addTokenServiceDetails converts an error of the auth transport into an Error.
func (c *Client) addTokenServiceDetails(e *Error, err error) {
	var serviceErr *transport.Error
	if !errors.As(err, &serviceErr) {
		return
	}
	e.Status = serviceErr.StatusCode
	e.hasChallenge = true
	e.sentPassword = true
	e.Message = "the registry's token service refuses"
	if serviceErr.StatusCode >= 500 {
		e.Message = "the registry's token service fails"
	}
	if len(serviceErr.Errors) > 0 {
		e.Code = c.clean(string(serviceErr.Errors[0].Code))
		if message := c.registryMessage(e.Code, serviceErr.Errors[0].Message, nil); message != "" {
			e.Message += ": " + message
		}
	}
}

// keyedLock is a mutex per key. Waiting for it ends with a context.
type keyedLock struct {
	mu    sync.Mutex
	locks map[string]*keyLock
}

type keyLock struct {
	held  chan struct{}
	users int
}

func (k *keyedLock) lock(ctx context.Context, key string) (unlock func(), err error) {
	k.mu.Lock()
	if k.locks == nil {
		k.locks = map[string]*keyLock{}
	}
	entry := k.locks[key]
	if entry == nil {
		entry = &keyLock{held: make(chan struct{}, 1)}
		k.locks[key] = entry
	}
	entry.users++
	k.mu.Unlock()
	dropUser := func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		entry.users--
		if entry.users == 0 {
			delete(k.locks, key)
		}
	}
	select {
	case entry.held <- struct{}{}:
		return func() {
			<-entry.held
			dropUser()
		}, nil
	case <-ctx.Done():
		dropUser()
		return nil, context.Cause(ctx)
	}
}
