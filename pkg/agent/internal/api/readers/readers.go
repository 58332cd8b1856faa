// Package readers lets people log in to the web page with OIDC, and decides what each of them may see and do
// there.
//
// The browser stores a cookie with a random session ID. The sessions are kept only in the agent's memory, so
// people must log in again after a restart.
package readers

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/web"
)

const (
	// maxSessions bounds the number of sessions. At the bound, the least recently used session is dropped.
	maxSessions = 4096
	// attemptTimeout is how long a person may take to log in.
	attemptTimeout = 10 * time.Minute
	// issuerOutageGrace is how long a session stays valid after its token has expired, if the issuer can't be
	// reached to renew the token.
	issuerOutageGrace = time.Hour
	// renewTimeout bounds the requests to the issuer that complete a login or renew a token. It is also the
	// pause between two attempts to renew a token while the issuer is unavailable.
	renewTimeout = 15 * time.Second
)

// Readers keeps the sessions of the people who are logged in to the web page. It implements web.Readers.
//
// People log in at the issuer, which is the OIDC server. It hands out a token that expires, and a refresh
// token with which a session gets the next one.
type Readers struct {
	provider *login.Provider
	page     admin.Page
	// guard checks the roles of the people who are logged in.
	guard *guard.Guard
	conf  *config.Config

	// sessions maps the ID in a browser's cookie to its session.
	sessions lru.Cache[string, *session]
	// crossOrigin refuses requests to log out that come from another web site.
	crossOrigin *http.CrossOriginProtection
}

// New returns a Readers without any session.
func New(p *login.Provider, page admin.Page, g *guard.Guard, conf *config.Config) *Readers {
	return &Readers{
		provider:    p,
		page:        page,
		guard:       g,
		conf:        conf,
		sessions:    lru.New[string, *session](maxSessions),
		crossOrigin: http.NewCrossOriginProtection(),
	}
}

// session is the login of one person in one browser. It is safe for concurrent use.
type session struct {
	// mu guards the other fields, and stays locked while the token is renewed.
	mu wait.Lock
	// person is nil after the issuer has refused to renew the token.
	person       *login.Person
	refreshToken string
	// lastFailure is when the issuer last failed to answer a request for a new token.
	lastFailure time.Time
}

// currentPerson returns the person who is logged in, or nil if the login has ended. If the token has expired,
// it asks the issuer for a new one, with one of three results:
//
//   - The issuer renews the token: the login continues.
//   - The issuer refuses: the login ends.
//   - The issuer is unavailable: the login continues until issuerOutageGrace after the expiry.
func (s *session) currentPerson(ctx context.Context, provider *login.Provider, now time.Time) *login.Person {
	s.mu.Hold()
	defer s.mu.Unlock()

	if s.person == nil || now.Before(s.person.Expiry) {
		return s.person
	}

	// After a failed attempt, wait for renewTimeout before asking the issuer again.
	if now.Sub(s.lastFailure) > renewTimeout {
		switch err := s.renewLocked(ctx, provider); {
		case err == nil:
			return s.person
		case errors.Is(err, login.ErrUnavailable):
			s.lastFailure = now
		default: // The issuer has refused.
			s.person = nil
			return nil
		}
	}

	// The issuer is unavailable, so the expired token stays valid for a while.
	if now.Sub(s.person.Expiry) > issuerOutageGrace {
		return nil
	}
	return s.person
}

// renewLocked asks the issuer for a new token, and stores it in the session. The caller must hold s.mu.
func (s *session) renewLocked(ctx context.Context, provider *login.Provider) error {
	// A refresh token can be used only once, so the renewal must finish even if the browser cancels its request.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), renewTimeout)
	defer cancel()

	tokens, person, err := provider.Refresh(ctx, s.refreshToken)
	if err != nil {
		return err
	}
	s.person = person
	s.refreshToken = tokens.Refresh
	return nil
}

// Routes returns the handlers for logging in and out, keyed by their pattern for an http.ServeMux.
func (rs *Readers) Routes() map[string]http.Handler {
	return map[string]http.Handler{
		"GET /login":                 http.HandlerFunc(rs.beginLogin),
		"GET " + config.CallbackPath: http.HandlerFunc(rs.finishLogin),
		"POST /logout":               http.HandlerFunc(rs.logout),
	}
}

// cookieName returns the name of the cookie of a kind, which is "attempt" or "session". Browsers send the cookies
// of one agent to all agents on the same host, so the name includes the site.
func (rs *Readers) cookieName(kind string) string {
	return "fanout-" + kind + "-" + rs.conf.Site
}

// These ages of a cookie have a special meaning to the browser.
const (
	untilBrowserCloses time.Duration = 0
	deleteNow                        = -time.Second
)

// newCookie returns a cookie of a kind that expires after age.
func (rs *Readers) newCookie(r *http.Request, kind, value string, age time.Duration) *http.Cookie {
	return &http.Cookie{
		Name:     rs.cookieName(kind),
		Value:    value,
		Path:     "/",
		MaxAge:   int(age.Seconds()),
		HttpOnly: true,
		SameSite: http.SameSiteLaxMode,
		Secure:   strings.HasPrefix(rs.redirectURL(r), "https:"),
	}
}

// cookieValue returns the value of the request's cookie of a kind, or "" if the request has no such cookie.
func (rs *Readers) cookieValue(r *http.Request, kind string) string {
	if c, err := r.Cookie(rs.cookieName(kind)); err == nil {
		return c.Value
	}
	return ""
}

// redirectURL returns the URL to which the issuer sends the browser after the person has logged in.
func (rs *Readers) redirectURL(r *http.Request) string {
	if rs.conf.OIDC.RedirectURL != "" {
		return rs.conf.OIDC.RedirectURL
	}

	// Behind a proxy that ends TLS, only the page's address shows that the browser uses HTTPS.
	isBehindProxy := strings.EqualFold(strings.TrimRight(rs.conf.HTTP.PageURL, "/"), "https://"+r.Host)
	if r.TLS != nil || isBehindProxy {
		return "https://" + r.Host + config.CallbackPath
	}
	return "http://" + r.Host + config.CallbackPath
}

// beginLogin stores a new login attempt in a cookie, and redirects the browser to the issuer.
func (rs *Readers) beginLogin(w http.ResponseWriter, r *http.Request) {
	attempt, err := rs.provider.Begin(r.Context(), rs.redirectURL(r))
	if err != nil {
		writeLoginError(w, err)
		return
	}

	http.SetCookie(w, rs.newCookie(r, "attempt", attempt.Saved(), attemptTimeout))
	w.Header().Set("Cache-Control", "no-store")
	http.Redirect(w, r, attempt.URL, http.StatusFound)
}

// finishLogin handles the browser's return from the issuer. It completes the attempt that beginLogin has
// stored, creates a session, and redirects the browser to the web page.
func (rs *Readers) finishLogin(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), renewTimeout)
	defer cancel()

	attempt, err := rs.provider.Resume(ctx, rs.redirectURL(r), rs.cookieValue(r, "attempt"))
	if err != nil {
		writeLoginError(w, err)
		return
	}
	http.SetCookie(w, rs.newCookie(r, "attempt", "", deleteNow))

	tokens, person, err := rs.provider.Finish(ctx, attempt, r.URL.Query())
	if err != nil {
		writeLoginError(w, err)
		return
	}

	id := rand.Text()
	rs.sessions.Add(id, &session{person: person, refreshToken: tokens.Refresh})
	http.SetCookie(w, rs.newCookie(r, "session", id, untilBrowserCloses))

	w.Header().Set("Cache-Control", "no-store")
	http.Redirect(w, r, strings.TrimSuffix(rs.redirectURL(r), config.CallbackPath)+"/", http.StatusFound)
}

// logout ends the browser's session.
func (rs *Readers) logout(w http.ResponseWriter, r *http.Request) {
	if err := rs.crossOrigin.Check(r); err != nil {
		http.Error(w, "this request comes from another web site", http.StatusForbidden)
		return
	}

	rs.sessions.Remove(rs.cookieValue(r, "session"))
	http.SetCookie(w, rs.newCookie(r, "session", "", deleteNow))
	w.WriteHeader(http.StatusNoContent)
}

// writeLoginError answers a request with the reason why the login has failed.
func writeLoginError(w http.ResponseWriter, err error) {
	code := http.StatusForbidden
	if errors.Is(err, login.ErrUnavailable) {
		code = http.StatusBadGateway
	}

	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(code)
	_, _ = io.WriteString(w, err.Error()+"\n")
}

// Reader implements web.Readers. It returns nil if the request has no valid session.
func (rs *Readers) Reader(r *http.Request) *web.Reader {
	id := rs.cookieValue(r, "session")
	s, known := rs.sessions.Get(id)
	if !known {
		return nil
	}

	loggedIn := s.currentPerson(r.Context(), rs.provider, rs.guard.Env.Now())
	if loggedIn == nil {
		rs.sessions.Remove(id)
		return nil
	}

	person := guard.PersonOf(loggedIn)
	reader := &web.Reader{
		User:         person.Name,
		Fabric:       rs.page,
		Changes:      changes{rs, loggedIn, r.RemoteAddr},
		TeamsOmitted: loggedIn.TeamsOmitted,
	}

	groups, viewsAll := rs.viewableGroups(person)
	if !viewsAll {
		reader.Sees = "groups " + strings.Join(groups, " ")
		reader.Fabric = limitedPage{Page: rs.page, readers: rs, person: person, groupPatterns: groups}
	}
	return reader
}

// viewableGroups returns the patterns of the groups that a person may view, and whether the person may view
// everything.
func (rs *Readers) viewableGroups(person access.Person) (groups []string, viewsAll bool) {
	groups, viewsAll = access.Views(rs.guard.Tables.Access(), person)
	areRolesKnown := rs.guard.Ready == nil || rs.guard.Ready() == nil
	if !areRolesKnown {
		return nil, false // Until the roles are known, nobody may view anything.
	}
	return groups, viewsAll
}

// browserAddr is the network address of a browser. It implements net.Addr.
type browserAddr string

func (browserAddr) Network() string  { return "tcp" }
func (f browserAddr) String() string { return string(f) }

var _ net.Addr = browserAddr("")

// callContext returns the context for the calls that a person makes from the browser at address. The guard
// reads the person and the address from it, as it does for a gRPC call.
func callContext(ctx context.Context, p *login.Person, address string) context.Context {
	ctx = peer.NewContext(ctx, &peer.Peer{Addr: browserAddr(address)})
	return guard.WithLogin(ctx, p)
}
