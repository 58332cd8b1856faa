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

// maxSessions is the maximum number of cached sessions. When the cache is full, it is emptied.
const maxSessions = 1024

// session is a transport that authenticates requests for a set of scopes. A scope names a repository and the
// rights that a token must grant there, such as "repository:app/web:pull".
type session struct {
	transport http.RoundTripper
	// expires is when the session must be replaced. It is zero if the session never expires.
	expires time.Time
}

// authenticator provides transports that authenticate requests to one registry.
//
// The registry answers an anonymous request with a challenge: a WWW-Authenticate header that describes how to
// log in. With the scheme "basic", the client sends the password with each request. With the scheme "bearer",
// it exchanges the password for a token at a token service, whose URL is called the realm.
//
// The authenticator caches the challenge, and one session for each set of scopes. For Harbor, it caches one
// session for each project.
type authenticator struct {
	registry name.Registry
	creds    *credentials
	// outbound is the transport below authentication. It adds no credentials.
	outbound http.RoundTripper
	// configuredAsHarbor is true if Config.Type is TypeHarbor.
	configuredAsHarbor bool
	// tokenService is the token service that may receive the credentials although it has a private address
	// other than the registry's. It is nil if Config.TokenService is empty.
	tokenService *url.URL

	// tokenLocks has one lock for each session key, so that only one request at a time fetches a token for it.
	tokenLocks keyedLock
	// logins merges the logins of concurrent requests into one. A login is a request that only checks whether
	// the registry accepts the credentials.
	logins singleflight.Group

	// mu guards challenge and sessions.
	mu        sync.Mutex
	challenge *transport.Challenge
	sessions  map[string]session
}

// reset drops the cached challenge and all tokens. Call it after the credentials have changed or were refused.
func (a *authenticator) reset() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.challenge = nil
	a.sessions = nil
}

// forgetTokens drops all cached tokens. Call it when the account's rights may have changed, because a token
// keeps the rights with which it was issued.
func (a *authenticator) forgetTokens() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sessions = nil
}

// basicTransport returns a transport that sends the user name and the password with each request, as Harbor's
// API requires.
func (a *authenticator) basicTransport() (http.RoundTripper, error) {
	return transport.FromToken(a.registry, a.creds, a.outbound, &transport.Challenge{Scheme: "basic"}, nil /* token */)
}

// sessionTransport returns a transport that authenticates requests for the scopes. It uses a cached session if
// there is one, and creates a session otherwise.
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

	// Another request may have created the session while this request waited for the lock.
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

// sessionKey returns the key under which the session for the scopes is cached. For Harbor, the key consists of
// project names. Harbor grants all rights that the account has in a project, whatever scope was requested, and
// accepts the token for every repository of that project. So one token serves a whole project.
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

// cachedSession returns the session with the key, unless it is missing or has expired.
func (a *authenticator) cachedSession(key string) (session, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	s, ok := a.sessions[key]
	if !ok {
		return session{}, false
	}
	if !s.expires.IsZero() && time.Now().After(s.expires) {
		return session{}, false
	}
	return s, true
}

// newSession creates a session with the kind of authentication that the registry's challenge asks for.
func (a *authenticator) newSession(ctx context.Context, key string, scopes []string) (session, error) {
	challenge, err := a.getChallenge(ctx)
	if err != nil {
		return session{}, err
	}

	if a.indicatesHarbor(challenge) && a.hasUntrustedRealm(challenge) {
		// The challenge names a token service that is not trusted with the credentials. So send them to Harbor
		// itself with each request, which Harbor accepts in place of a token.
		basic, err := a.basicTransport()
		return session{transport: basic}, err
	}
	if !asksForToken(challenge) { // the registry wants the password itself, or no login at all
		rt, err := transport.FromToken(a.registry, a.creds, a.outbound, challenge, nil /* token */)
		return session{transport: rt}, err
	}

	// Fetch the first token.
	bearer := &bearerTransport{auth: a, sessionKey: key, scopes: scopes, challenge: challenge}
	lifetime, err := bearer.exchange(ctx, "" /* refusedToken */)
	if err != nil {
		return session{}, err
	}

	// The session ends after three quarters of the token's lifetime, well before the token expires. If the
	// registry refuses the token even earlier, the transport renews it.
	return session{transport: bearer, expires: time.Now().Add(lifetime * 3 / 4)}, nil
}

// tokenProvesCredentials reports whether getting a token from this registry proves that the credentials are
// valid. That is not so in Harbor. For a wrong password, Harbor issues a token without rights, and its API
// answers as it does for an anonymous user. Only a request for /v2/ with the password itself shows the
// difference.
func (a *authenticator) tokenProvesCredentials() bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.challenge == nil {
		return false // it is not known yet how the registry authenticates
	}
	return asksForToken(a.challenge) && !a.indicatesHarbor(a.challenge)
}

func asksForToken(challenge *transport.Challenge) bool {
	return strings.EqualFold(challenge.Scheme, "bearer")
}

// indicatesHarbor reports whether the configuration or the challenge identifies the registry as a Harbor.
func (a *authenticator) indicatesHarbor(challenge *transport.Challenge) bool {
	return a.configuredAsHarbor || challenge.Parameters["service"] == "harbor-registry"
}

// isKnownHarbor reports whether the configuration or the cached challenge identifies the registry as a Harbor.
// It sends no request.
func (a *authenticator) isKnownHarbor() bool {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.configuredAsHarbor {
		return true
	}
	return a.challenge != nil && a.indicatesHarbor(a.challenge)
}

// getChallenge returns the registry's challenge. If none is cached, it requests /v2/ to get one.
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

// noRedirects is a transport that turns a redirect into an error. If a registry redirects requests for its own
// address, the configured address is wrong, and requests with a body would fail.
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

// redirectError returns the error for a redirect which shows that the configured URL is wrong. Secrets are
// removed from the redirect's target.
func (s *secrets) redirectError(resp *http.Response) error {
	return fmt.Errorf("the registry redirects to %q; set the registry's url to the address that serves it: %w",
		s.clean(redactURL(resp.Header.Get("Location"))), ErrInvalid)
}

// addTokenServiceDetails completes e, the Error for a request that has failed with err, if the request has
// failed while it fetched its token. It copies the status, code and message of the token service's response
// into e. For any other err, it does nothing.
func (c *Client) addTokenServiceDetails(e *Error, err error) {
	var serviceErr *transport.Error
	if !errors.As(err, &serviceErr) {
		return
	}

	e.Status = serviceErr.StatusCode
	// The token service has seen the password, so its answer counts as the answer to a login.
	e.hasChallenge = true
	e.sentPassword = true
	e.Message = "the registry's token service refuses"
	if serviceErr.StatusCode >= http.StatusInternalServerError {
		e.Message = "the registry's token service fails"
	}

	if len(serviceErr.Errors) > 0 {
		e.Code = c.clean(string(serviceErr.Errors[0].Code))
		if message := c.registryMessage(e.Code, serviceErr.Errors[0].Message, nil /* detail */); message != "" {
			e.Message += ": " + message
		}
	}
}
