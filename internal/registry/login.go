package registry

import (
	"context"
	"errors"
	"net/http"
)

// errLogins: the request that made a login was cancelled, while others wait for it.
var errLogins = errors.New("the login was cancelled")

// attempt sends a request with accepted credentials, and repeats it if it is refused and the credentials have
// changed.
func (c *Client) attempt(ctx context.Context, in call) (*http.Response, error) {
	c.checkOutage(ctx)
	after := 0
	if in.fresh {
		after = c.auth.creds.started()
	}
	for again := false; ; again = true {
		s, err := c.login(ctx, in, after)
		if err != nil {
			return nil, err
		}
		resp, err := c.send(ctx, in)
		var e *Error
		if err == nil || !errors.As(err, &e) || e.kind == ErrStorage { // a storage never sees the credentials
			return resp, err
		}
		if e.Status == http.StatusForbidden && !e.password {
			c.auth.forgetTokens() // the right may have been granted by the next attempt
		}
		if !c.auth.creds.mayBeRefused(s, e) {
			return nil, err
		}
		changed, loadErr := c.auth.creds.reload(s.generation)
		switch {
		case loadErr != nil:
			c.log.Warn("reading the registry's credentials again", "error", loadErr)
		case changed && !again:
			c.auth.forget()
			continue
		}
		if !e.password && c.auth.tokenProves() {
			return nil, e // the token was new, so the credentials are valid
		}
		// A login distinguishes a refused password from an outage, a missing right, a token that is not valid
		// yet and, in Harbor, a missing project.
		if _, err := c.login(ctx, in, s.logins); errors.Is(err, ErrUnauthorized) || errors.Is(err, ErrUnavailable) {
			return nil, err
		}
		if again := c.harborRefusal(ctx, in, e); again {
			return c.send(ctx, in)
		}
		return nil, e
	}
}

// login makes sure that the registry accepts the credentials, by a login that was started after a given one.
// One of all waiting requests makes it, so that a wrong password is sent only once.
func (c *Client) login(ctx context.Context, in call, after int) (loginState, error) {
	for {
		s, err := c.auth.creds.state(after)
		if err != nil {
			return s, c.requestError(ctx, in, &trace{}, err)
		}
		if s.accepted {
			return s, nil
		}
		done := c.auth.logins.DoChan("", func() (any, error) {
			if s, err := c.auth.creds.state(after); err != nil || s.accepted {
				return nil, err // another login has ended since this request asked
			}
			err := c.tryLogin(ctx)
			if ctx.Err() != nil {
				return nil, errLogins
			}
			return nil, err
		})
		select {
		case <-ctx.Done():
			return s, canceled(in.op, ctx)
		case r := <-done:
			if r.Err != nil && !errors.Is(r.Err, errLogins) {
				return s, c.requestError(ctx, in, &trace{}, r.Err)
			}
		}
	}
}

// tryLogin sends the credentials to the registry or its token service, and repeats it if they are refused and
// have changed.
func (c *Client) tryLogin(ctx context.Context) error {
	for again := false; ; again = true {
		s := c.auth.creds.start()
		err := c.showCredentials(ctx)
		var e *Error
		switch {
		case err == nil:
			c.auth.creds.accept(s)
			return nil
		case !errors.As(err, &e) || e.Status == 0 || e.Status == http.StatusTooManyRequests || e.Status >= 500:
			return err
		case !e.password || e.Status != http.StatusUnauthorized && e.Status != http.StatusForbidden:
			// The registry answers; the request itself will get this error.
			c.auth.creds.accept(s)
			return nil
		}
		changed, loadErr := c.auth.creds.reload(s.generation)
		if loadErr != nil {
			c.log.Warn("reading the registry's credentials again", "error", loadErr)
		}
		if !changed || again {
			return c.loginRefused(ctx, s, e)
		}
		c.auth.forget()
	}
}

// loginRefused records that the registry has refused a login, and returns the reason.
func (c *Client) loginRefused(ctx context.Context, s loginState, e *Error) error {
	defer c.auth.forget()
	if c.auth.knownAsHarbor() {
		if outage := c.probeHarbor(ctx); outage != nil {
			return c.auth.creds.refuse(s, outage, ErrUnavailable)
		}
	}
	return c.auth.creds.refuse(s, e, ErrUnauthorized)
}

// showCredentials sends the credentials to the registry or its token service.
func (c *Client) showCredentials(ctx context.Context) error {
	in := call{op: OpLogin, method: http.MethodGet, path: "/v2/", want: []int{http.StatusOK}, api: true}
	challenge, err := c.auth.ping(ctx)
	if err != nil {
		return c.requestError(ctx, in, &trace{}, err)
	}
	if c.auth.tokenProves() {
		if _, err := c.auth.token(ctx, nil, challenge); err != nil {
			return c.requestError(ctx, in, &trace{}, err)
		}
		return nil
	}
	resp, err := c.send(ctx, in)
	if err == nil {
		closeBody(resp)
	}
	return err
}
