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
	isOpen  bool                             // there is no Auth
	users   *files.Reloaded[*htpasswd.Users] // nil: there is no htpasswd file
	pulls   func() *Pulls                    // may be nil
	isProbe func(*http.Request) bool
	env     *env.Env
	tokens  tokenSigner
	log     *slog.Logger

	cachedRules atomic.Pointer[pullRules]
}

func newGate(e *Registry) (*gate, error) {
	g := &gate{
		isOpen: e.cfg.Auth == nil,
		pulls:  e.cfg.Pulls,
		env:    e.cfg.Env,
		tokens: newTokenSigner(e.secret),
		log:    e.log,
		isProbe: func(r *http.Request) bool {
			_, found := e.findProbe(r)
			return found && !probe.IsGuarded(r.URL.Path)
		},
	}
	if !g.isOpen {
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

// pullRules are the Pulls that apply to a request.
type pullRules struct {
	Pulls
	source   *Pulls
	accounts *htpasswd.Users // remembers the secrets that it has verified
}

// currentRules returns the current rules. All requests share them until they change, so a secret is hashed only once.
func (g *gate) currentRules() *pullRules {
	var source *Pulls
	if g.pulls != nil {
		source = g.pulls()
	}
	for {
		old := g.cachedRules.Load()
		if old != nil && old.source == source {
			return old
		}
		next := &pullRules{source: source}
		if source != nil {
			next.Pulls = *source
		}
		next.accounts = htpasswd.New(next.Accounts)
		if g.cachedRules.CompareAndSwap(old, next) {
			return next
		}
	}
}

// restrictsPulls reports whether some repositories need a login.
func (p *pullRules) restrictsPulls() bool { return p.NeedsLogin != nil }

// needsLogin reports whether a repository needs a login. Some file systems ignore case.
func (p *pullRules) needsLogin(repo string) bool {
	return p.restrictsPulls() && p.NeedsLogin(strings.ToLower(repo))
}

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
		rules := g.currentRules() // also for this process, which must not put an image before the rules for it are stored
		if isInProcess(r.Context()) {
			next.ServeHTTP(w, r)
			return
		}
		if g.issuesTokens(rules) && r.URL.Path == tokenPath {
			g.serveToken(w, r, rules)
			return
		}
		caller, err := g.authorize(r, rules)
		if err != nil {
			g.log.Debug("the embedded registry refused a client", "address", r.RemoteAddr, "op", r.Method,
				"repository", repositoryOf(r), "error", err)
			g.refuse(w, r, rules, err)
			return
		}
		mayRead := func(repo string) bool { return g.mayRead(caller, repo, rules) }
		next.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), readableKey{}, mayRead)))
	})
}

// readableKey has a function in the context of a request that reports whether its client may read a repository.
type readableKey struct{}

// isReadable reports whether the client of a request may read a repository. The gate has checked the one that the request
// is about. This is for the others that it may reveal: those in the catalog, and the source of a mount.
func isReadable(ctx context.Context, repo string) bool {
	mayRead, ok := ctx.Value(readableKey{}).(func(string) bool)
	return !ok || mayRead(repo)
}

func (g *gate) mayRead(caller client, repo string, rules *pullRules) bool {
	return caller.isUser || g.allowsAnonymousPull() && !rules.needsLogin(repo) || caller.account != "" && rules.MayPull(caller.account, repo)
}

func (g *gate) allowsAnonymousPull() bool { return g.isOpen || g.AnonymousPull }

// checksPasswords reports whether a password can allow more than anybody may do.
func (g *gate) checksPasswords(rules *pullRules) bool {
	return g.users != nil || rules.restrictsPulls()
}

// issuesTokens reports whether clients log in with tokens.
func (g *gate) issuesTokens(rules *pullRules) bool {
	return g.checksPasswords(rules) && g.allowsAnonymousPull()
}

// authorize returns the client of a request, or why the request is not allowed.
func (g *gate) authorize(r *http.Request, rules *pullRules) (client, error) {
	repo := rawRepositoryOf(r)
	push := isPush(r)
	repoNeedsLogin := repo != "" && rules.needsLogin(repo) && !g.isProbe(r)
	isAllowedAnonymously := !repoNeedsLogin && (g.isOpen || g.AnonymousPull && !push)
	// A node's login is checked before any repository needs it, so that a wrong one is found in time.
	testsNodeLogin := r.URL.Path == "/v2/" && r.Header.Get(probe.NodeLoginHeader) != "" && len(rules.Accounts) > 0
	if name, password, ok := r.BasicAuth(); ok && testsNodeLogin {
		caller, _, err := g.verifyPassword(r.Context(), rules, name, password)
		return caller, err
	}
	// A node sends the login of headquarters to its mirror, too. Clients test a login at /v2/, so it counts there.
	if isAllowedAnonymously && (repo != "" || !g.checksPasswords(rules)) {
		return client{}, nil
	}
	caller, err := g.authenticate(r, rules)
	if caller.isUser || err != nil {
		return caller, err
	}
	var certErr error
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 && g.Certificate != nil {
		certErr = g.Certificate(*r.TLS, repositoryOf(r), push)
		if certErr == nil {
			return client{isUser: true}, nil
		}
	}
	switch {
	case caller.account != "" && push:
		return caller, errAccountPushes
	case caller.account != "" && repo != "" && !rules.MayPull(caller.account, repo) && !g.isProbe(r):
		return caller, errAccountScope
	case caller.account != "", isAllowedAnonymously && caller.hasAnonymousToken:
		return caller, nil
	case certErr != nil:
		return caller, certErr
	case push && g.isOpen:
		return caller, errNoPusher
	case push && g.AnonymousPull && g.users == nil:
		return caller, errPullOnly
	}
	return caller, errLogin
}

func isPush(r *http.Request) bool { return r.Method != http.MethodGet && r.Method != http.MethodHead }
