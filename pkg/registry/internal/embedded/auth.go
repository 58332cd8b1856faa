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

// Auth defines who may use a Registry. registry.EmbeddedAuth describes the fields.
type Auth struct {
	Htpasswd        string
	AnonymousPull   bool
	Certificate     func(cs tls.ConnectionState, repository string, push bool) error
	CertificateName func(cs tls.ConnectionState) string
	MayPush         func(user, repository string) error
}

// Pulls restricts pulls, and defines the accounts that may only pull. registry.EmbeddedPulls describes the
// fields.
type Pulls struct {
	NeedsLogin func(repository string) bool
	Accounts   map[string][][]byte
	MayPull    func(account, repository string) bool
}

// gate authorizes requests according to Auth and Pulls. There are four kinds of clients:
//
//	a user of the htpasswd file   may read everything, and push where Auth.MayPush allows it
//	a user with a certificate     may do what Auth.Certificate allows
//	a pull account                may read its repositories, and do what anybody may
//	anybody                       may read with AnonymousPull, and do everything without an Auth,
//	                              but not in repositories that need a login
//
// The challenge in a refusal depends on the configuration and on the client:
//
//   - If every request needs a password, the gate asks for Basic authentication.
//   - If only some requests need a password, the gate asks for a bearer token at /v2/, and also issues tokens
//     to clients without a password. Basic would not work for docker: after a Basic challenge it refuses to
//     pull without a password, and without any challenge it never sends a password.
//   - A client that begins with a request to a repository, such as containerd, is asked for Basic
//     authentication in both cases. Docker with containerd's image store could fail to fetch a token, because
//     some versions ignore the CA in certs.d for that request.
type gate struct {
	Auth
	// isOpen is true if the registry has no Auth.
	isOpen bool
	// users are the users of the htpasswd file. It is nil if there is no such file.
	users *files.Reloaded[*htpasswd.Users]
	// pulls is Config.Pulls, and may be nil.
	pulls func() *Pulls
	// isProbe reports whether a request pulls the probe, an empty image with which a node tests where its
	// pulls go. Such a request is exempt from the rules of its repository. isProbe is false for probe tags
	// that end in ".guarded", which need the same login as other images.
	isProbe func(*http.Request) bool

	env    *env.Env
	tokens tokenSigner
	log    *slog.Logger

	// cachedRules is the last result of currentRules.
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

// pullRules is a copy of one result of Config.Pulls, prepared for checking requests.
type pullRules struct {
	Pulls
	// source is the pointer that Config.Pulls has returned. Another pointer means that the rules have changed.
	source *Pulls
	// accounts verifies the secrets of the pull accounts, and caches the secrets that it has verified.
	accounts *htpasswd.Users
}

// currentRules returns the current pull rules. All requests share them until they change, so a secret is
// hashed only once.
func (g *gate) currentRules() *pullRules {
	var source *Pulls
	if g.pulls != nil {
		source = g.pulls()
	}

	// If another request replaces the cached rules at the same time, look at the cache again.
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

// needsLogin reports whether a repository is closed to clients without a login. It ignores the case of the
// name, because some file systems do.
func (p *pullRules) needsLogin(repo string) bool {
	return p.restrictsPulls() && p.NeedsLogin(strings.ToLower(repo))
}

// These are the reasons for which the gate refuses a request. The client gets their text.
var (
	errLogin    = errors.New("log in first")
	errPassword = errors.New("the user name or the password is wrong")
	errToken    = errors.New("the token is not valid any more")
	errPullOnly = errors.New("only pulls are allowed here")
	errNoPusher = errors.New("this repository needs a login, and nobody has one that may push; set registry.auth.htpasswd")

	// errAccountPushes and errAccountScope refuse a pull account whose login is correct.
	errAccountPushes = errors.New("this account may only pull")
	errAccountScope  = errors.New("this account may not pull from this repository")
)

// pushRefusal is the reason for which Auth.MayPush has refused a user whose password is correct.
type pushRefusal struct{ error }

func (p pushRefusal) Unwrap() error { return p.error }

// wrap returns a handler that refuses unauthorized requests, and serves the token endpoint. Requests from
// clients in this process are always allowed.
func (g *gate) wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The rules do not apply to a client in this process. Get them anyway, for a side effect of Config.Pulls:
		// it stores the rules, which must happen before that client puts an image that they protect.
		rules := g.currentRules()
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
		ctx := context.WithValue(r.Context(), readableKey{}, mayRead)
		ctx = context.WithValue(ctx, userKey{}, caller.user)
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// userKey is a key in the context of a request. Its value is the name of the user who has sent the request.
type userKey struct{}

// userOf returns the name of the user whose password or certificate has allowed a request. It returns "" if the
// request needed neither.
func userOf(ctx context.Context) string {
	user, _ := ctx.Value(userKey{}).(string)
	return user
}

// readableKey is a key in the context of a request. Its value is a function that reports whether the client
// may read a repository.
type readableKey struct{}

// isReadable reports whether the client of a request may read a repository. The gate has already checked the
// repository that the request names. This function is for the other repositories that a response can reveal:
// the entries of the list of repositories, and the source of a mount.
func isReadable(ctx context.Context, repo string) bool {
	mayRead, ok := ctx.Value(readableKey{}).(func(string) bool)
	return !ok || mayRead(repo)
}

// mayRead reports whether the caller may pull from a repository.
func (g *gate) mayRead(caller client, repo string, rules *pullRules) bool {
	if caller.isUser {
		return true
	}
	if g.allowsAnonymousPull() && !rules.needsLogin(repo) {
		return true
	}
	return caller.account != "" && rules.MayPull(caller.account, repo)
}

func (g *gate) allowsAnonymousPull() bool { return g.isOpen || g.AnonymousPull }

// checksPasswords reports whether a client with a password can have more rights than a client without one.
func (g *gate) checksPasswords(rules *pullRules) bool {
	return g.users != nil || rules.restrictsPulls()
}

// issuesTokens reports whether clients log in with tokens. That is the case if some requests need a password
// and others do not.
func (g *gate) issuesTokens(rules *pullRules) bool {
	return g.checksPasswords(rules) && g.allowsAnonymousPull()
}

// authorize identifies the client of a request. If the request is not allowed, the error is the reason. It
// returns the zero client for a request that is allowed without a look at its credentials.
func (g *gate) authorize(r *http.Request, rules *pullRules) (client, error) {
	repo := rawRepositoryOf(r)
	anybodyMay := g.allowsAnybody(r, rules, repo)

	if name, password, ok := r.BasicAuth(); ok && testsNodeLogin(r, rules) {
		caller, _, err := g.verifyPassword(r.Context(), rules, name, password)
		return caller, err
	}

	// If anybody may send the request, its credentials are ignored. A node that uses this registry as a mirror
	// sends its login for headquarters, which may be invalid here. The exception is a request that names no
	// repository: clients test a login with such a request to /v2/, so its credentials are checked.
	mayTestLogin := repo == "" && g.checksPasswords(rules)
	if anybodyMay && !mayTestLogin {
		return client{}, nil
	}
	return g.authorizeByCredentials(r, rules, repo, anybodyMay)
}

// allowsAnybody reports whether a client without a login may send the request. repo is the repository that the
// request names, if any.
func (g *gate) allowsAnybody(r *http.Request, rules *pullRules, repo string) bool {
	if repo != "" && rules.needsLogin(repo) && !g.isProbe(r) {
		return false
	}
	if isPush(r) {
		return g.isOpen
	}
	return g.allowsAnonymousPull()
}

// testsNodeLogin reports whether a node tests the login of its pull account. A node that always sends its own
// login marks its requests with NodeLoginHeader. That login is checked at /v2/ even before any repository needs
// it, so that a wrong login is found in time.
func testsNodeLogin(r *http.Request, rules *pullRules) bool {
	return r.URL.Path == "/v2/" && r.Header.Get(probe.NodeLoginHeader) != "" && len(rules.Accounts) > 0
}

// authorizeByCredentials continues authorize. It tries the credentials from the most rights to the fewest: a
// user's password or token, a certificate, a pull account, and the anonymous token. anybodyMay is the result of
// allowsAnybody.
func (g *gate) authorizeByCredentials(r *http.Request, rules *pullRules, repo string, anybodyMay bool) (client, error) {
	caller, err := g.authenticate(r, rules)
	if err != nil {
		return caller, err
	}

	// A refused password or certificate does not decide yet, since the other credentials may still allow the
	// request.
	var passwordRefusal, certRefusal error
	if caller.isUser {
		passwordRefusal = g.authorizeUser(r, caller.user)
		if passwordRefusal == nil {
			return caller, nil
		}
	}
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 && g.Certificate != nil {
		certRefusal = g.Certificate(*r.TLS, repositoryOf(r), isPush(r))
		if certRefusal == nil {
			return g.clientOfCertificate(*r.TLS), nil
		}
	}

	if passwordRefusal != nil {
		return caller, passwordRefusal
	}
	if caller.account != "" {
		return caller, g.authorizeAccount(r, rules, caller.account, repo)
	}

	// The anonymous token is the one that the gate issues to clients without a password. A client that lacks even
	// that token is refused, so that the challenge tells it how to log in.
	if anybodyMay && caller.hasAnonymousToken {
		return caller, nil
	}

	// The request is refused. The reason for refusing a certificate is the most specific one.
	if certRefusal != nil {
		return caller, certRefusal
	}
	return caller, g.refusalWithoutLogin(r)
}

// authorizeUser returns an error unless a user of the htpasswd file may send the request. A mount counts as a
// push to the repository that gets the blob.
func (g *gate) authorizeUser(r *http.Request, user string) error {
	if !isPush(r) || g.MayPush == nil {
		return nil
	}
	if err := g.MayPush(user, repositoryOf(r)); err != nil {
		return pushRefusal{err}
	}
	return nil
}

// clientOfCertificate returns the client whose certificate Auth.Certificate has accepted.
func (g *gate) clientOfCertificate(cs tls.ConnectionState) client {
	caller := client{isUser: true}
	if g.CertificateName != nil {
		caller.user = g.CertificateName(cs)
	}
	return caller
}

// authorizeAccount returns an error unless a pull account may send the request. repo is the repository that
// the request names, if any.
func (g *gate) authorizeAccount(r *http.Request, rules *pullRules, account, repo string) error {
	if isPush(r) {
		return errAccountPushes
	}
	if repo == "" || rules.MayPull(account, repo) || g.isProbe(r) {
		return nil
	}
	return errAccountScope
}

// refusalWithoutLogin returns the reason for refusing the request of a client that has not logged in.
func (g *gate) refusalWithoutLogin(r *http.Request) error {
	if !isPush(r) {
		return errLogin
	}
	if g.isOpen {
		return errNoPusher
	}
	if g.AnonymousPull && g.users == nil {
		return errPullOnly
	}
	return errLogin
}

// isPush reports whether a request may change the registry. That includes deletions.
func isPush(r *http.Request) bool { return r.Method != http.MethodGet && r.Method != http.MethodHead }
