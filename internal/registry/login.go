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
// tryLogin, sendCredentials.

// anyLogin is the value of afterLogin with which any successful login is enough.
const anyLogin = 0

// errLoginCanceled means that the request that performed a shared login was cancelled. The other requests that
// waited for this login then start another one.
var errLoginCanceled = errors.New("the login was cancelled")

// sendWithLogin makes sure that the registry accepts the credentials, and then sends a request.
//
// If the request is refused, there are four outcomes:
//
//   - The credentials can't be the reason: it returns the request's error.
//   - The credentials have been replaced: it repeats the request once with the new ones.
//   - A new login is refused, or finds the registry unavailable: it returns the login's error.
//   - Otherwise it returns the request's error, or repeats the request if its Harbor project has just been created.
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
		var regErr *Error
		if err == nil || !errors.As(err, &regErr) {
			return resp, err
		}
		// The storage to which the registry redirects never sees the credentials, so they can't be the cause.
		if regErr.kind == ErrStorage {
			return resp, err
		}
		if regErr.Status == http.StatusForbidden && !regErr.sentPassword {
			// A token keeps the rights with which it was issued. The next attempt gets a new token, in case
			// the missing right has been granted by then.
			c.auth.forgetTokens()
		}

		if !c.auth.creds.claimLoginCheck(state, regErr) {
			return nil, err
		}

		// The password may have been replaced since it was loaded. If so, repeat the request once.
		credentialsChanged, loadErr := c.auth.creds.reload(state.generation)
		switch {
		case loadErr != nil:
			c.log.Warn("reading the registry's credentials again", "error", loadErr)
		case credentialsChanged && !isRetry:
			c.auth.reset()
			continue
		}

		if !regErr.sentPassword && c.auth.tokenProvesCredentials() {
			// The transport has just fetched a new token for this request, which proves that the credentials
			// are valid. So no login is needed.
			return nil, regErr
		}

		// Only a new login can distinguish a refused password from the other possible causes: an outage, a
		// missing right, a token that is not valid yet and, in Harbor, a missing project.
		_, loginErr := c.ensureLogin(ctx, req, state.loginsStarted)
		if errors.Is(loginErr, ErrUnauthorized) || errors.Is(loginErr, ErrUnavailable) {
			return nil, loginErr
		}

		if retry := c.diagnoseMissingProject(ctx, req, regErr); retry {
			return c.send(ctx, req)
		}
		return nil, regErr
	}
}

// ensureLogin returns once a login with a number greater than afterLogin has succeeded, and logs in if
// necessary. With afterLogin 0, any successful login is enough. Concurrent requests share one login, so that a
// wrong password is sent only once. req is the request that needs the login, and is named in errors.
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
			if state, err := c.auth.creds.refreshState(afterLogin); err != nil || state.accepted {
				return nil, err // Another login has ended since the check above.
			}
			err := c.tryLogin(ctx)
			if ctx.Err() != nil {
				return nil, errLoginCanceled
			}
			return nil, err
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

		// If the registry could not answer, it is unknown whether the credentials are valid, so record no
		// result.
		var regErr *Error
		if !errors.As(err, &regErr) || regErr.Status == 0 {
			return err
		}
		if regErr.Status == http.StatusTooManyRequests || regErr.Status >= http.StatusInternalServerError {
			return err
		}

		isRefusal := regErr.Status == http.StatusUnauthorized || regErr.Status == http.StatusForbidden
		if !regErr.sentPassword || !isRefusal {
			// The error is not about the password, so count the login as accepted. The request that needs the
			// login is then sent, and gets its own error.
			c.auth.creds.recordAccepted(state)
			return nil
		}

		// The password was refused. Try once more if it has been replaced in the meantime.
		credentialsChanged, loadErr := c.auth.creds.reload(state.generation)
		if loadErr != nil {
			c.log.Warn("reading the registry's credentials again", "error", loadErr)
		}
		if !credentialsChanged || isRetry {
			return c.handleRefusedLogin(ctx, state, regErr)
		}
		c.auth.reset()
	}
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
	if err == nil {
		closeBody(resp)
	}
	return err
}
