package registry

import (
	"context"
	"errors"
	"net/http"
)

// A login is a request that only checks whether the registry accepts the credentials. Other requests wait for a
// successful login, and concurrent requests share one. So a wrong password is sent only once, and does not lock the
// account. After a refused login, all requests fail for a while without being sent.
//
// Logins are numbered from 1. A request that suspects the credentials needs a fresh login, so it asks for a number
// above those of all earlier logins. The functions call each other in this order: sendWithLogin, ensureLogin,
// runSharedLogin, tryLogin, sendCredentials.

// anyLogin is the value of afterLogin with which any successful login is enough.
const anyLogin = 0

// errLoginCanceled means that the request that performed a shared login was cancelled. The other requests that
// waited for this login then start another one.
var errLoginCanceled = errors.New("the login was cancelled")

// sendWithLogin makes sure that the registry accepts the credentials, and then sends a request. If the request
// is refused and the credentials may be the reason, it loads them again. If they have changed, it repeats the
// request once. Otherwise examineRefusal decides the result.
func (c *Client) sendWithLogin(ctx context.Context, req call) (*http.Response, error) {
	c.endWaitIfOutageOver(ctx)

	afterLogin := anyLogin
	if req.needsNewLogin {
		// Only a login that starts after this point counts.
		afterLogin = c.auth.creds.loginCount()
	}

	for isRetry := false; ; isRetry = true {
		state, err := c.ensureLogin(ctx, req, afterLogin)
		if err != nil {
			return nil, err
		}
		resp, err := c.send(ctx, req)
		if err == nil {
			return resp, nil
		}

		// The storage to which the registry redirects never sees the credentials, so they can't cause its errors.
		var regErr *Error
		if !errors.As(err, &regErr) || regErr.kind == ErrStorage {
			return nil, err
		}
		if regErr.Status == http.StatusForbidden && !regErr.sentPassword {
			// A token keeps the rights with which it was issued. The next attempt gets a new token, in case
			// the missing right has been granted by then.
			c.auth.forgetTokens()
		}
		if mustCheck := c.auth.creds.claimLoginCheck(state, regErr); !mustCheck {
			return nil, err
		}

		if changed := c.reloadCredentials(state); !changed || isRetry {
			return c.examineRefusal(ctx, req, state, regErr)
		}
		c.auth.reset() // Drop the tokens of the old credentials.
	}
}

// reloadCredentials loads the credentials again, and reports whether they have changed since state was taken.
// If they can't be loaded, they count as unchanged.
func (c *Client) reloadCredentials(state loginState) (changed bool) {
	changed, err := c.auth.creds.reload(state.generation)
	if err != nil {
		c.log.Warn("reading the registry's credentials again", "error", err)
		return false
	}
	return changed
}

// examineRefusal finds out whether the credentials are the reason why req was refused. state is the state from
// before the request. There are three outcomes:
//
//   - A new login is refused, or finds the registry unavailable: it returns the login's error.
//   - The request's Harbor project has just been created: it sends the request again.
//   - Otherwise it returns refusal.
func (c *Client) examineRefusal(ctx context.Context, req call, state loginState, refusal *Error) (*http.Response, error) {
	if !refusal.sentPassword && c.auth.tokenProvesCredentials() {
		// The transport has just fetched a new token for this request, which proves that the credentials
		// are valid. So no login is needed.
		return nil, refusal
	}

	// Only a new login can distinguish a refused password from the other possible causes: an outage, a
	// missing right, a token that is not valid yet and, in Harbor, a missing project.
	_, loginErr := c.ensureLogin(ctx, req, state.loginsStarted /* afterLogin */)
	if errors.Is(loginErr, ErrUnauthorized) || errors.Is(loginErr, ErrUnavailable) {
		return nil, loginErr
	}

	if retry := c.diagnoseMissingProject(ctx, req, refusal); retry {
		return c.send(ctx, req)
	}
	return nil, refusal
}

// ensureLogin returns once a login with a number greater than afterLogin has succeeded, and logs in if
// necessary. req is the request that needs the login, and is named in errors.
func (c *Client) ensureLogin(ctx context.Context, req call, afterLogin int) (loginState, error) {
	for {
		state, err := c.auth.creds.refreshState(afterLogin)
		if err != nil {
			return state, c.requestError(ctx, req, &requestTrace{}, err)
		}
		if state.accepted {
			return state, nil
		}

		// All logins use the same key, so that only one runs at a time. The next round of the loop checks whether
		// that login was enough. It may have started too early for afterLogin.
		const sharedKey = ""
		done := c.auth.logins.DoChan(sharedKey, func() (any, error) {
			return nil, c.runSharedLogin(ctx, afterLogin)
		})

		select {
		case <-ctx.Done():
			return state, canceledError(req.op, ctx)
		case result := <-done:
			if result.Err != nil && !errors.Is(result.Err, errLoginCanceled) {
				return state, c.requestError(ctx, req, &requestTrace{}, result.Err)
			}
		}
	}
}

// runSharedLogin performs the login for all waiting requests. ctx belongs to only one of them, so it returns
// errLoginCanceled if ctx ends.
func (c *Client) runSharedLogin(ctx context.Context, afterLogin int) error {
	// Another login may have ended since the caller has checked the state.
	state, err := c.auth.creds.refreshState(afterLogin)
	if err != nil {
		return err
	}
	if state.accepted {
		return nil
	}

	err = c.tryLogin(ctx)
	if ctx.Err() != nil {
		return errLoginCanceled
	}
	return err
}

// tryLogin performs a login and records its result. If the credentials are refused and have changed in the
// meantime, it tries once more with the new credentials.
func (c *Client) tryLogin(ctx context.Context) error {
	for isRetry := false; ; isRetry = true {
		state := c.auth.creds.startLogin()
		err := c.sendCredentials(ctx)
		if err == nil {
			c.auth.creds.recordAccepted(state)
			return nil
		}

		var regErr *Error
		if !errors.As(err, &regErr) || couldNotAnswer(regErr) {
			return err // It is unknown whether the credentials are valid, so record no result.
		}
		if !refusesPassword(regErr) {
			// The error is not about the password, so count the login as accepted. The request that needs the
			// login is then sent, and gets its own error.
			c.auth.creds.recordAccepted(state)
			return nil
		}

		if changed := c.reloadCredentials(state); !changed || isRetry {
			return c.handleRefusedLogin(ctx, state, regErr)
		}
		c.auth.reset() // Drop the tokens of the old credentials.
	}
}

// couldNotAnswer reports whether a login has failed because the registry is unreachable, busy or broken.
func couldNotAnswer(e *Error) bool {
	return e.Status == 0 || e.Status == http.StatusTooManyRequests || e.Status >= http.StatusInternalServerError
}

// refusesPassword reports whether a login has failed because the registry does not accept the password.
func refusesPassword(e *Error) bool {
	return e.sentPassword && (e.Status == http.StatusUnauthorized || e.Status == http.StatusForbidden)
}

// handleRefusedLogin records that the registry has refused a login with e, and returns the error for the
// waiting requests. That is ErrUnavailable if the registry is a Harbor that can't check passwords now, and
// ErrUnauthorized otherwise.
func (c *Client) handleRefusedLogin(ctx context.Context, state loginState, e *Error) error {
	defer c.auth.reset()
	if c.auth.isKnownHarbor() {
		if outage := c.findHarborOutage(ctx); outage != nil {
			return c.auth.creds.recordRefused(state, outage, ErrUnavailable)
		}
	}
	return c.auth.creds.recordRefused(state, e, ErrUnauthorized)
}

// sendCredentials lets the registry check the credentials. It requests a token if that proves them valid.
// Otherwise it requests /v2/ with basic authentication.
func (c *Client) sendCredentials(ctx context.Context) error {
	req := call{op: OpLogin, method: http.MethodGet, path: "/v2/", okStatuses: []int{http.StatusOK}, basicAuth: true}
	challenge, err := c.auth.getChallenge(ctx)
	if err != nil {
		return c.requestError(ctx, req, &requestTrace{}, err)
	}

	if c.auth.tokenProvesCredentials() {
		if _, err := c.auth.fetchToken(ctx, nil /* scopes */, challenge); err != nil {
			return c.requestError(ctx, req, &requestTrace{}, err)
		}
		return nil
	}

	resp, err := c.send(ctx, req)
	if err != nil {
		return err
	}
	closeBody(resp)
	return nil
}
