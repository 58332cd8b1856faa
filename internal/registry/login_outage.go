package registry

import (
	"context"
	"net/http"
	"time"
)

// After a refused login, the client waits for up to several minutes before it sends the password again, so that
// the account is not locked. But Harbor also refuses logins while its database is down. The client recognises such
// an outage with a probe, which is a request without the password, and ends the wait when the outage is over.

const (
	// probeInterval is the minimum time between two probes of a Harbor that can't check passwords.
	probeInterval = time.Second
	// probeTimeout limits the duration of one probe.
	probeTimeout = 5 * time.Second
)

// findHarborOutage returns an error if Harbor can't check passwords now, and nil otherwise. While its database is
// down, Harbor answers even the right password with 401. The probe lists a public project, which needs the
// database but no password. Harbor's own health check is not suitable, because its result is ten seconds old.
func (c *Client) findHarborOutage(ctx context.Context) *Error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	target := *c.baseURL
	target.Path = harborAPI + "/projects"
	target.RawQuery = "page_size=1&with_detail=false"
	outage := &Error{
		Op:      string(OpLogin),
		kind:    ErrUnavailable,
		Message: "Harbor can't check passwords now; its database may be down",
	}

	req := call{method: http.MethodGet}.httpRequest(ctx, &target)
	resp, err := c.auth.outbound.RoundTrip(req)
	if err != nil {
		return outage
	}
	closeBody(resp)

	// Only a server error shows an outage. The status 501 only means that the request is not supported.
	if resp.StatusCode < http.StatusInternalServerError || resp.StatusCode == http.StatusNotImplemented {
		return nil
	}
	outage.Status = resp.StatusCode
	return outage
}

// endWaitIfOutageOver shortens the wait that follows a refused login. If the login was refused only because
// Harbor could not check passwords, it probes Harbor, and allows the next login once that outage is over. It
// is called before each request.
func (c *Client) endWaitIfOutageOver(ctx context.Context) {
	if !c.auth.creds.claimProbe() {
		return
	}
	if outage := c.findHarborOutage(ctx); outage == nil {
		c.auth.creds.endOutage()
	}
}

// claimProbe reserves the next probe of Harbor for the caller, and reports whether it did. It does so only while
// mayRetryEarly is true, and at most once in probeInterval.
func (c *credentials) claimProbe() (claimed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mayRetryEarly() || time.Now().Before(c.nextOutageProbe) {
		return false
	}
	c.nextOutageProbe = time.Now().Add(probeInterval)
	return true
}

// endOutage ends the wait for the next login, if mayRetryEarly allows that.
func (c *credentials) endOutage() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mayRetryEarly() {
		c.nextLogin = time.Now()
		c.retriedEarly = true
	}
}

// mayRetryEarly reports whether the end of an outage may end the wait for the next login. That is allowed only
// once until a login succeeds. Otherwise a Harbor with repeated outages would receive a wrong password often.
// c.mu must be held.
func (c *credentials) mayRetryEarly() bool {
	wasRefusedInOutage := c.refusal != nil && c.refusal.kind == ErrUnavailable
	return wasRefusedInOutage && !c.retriedEarly
}
