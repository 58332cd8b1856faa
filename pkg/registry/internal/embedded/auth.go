package embedded

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/probe"
)

// Auth decides who may use a Registry. registry.EmbeddedAuth describes the fields.
type Auth struct {
	Htpasswd      string
	AnonymousPull bool
	Certificate   func(cs tls.ConnectionState, repository string, push bool) error
}

// Pulls restricts pulls, and has the accounts that may only pull. registry.EmbeddedPulls describes the fields.
type Pulls struct {
	NeedsLogin func(repository string) bool
	Accounts   map[string][][]byte
	MayPull    func(account, repository string) bool
}

// gate lets in the requests that Auth and Pulls allow. There are four kinds of clients:
//
//	a user of the htpasswd file   may do everything
//	a user with a certificate     may do what Auth.Certificate allows
//	a pull account                may read its repositories, and do what anybody may
//	anybody                       may read with AnonymousPull, and do everything without an Auth,
//	                              but not in repositories that need a login
//
// With passwords alone it asks for Basic authentication. After that, docker refuses to pull without a password.
// Without being asked, it never sends one. So if some requests need a password and others do not, clients are asked for
// a token, which they also get without a password.
//
// That concerns only clients that begin at /v2/. Others, such as containerd, begin at a repository, and send a
// password when a request is refused. They are not asked for a token. Docker with containerd's image store could
// fail to fetch one, because some versions ignore the CA in certs.d for that request.
type gate struct {
	Auth
	open    bool                             // there is no Auth
	users   *files.Reloaded[*htpasswd.Users] // nil: there is no htpasswd file
	pulls   func() *Pulls                    // may be nil
	isProbe func(*http.Request) bool
	env     *env.Env
	tokens  tokens
	log     *slog.Logger

	current atomic.Pointer[rules]
}

func newGate(e *Registry) (*gate, error) {
	g := &gate{
		open:   e.cfg.Auth == nil,
		pulls:  e.cfg.Pulls,
		env:    e.cfg.Env,
		tokens: newTokens(e.secret),
		log:    e.log,
		isProbe: func(r *http.Request) bool {
			_, found := e.findProbe(r)
			return found && !probe.IsGuarded(r.URL.Path)
		},
	}
	if !g.open {
		g.Auth = *e.cfg.Auth
	}
	if g.Htpasswd == "" {
		return g, nil
	}
	var err error
	g.users, err = files.NewReloaded(e.log, func(contents [][]byte) (*htpasswd.Users, error) {
		return htpasswd.Parse(g.Htpasswd, contents[0])
	}, g.Htpasswd)
	return g, err
}

// rules are the Pulls that apply to a request.
type rules struct {
	Pulls
	source   *Pulls
	accounts *htpasswd.Users // remembers the secrets that it has verified
}

// rules returns the current rules. All requests share them until they change, so a secret is hashed only once.
func (g *gate) rules() *rules {
	var source *Pulls
	if g.pulls != nil {
		source = g.pulls()
	}
	for {
		old := g.current.Load()
		if old != nil && old.source == source {
			return old
		}
		next := &rules{source: source}
		if source != nil {
			next.Pulls = *source
		}
		next.accounts = htpasswd.New(next.Accounts)
		if g.current.CompareAndSwap(old, next) {
			return next
		}
	}
}

// closes reports whether some repositories need a login.
func (p *rules) closes() bool { return p.NeedsLogin != nil }

// closed reports whether a repository needs a login. Some file systems ignore case.
func (p *rules) closed(repo string) bool { return p.closes() && p.NeedsLogin(strings.ToLower(repo)) }

var (
	errLogin    = errors.New("log in first")
	errPassword = errors.New("the user name or the password is wrong")
	errToken    = errors.New("the token is not valid any more")
	errPullOnly = errors.New("only pulls are allowed here")
	errNoPusher = errors.New("this repository needs a login, and nobody has one that may push; set registry.auth.htpasswd")
	// errAccountPushes and errAccountScope are for clients whose login is right.
	errAccountPushes = errors.New("this account may only pull")
	errAccountScope  = errors.New("this account may not pull from this repository")
)

// wrap returns a handler that refuses what is not allowed. Requests of this process are always allowed.
func (g *gate) wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p := g.rules() // also for this process, which must not put an image before the rules for it are stored
		if isOwn(r.Context()) {
			next.ServeHTTP(w, r)
			return
		}
		if g.givesTokens(p) && r.URL.Path == tokenPath {
			g.serveToken(w, r, p)
			return
		}
		c, err := g.check(r, p)
		if err != nil {
			g.log.Debug("the embedded registry refused a client", "address", r.RemoteAddr, "op", r.Method,
				"repository", repositoryOf(r), "error", err)
			g.refuse(w, r, p, err)
			return
		}
		mayRead := func(repo string) bool { return g.mayRead(c, repo, p) }
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), readableKey{}, mayRead)))
	})
}

// readableKey has a function in the context of a request that reports whether its client may read a repository.
type readableKey struct{}

// readable reports whether the client of a request may read a repository. The gate has checked the one that the request
// is about. This is for the others that it may reveal: those in the catalog, and the source of a mount.
func readable(ctx context.Context, repo string) bool {
	mayRead, ok := ctx.Value(readableKey{}).(func(string) bool)
	return !ok || mayRead(repo)
}

func (g *gate) mayRead(c client, repo string, p *rules) bool {
	return c.user || g.anybodyPulls() && !p.closed(repo) || c.account != "" && p.MayPull(c.account, repo)
}

func (g *gate) anybodyPulls() bool { return g.open || g.AnonymousPull }

// checksPasswords reports whether a password can allow more than anybody may do.
func (g *gate) checksPasswords(p *rules) bool { return g.users != nil || p.closes() }

// givesTokens reports whether clients log in with tokens.
func (g *gate) givesTokens(p *rules) bool { return g.checksPasswords(p) && g.anybodyPulls() }

// check returns the client of a request, or why the request is not allowed.
func (g *gate) check(r *http.Request, p *rules) (client, error) {
	repo := nameIn(r)
	push := isPush(r)
	closed := repo != "" && p.closed(repo) && !g.isProbe(r)
	anybodyMay := !closed && (g.open || g.AnonymousPull && !push)
	// A node's login is checked before any repository needs it, so that a wrong one is found in time.
	testsNodeLogin := r.URL.Path == "/v2/" && r.Header.Get(probe.NodeLoginHeader) != "" && len(p.Accounts) > 0
	if name, password, ok := r.BasicAuth(); ok && testsNodeLogin {
		c, _, err := g.verify(r.Context(), p, name, password)
		return c, err
	}
	// A node sends the login of headquarters to its mirror, too. Clients test a login at /v2/, so it counts there.
	if anybodyMay && (repo != "" || !g.checksPasswords(p)) {
		return client{}, nil
	}
	c, err := g.login(r, p)
	if c.user || err != nil {
		return c, err
	}
	var refusal error
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 && g.Certificate != nil {
		refusal = g.Certificate(*r.TLS, repositoryOf(r), push)
		if refusal == nil {
			return client{user: true}, nil
		}
	}
	switch {
	case c.account != "" && push:
		return c, errAccountPushes
	case c.account != "" && repo != "" && !p.MayPull(c.account, repo) && !g.isProbe(r):
		return c, errAccountScope
	case c.account != "", anybodyMay && c.anonymous:
		return c, nil
	case refusal != nil:
		return c, refusal
	case push && g.open:
		return c, errNoPusher
	case push && g.AnonymousPull && g.users == nil:
		return c, errPullOnly
	}
	return c, errLogin
}

func isPush(r *http.Request) bool { return r.Method != http.MethodGet && r.Method != http.MethodHead }
