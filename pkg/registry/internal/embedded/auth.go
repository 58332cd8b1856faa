package embedded

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/registry/internal/oci"
)

// Auth decides who may use a Registry. registry.EmbeddedAuth describes the fields.
type Auth struct {
	Htpasswd      string
	AnonymousPull bool
	Certificate   func(cs tls.ConnectionState, repository string, push bool) error
}

// gate lets in the requests that Auth allows.
//
// With passwords alone it asks for Basic authentication. After that, docker refuses to pull without a password.
// Without being asked, it never sends one for a push. So with anonymous pulls, clients are asked for a token, which
// they also get without a password.
//
// That concerns only clients that begin at /v2/. Others, such as containerd, begin at a repository, and send a
// password when a request is refused. They are not asked for a token. Docker with containerd's image store could
// fail to fetch one, because some versions ignore the CA in certs.d for that request.
type gate struct {
	Auth
	users  *files.Reloaded[*htpasswd.Users] // nil: no passwords
	env    *env.Env
	tokens tokens
	log    *slog.Logger
}

func newGate(e *env.Env, auth Auth, secret string, log *slog.Logger) (*gate, error) {
	g := &gate{Auth: auth, env: e, tokens: newTokens(secret), log: log}
	if auth.Htpasswd == "" {
		return g, nil
	}
	var err error
	g.users, err = files.NewReloaded(log, func(contents [][]byte) (*htpasswd.Users, error) {
		return htpasswd.Parse(auth.Htpasswd, contents[0])
	}, auth.Htpasswd)
	return g, err
}

var (
	errLogin    = errors.New("log in first")
	errPassword = errors.New("the user name or the password is wrong")
	errToken    = errors.New("the token is not valid any more")
	errPullOnly = errors.New("only pulls are allowed here")
)

// wrap returns a handler that refuses what is not allowed. Requests of this process are always allowed.
func (g *gate) wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isOwn(r.Context()) {
			next.ServeHTTP(w, r)
			return
		}
		if g.givesTokens() && r.URL.Path == tokenPath {
			g.serveToken(w, r)
			return
		}
		if err := g.check(r); err != nil {
			g.log.Debug("the embedded registry refused a client", "address", r.RemoteAddr, "op", r.Method,
				"repository", repositoryOf(r), "error", err)
			g.refuse(w, r, err)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// givesTokens reports whether clients log in with tokens.
func (g *gate) givesTokens() bool { return g.users != nil && g.AnonymousPull }

// check returns why a request is not allowed.
func (g *gate) check(r *http.Request) error {
	// A node sends the login of headquarters to its mirror, too. Clients test a login at /v2/, so it counts there.
	if g.AnonymousPull && !isPush(r) && repositoryOf(r) != "" {
		return nil
	}
	user, anonymous, err := g.login(r)
	if user || err != nil {
		return err
	}
	push := isPush(r)
	var refusal error
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 && g.Certificate != nil {
		if refusal = g.Certificate(*r.TLS, repositoryOf(r), push); refusal == nil {
			return nil
		}
	}
	switch {
	case g.AnonymousPull && !push && (anonymous || g.users == nil):
		return nil
	case refusal != nil:
		return refusal
	case g.AnonymousPull && g.users == nil:
		return errPullOnly
	}
	return errLogin
}

func isPush(r *http.Request) bool { return r.Method != http.MethodGet && r.Method != http.MethodHead }

// login checks the password or token of a request. Without either, both results are false. anonymous means a
// token that was given without a password.
func (g *gate) login(r *http.Request) (user, anonymous bool, err error) {
	if g.users == nil {
		return false, false, nil
	}
	if name, password, ok := r.BasicAuth(); ok {
		return g.verify(r, name, password)
	}
	token, ok := bearerToken(r)
	if !ok {
		return false, false, nil
	}
	if token == anonymousToken {
		return false, true, nil
	}
	if !g.tokens.valid(token, g.users.Get().Stamp, g.env.Now()) {
		return false, false, errToken
	}
	return true, false, nil
}

func (g *gate) verify(r *http.Request, name, password string) (user, anonymous bool, err error) {
	switch ok, err := g.users.Get().Verify(r.Context(), name, password); {
	case err != nil:
		return false, false, err
	case !ok:
		return false, false, errPassword
	}
	return true, false, nil
}

// repositoryOf returns the repository that a request names; empty: none.
func repositoryOf(r *http.Request) string {
	path, ok := strings.CutPrefix(r.URL.Path, "/v2/")
	for _, part := range []string{"/manifests/", "/blobs/", "/tags/", "/referrers/"} {
		if i := strings.LastIndex(path, part); ok && i >= 0 && oci.ValidRepository(path[:i]) {
			return path[:i]
		}
	}
	return ""
}

// refuse answers as the OCI distribution specification says, so that clients know how to log in.
func (g *gate) refuse(w http.ResponseWriter, r *http.Request, err error) {
	status, code := http.StatusUnauthorized, "UNAUTHORIZED"
	switch {
	case errors.Is(err, htpasswd.ErrBusy):
		status, code = http.StatusTooManyRequests, "TOOMANYREQUESTS"
		w.Header().Set("Retry-After", "5")
	case g.users == nil: // a password would not help
		status, code = http.StatusForbidden, "DENIED"
	case g.givesTokens() && expectsToken(r):
		w.Header().Set("WWW-Authenticate", bearerChallenge(r, err))
	default:
		w.Header().Set("WWW-Authenticate", `Basic realm="fanout"`)
	}
	w.Header().Set("Docker-Distribution-Api-Version", "registry/2.0")
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	type refusal struct {
		Code    string `json:"code"`
		Message string `json:"message"`
	}
	_ = json.NewEncoder(w).Encode(map[string]any{"errors": []refusal{{code, err.Error()}}})
}

// expectsToken reports whether a refused client has a token already, or is asking how to log in.
func expectsToken(r *http.Request) bool {
	_, hasToken := bearerToken(r)
	return r.URL.Path != tokenPath && (hasToken || repositoryOf(r) == "")
}

func bearerToken(r *http.Request) (token string, ok bool) {
	kind, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return token, strings.EqualFold(kind, "Bearer")
}

// bearerChallenge says where to get a token, and for what.
func bearerChallenge(r *http.Request, err error) string {
	scheme, host := "http", r.Host
	if r.TLS != nil {
		scheme = "https"
	}
	// A proxy in front says which address the client used, as the distribution registry expects it.
	if p := r.Header.Get("X-Forwarded-Proto"); p == "http" || p == "https" {
		scheme = p
	}
	if h, _, _ := strings.Cut(r.Header.Get("X-Forwarded-Host"), ","); h != "" {
		host = strings.TrimSpace(h)
	}
	text := fmt.Sprintf("Bearer realm=%q,service=%q", scheme+"://"+host+tokenPath, host)
	if repo := repositoryOf(r); repo != "" {
		actions := "pull"
		if isPush(r) {
			actions = "pull,push"
		}
		text += fmt.Sprintf(",scope=%q", "repository:"+repo+":"+actions)
	}
	if errors.Is(err, errToken) {
		text += `,error="invalid_token"`
	}
	return text
}
