// Package readers lets people log in to the web page, and decides what each of them sees and does there.
//
// The browser has a cookie with a random ID. Who it belongs to is in the memory of the agent, so after a restart
// people log in again.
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
	maxSessions = 4096
	// attemptTime is how long a person may take to log in.
	attemptTime = 10 * time.Minute
	// awayTime is how long a login goes on after its end if the issuer can't be asked for a new one.
	awayTime = time.Hour
	// renewTimeout bounds a request for a new token.
	renewTimeout = 15 * time.Second
)

// Readers has the people who are logged in. It implements web.Readers.
type Readers struct {
	provider *login.Provider
	page     admin.Page
	guard    *guard.Guard // its way is guard.Login
	conf     *config.Config
	sessions lru.Cache[string, *session]
	origin   *http.CrossOriginProtection
}

// New returns an empty set of readers.
func New(p *login.Provider, page admin.Page, g *guard.Guard, conf *config.Config) *Readers {
	sessions := lru.New[string, *session](maxSessions)
	return &Readers{p, page, g, conf, sessions, http.NewCrossOriginProtection()}
}

// session is one login. It is safe for concurrent use.
type session struct {
	mu      wait.Lock // held while the token is renewed
	person  *login.Person
	refresh string
	asked   time.Time // when the issuer last failed to answer
}

// current returns who is logged in, with a new token if the old one has ended; nil: the login has ended.
func (s *session) current(ctx context.Context, p *login.Provider, now time.Time) *login.Person {
	s.mu.Hold()
	defer s.mu.Unlock()
	if s.person == nil || now.Before(s.person.Expiry) {
		return s.person
	}
	if now.Sub(s.asked) > renewTimeout {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), renewTimeout) // a refresh token is good only once
		defer cancel()
		tokens, person, err := p.Refresh(ctx, s.refresh)
		switch {
		case err == nil:
			s.person = person
			s.refresh = tokens.Refresh
			return s.person
		case !errors.Is(err, login.ErrUnavailable):
			s.person = nil
			return nil
		}
		s.asked = now
	}
	if now.Sub(s.person.Expiry) > awayTime {
		return nil
	}
	return s.person
}

// Routes returns the handlers for logging in and out, by pattern.
func (rs *Readers) Routes() map[string]http.Handler {
	return map[string]http.Handler{
		"GET /login":                 http.HandlerFunc(rs.begin),
		"GET " + config.CallbackPath: http.HandlerFunc(rs.finish),
		"POST /logout":               http.HandlerFunc(rs.logout),
	}
}

// cookie returns a cookie. Browsers send those of one agent to all agents on the same host, so its name has the site.
func (rs *Readers) cookie(r *http.Request, kind, value string, age time.Duration) *http.Cookie {
	return &http.Cookie{
		Name:     "fanout-" + kind + "-" + rs.conf.Site,
		Value:    value,
		Path:     "/",
		MaxAge:   int(age.Seconds()),
		HttpOnly: true,
		SameSite: http.SameSiteLaxMode,
		Secure:   strings.HasPrefix(rs.redirect(r), "https:"),
	}
}

func (rs *Readers) saved(r *http.Request, kind string) string {
	if c, err := r.Cookie("fanout-" + kind + "-" + rs.conf.Site); err == nil {
		return c.Value
	}
	return ""
}

// redirect returns where the issuer sends the browser back.
func (rs *Readers) redirect(r *http.Request) string {
	if rs.conf.OIDC.RedirectURL != "" {
		return rs.conf.OIDC.RedirectURL
	}
	if r.TLS != nil {
		return "https://" + r.Host + config.CallbackPath
	}
	return "http://" + r.Host + config.CallbackPath
}

func (rs *Readers) begin(w http.ResponseWriter, r *http.Request) {
	a, err := rs.provider.Begin(r.Context(), rs.redirect(r))
	if err != nil {
		fail(w, err)
		return
	}
	http.SetCookie(w, rs.cookie(r, "attempt", a.Saved(), attemptTime))
	w.Header().Set("Cache-Control", "no-store")
	http.Redirect(w, r, a.URL, http.StatusFound)
}

func (rs *Readers) finish(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), renewTimeout)
	defer cancel()
	a, err := rs.provider.Resume(ctx, rs.redirect(r), rs.saved(r, "attempt"))
	if err != nil {
		fail(w, err)
		return
	}
	http.SetCookie(w, rs.cookie(r, "attempt", "", -time.Second))
	tokens, person, err := rs.provider.Finish(ctx, a, r.URL.Query())
	if err != nil {
		fail(w, err)
		return
	}
	id := rand.Text()
	rs.sessions.Add(id, &session{person: person, refresh: tokens.Refresh})
	http.SetCookie(w, rs.cookie(r, "session", id, 0))
	w.Header().Set("Cache-Control", "no-store")
	http.Redirect(w, r, strings.TrimSuffix(rs.redirect(r), config.CallbackPath)+"/", http.StatusFound)
}

func (rs *Readers) logout(w http.ResponseWriter, r *http.Request) {
	if err := rs.origin.Check(r); err != nil {
		http.Error(w, "this request comes from another web site", http.StatusForbidden)
		return
	}
	rs.sessions.Remove(rs.saved(r, "session"))
	http.SetCookie(w, rs.cookie(r, "session", "", -time.Second))
	w.WriteHeader(http.StatusNoContent)
}

// fail shows why a login failed.
func fail(w http.ResponseWriter, err error) {
	code := http.StatusForbidden
	if errors.Is(err, login.ErrUnavailable) {
		code = http.StatusBadGateway
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(code)
	_, _ = io.WriteString(w, err.Error()+"\n")
}

// Reader implements web.Readers.
func (rs *Readers) Reader(r *http.Request) *web.Reader {
	id := rs.saved(r, "session")
	s, known := rs.sessions.Get(id)
	if !known {
		return nil
	}
	p := s.current(r.Context(), rs.provider, rs.guard.Env.Now())
	if p == nil {
		rs.sessions.Remove(id)
		return nil
	}
	person := guard.PersonOf(p)
	who := &web.Reader{
		User:         person.Name,
		Fabric:       rs.page,
		Changes:      changes{rs, p, r.RemoteAddr},
		TeamsOmitted: p.TeamsOmitted,
	}
	groups, all := access.Views(rs.guard.Tables.Access(), person)
	if rs.guard.Ready != nil && rs.guard.Ready() != nil {
		groups = nil
		all = false // the roles are not known yet
	}
	if !all {
		who.Sees = "groups " + strings.Join(groups, " ")
		who.Fabric = part{Page: rs.page, readers: rs, person: person, groups: groups}
	}
	return who
}

// from is the address of a browser.
type from string

func (from) Network() string  { return "tcp" }
func (f from) String() string { return string(f) }

var _ net.Addr = from("")

// call returns the context for calls of a person.
func call(ctx context.Context, p *login.Person, address string) context.Context {
	return guard.WithLogin(peer.NewContext(ctx, &peer.Peer{Addr: from(address)}), p)
}
