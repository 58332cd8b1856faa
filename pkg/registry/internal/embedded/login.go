package embedded

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/probe"
	"github.com/fanout-io/fanout/internal/registry"
)

// client identifies the sender of a request. The zero value is a client that has presented no credentials.
type client struct {
	// isUser is true for a user of the htpasswd file, and for a client with an accepted certificate.
	isUser bool
	// user is the name of that user. It may be empty for a certificate.
	user string
	// account is the name of the client's pull account, if it has one.
	account string
	// hasAnonymousToken is true if the client has sent the token that is issued without a password.
	hasAnonymousToken bool
}

// authenticate identifies a client by the password or the token in its request. It returns the zero client if
// the request has neither, and an error if they are invalid.
func (g *gate) authenticate(r *http.Request, rules *pullRules) (client, error) {
	if !g.checksPasswords(rules) {
		return client{}, nil
	}
	if name, password, ok := r.BasicAuth(); ok {
		c, _, err := g.verifyPassword(r.Context(), rules, name, password)
		return c, err
	}

	token, ok := bearerToken(r)
	switch {
	case !ok:
		return client{}, nil
	case token == anonymousToken:
		return client{hasAnonymousToken: true}, nil
	}

	// A token does not contain the kind of its owner, so try the users and then the pull accounts.
	if g.users != nil {
		if name, ok := g.tokens.owner(token, g.users.Get(), g.env.Now()); ok {
			return client{isUser: true, user: name}, nil
		}
	}
	if name, ok := g.tokens.owner(token, rules.accounts, g.env.Now()); ok {
		return client{account: name}, nil
	}
	return client{}, errToken
}

// verifyPassword checks a name and a password, and returns the client and the stored hash that the password
// matches. It returns errPassword if there is no such hash.
//
// An unknown name also goes through one call of Verify, so that the response time does not reveal which names
// exist.
func (g *gate) verifyPassword(ctx context.Context, rules *pullRules, name, password string) (_ client, hash []byte, err error) {
	if g.users == nil { // there is no htpasswd file
		return verifyAccount(ctx, rules, name, password)
	}
	isAccount := rules.accounts.Has(name)
	if isAccount && !g.users.Get().Has(name) {
		return verifyAccount(ctx, rules, name, password)
	}

	hash, err = g.users.Get().Verify(ctx, name, password)
	if err != nil {
		return client{}, nil, err
	}
	if hash != nil {
		return client{isUser: true, user: name}, hash, nil
	}

	// A user and a pull account may have the same name. The password is not the user's, so try the account.
	if isAccount {
		return verifyAccount(ctx, rules, name, password)
	}
	return client{}, nil, errPassword
}

// verifyAccount is like verifyPassword, but tries only the pull accounts.
func verifyAccount(ctx context.Context, rules *pullRules, name, password string) (_ client, hash []byte, err error) {
	hash, err = rules.accounts.Verify(ctx, name, password)
	if err != nil {
		return client{}, nil, err
	}
	if hash == nil {
		return client{}, nil, errPassword
	}
	return client{account: name}, hash, nil
}

// refuse sends the response to a request that is refused with err. The response follows the OCI distribution
// specification, and is one of these:
//
//   - 429 if the registry is too busy to check the password.
//   - 503 if the user's rights are not known at the moment.
//   - 403 if another login would not help.
//   - 401 with a challenge that tells the client how to log in, with a token or with Basic authentication.
//   - A redirect, if the registry needs the client's port for that challenge: see askForPort.
func (g *gate) refuse(w http.ResponseWriter, r *http.Request, rules *pullRules, err error) {
	status := http.StatusUnauthorized
	code := "UNAUTHORIZED"
	switch {
	case errors.Is(err, htpasswd.ErrBusy):
		status = http.StatusTooManyRequests
		code = "TOOMANYREQUESTS"
		w.Header().Set("Retry-After", "5")
	case errors.Is(err, registry.ErrUnavailable):
		status = http.StatusServiceUnavailable
		code = "UNAVAILABLE"
		w.Header().Set("Retry-After", "5")
	case !g.anotherLoginMayHelp(r, rules, err):
		status = http.StatusForbidden
		code = "DENIED"
	case g.issuesTokens(rules) && expectsToken(r):
		// The challenge must contain this registry's address, but a proxy may have dropped the port from the
		// request. So ask the client for the port first.
		if shouldAskForPort(r) {
			askForPort(w, r)
			return
		}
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

// anotherLoginMayHelp reports whether a client whose request is refused with err should be asked to log in.
func (g *gate) anotherLoginMayHelp(r *http.Request, rules *pullRules, err error) bool {
	if !g.hasLoginsFor(r, rules) {
		return false
	}
	// A push with a correct login is refused for good. After a challenge, the client would send the same login again,
	// and then report a wrong password in place of the reason.
	if errors.Is(err, errAccountPushes) || errors.As(err, new(pushRefusal)) {
		return false
	}

	// For a pull account that may not read the repository, the refusal is normally final. But if a node has
	// sent its own login (NodeLoginHeader), a challenge makes its runtime try the pull secret of the pod.
	if errors.Is(err, errAccountScope) {
		return r.Header.Get(probe.NodeLoginHeader) != ""
	}
	return true
}

// hasLoginsFor reports whether the registry has a kind of login that could allow the request r.
func (g *gate) hasLoginsFor(r *http.Request, rules *pullRules) bool {
	if g.users != nil {
		return true // a user of the htpasswd file may be allowed to do anything
	}
	// Pull accounts help only with reads. A request for a token counts as a read, whatever its method is.
	isRead := !isPush(r) || r.URL.Path == tokenPath
	return isRead && rules.restrictsPulls()
}

// expectsToken reports whether a refused client should get a bearer challenge. That is the case if it has
// already sent a token, or if it is finding out how to log in, with a request that names no repository.
func expectsToken(r *http.Request) bool {
	if r.URL.Path == tokenPath {
		return false
	}
	_, hasToken := bearerToken(r)
	return hasToken || repositoryOf(r) == ""
}

func bearerToken(r *http.Request) (token string, ok bool) {
	kind, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return token, strings.EqualFold(kind, "Bearer")
}

// bearerChallenge returns the value of the WWW-Authenticate header that tells a client where to get a token,
// and for which scope.
func bearerChallenge(r *http.Request, err error) string {
	address := addressOf(r)
	text := fmt.Sprintf("Bearer realm=%q,service=%q", address.String()+tokenPath, address.Host)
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
