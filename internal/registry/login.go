package registry

import (
	"context"
	"errors"
	"net/http"
)

// errLoginCanceled: the request that made a login was cancelled, while others wait for it.
var errLoginCanceled = errors.New("the login was cancelled")

// sendWithLogin sends a request with accepted credentials, and repeats it if it is refused and the credentials have
// changed.
func (c *Client) sendWithLogin(ctx context.Context, req call) (*http.Response, error) {
	c.checkOutage(ctx)
	afterLogin := 0
	if req.needsNewLogin {
		afterLogin = c.auth.creds.loginCount()
	}
	for again := false; ; again = true {
		state, err := c.ensureLogin(ctx, req, afterLogin)
		if err != nil {
			return nil, err
		}
		resp, err := c.send(ctx, req)
		var regErr *Error
		if err == nil || !errors.As(err, &regErr) || regErr.kind == ErrStorage { // a storage never sees the credentials
			return resp, err
		}
		if regErr.Status == http.StatusForbidden && !regErr.sentPassword {
			c.auth.forgetTokens() // the right may have been granted by the next attempt
		}
		if !c.auth.creds.needsLoginCheck(state, regErr) {
			return nil, err
		}
		changed, loadErr := c.auth.creds.reload(state.generation)
		switch {
		case loadErr != nil:
			c.log.Warn("reading the registry's credentials again", "error", loadErr)
		case changed && !again:
			c.auth.reset()
			continue
		}
		if !regErr.sentPassword && c.auth.tokenProvesCredentials() {
			return nil, regErr // the token was new, so the credentials are valid
		}
		// A login distinguishes a refused password from an outage, a missing right, a token that is not valid
		// yet and, in Harbor, a missing project.
		if _, err := c.ensureLogin(ctx, req, state.loginsStarted); errors.Is(err, ErrUnauthorized) || errors.Is(err, ErrUnavailable) {
			return nil, err
		}
		if again := c.checkMissingProject(ctx, req, regErr); again {
			return c.send(ctx, req)
		}
		return nil, regErr
	}
}

// ensureLogin makes sure that the registry accepts the credentials, by a login that was started after a given one.
// One of all waiting requests makes it, so that a wrong password is sent only once.
func (c *Client) ensureLogin(ctx context.Context, req call, afterLogin int) (loginState, error) {
	for {
		state, err := c.auth.creds.state(afterLogin)
		if err != nil {
			return state, c.requestError(ctx, req, &requestTrace{}, err)
		}
		if state.accepted {
			return state, nil
		}
		done := c.auth.logins.DoChan("", func() (any, error) {
			if state, err := c.auth.creds.state(afterLogin); err != nil || state.accepted {
				return nil, err // another login has ended since this request asked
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

// tryLogin sends the credentials to the registry or its token service, and repeats it if they are refused and
// have changed.
func (c *Client) tryLogin(ctx context.Context) error {
	for isRetry := false; ; isRetry = true {
		state := c.auth.creds.startLogin()
		err := c.sendCredentials(ctx)
		var regErr *Error
		switch {
		case err == nil:
			c.auth.creds.recordAccepted(state)
			return nil
		case !errors.As(err, &regErr) || regErr.Status == 0 || regErr.Status == http.StatusTooManyRequests || regErr.Status >= 500:
			return err
		case !regErr.sentPassword || regErr.Status != http.StatusUnauthorized && regErr.Status != http.StatusForbidden:
			// The registry answers; the request itself will get this error.
			c.auth.creds.recordAccepted(state)
			return nil
		}
		changed, loadErr := c.auth.creds.reload(state.generation)
		if loadErr != nil {
			c.log.Warn("reading the registry's credentials again", "error", loadErr)
		}
		if !changed || isRetry {
			return c.handleRefusedLogin(ctx, state, regErr)
		}
		c.auth.reset()
	}
}

// handleRefusedLogin records that the registry has refused a login, and returns the reason.
func (c *Client) handleRefusedLogin(ctx context.Context, state loginState, e *Error) error {
	defer c.auth.reset()
	if c.auth.isKnownHarbor() {
		if outage := c.probeHarbor(ctx); outage != nil {
			return c.auth.creds.recordRefused(state, outage, ErrUnavailable)
		}
	}
	return c.auth.creds.recordRefused(state, e, ErrUnauthorized)
}

// sendCredentials sends the credentials to the registry or its token service.
func (c *Client) sendCredentials(ctx context.Context) error {
	req := call{op: OpLogin, method: http.MethodGet, path: "/v2/", okStatuses: []int{http.StatusOK}, basicAuth: true}
	challenge, err := c.auth.getChallenge(ctx)
	if err != nil {
		return c.requestError(ctx, req, &requestTrace{}, err)
	}
	if c.auth.tokenProvesCredentials() {
		if _, err := c.auth.fetchToken(ctx, nil, challenge); err != nil {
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
