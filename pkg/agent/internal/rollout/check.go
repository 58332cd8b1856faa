package rollout

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/rules/placeholder"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// A check is a gate that sends GET requests to a URL, until it passes or its timeout is over. Each request is an
// attempt. There are three kinds, and runCheck chooses among them:
//
//   - A plain check passes if the HTTP status is 2xx.
//   - A check with conditions evaluates them on the answer. This is called measuring.
//   - A check that measures a baseline stores the answer from before the release, for later checks to compare with.
//
// The controller only makes the attempts, and proposes each result to the catalog, which decides about the gate.

const (
	// maxAttemptTime is the timeout of one attempt of a check, so that an address that hangs is tried again.
	maxAttemptTime = 10 * time.Second
	// minAttemptTime is the minimum timeout of the last attempt, which otherwise gets the rest of the check's time.
	minAttemptTime = time.Second
	// measureRetryDelay is how soon a check with conditions is repeated after it got no usable answer, unless
	// its own interval is shorter.
	measureRetryDelay = 10 * time.Second

	// maxCheckText is the maximum length of the text that is stored for an attempt, in characters.
	maxCheckText = 120
	// maxGroupReason is the maximum length of the reason that is stored for a group's state, in characters.
	maxGroupReason = 200

	// maxRedirects is the maximum number of redirects that a check follows.
	maxRedirects = 5
	// sniffBytes is how much of a body http.DetectContentType considers.
	sniffBytes = 512
)

// newCheckClient returns the HTTP client for checks. It sends requests only to the addresses in allowed. A nil
// list allows every address.
//
// The client follows no redirect to another scheme, so an https address in a plan is never checked over http.
func newCheckClient(e *env.Env, allowed []string, logins ...config.CheckLogin) *http.Client {
	return &http.Client{
		Transport: &allowedTransport{
			env:          e,
			allowed:      allowed,
			logins:       logins,
			RoundTripper: newCheckTransport(e),
		},
		CheckRedirect: func(req *http.Request, via []*http.Request) error {
			switch {
			case req.URL.Scheme != via[0].URL.Scheme:
				return checkError(fmt.Sprintf("redirected from %s to %s", via[0].URL.Scheme, req.URL.Scheme))
			case len(via) > maxRedirects:
				return checkError(fmt.Sprintf("more than %d redirects", maxRedirects))
			}
			return nil
		},
	}
}

// newMeasureClient returns the HTTP client for checks that evaluate conditions on the answer. Users can see a
// part of such answers, so this client sends requests only to addresses that the configuration lists.
func newMeasureClient(e *env.Env, allowed []string, logins ...config.CheckLogin) *http.Client {
	// The copy is never nil, so an absent list allows no address.
	return newCheckClient(e, append([]string{}, allowed...), logins...)
}

// gateKey identifies a gate of a rollout.
type gateKey struct {
	rollout string
	wave    uint32
	// during and after are true for a gate during or after the wave. Both are false for one before it.
	during, after bool
	index         uint32
}

// dueCheck is a check that a rollout waits for or repeats, with the key and the state of its gate.
type dueCheck struct {
	key   gateKey
	gate  *catalogv1.RolloutGate
	check *catalogv1.Check
}

// dueChecks returns the checks that a rollout needs now: the one that it waits for before or after a wave, or those
// that are repeated during the wave.
func dueChecks(r *catalogv1.Rollout) (due []dueCheck) {
	isHalted := r.GetPhase() == catalog.RolloutPaused || r.GetPhase() == catalog.RolloutRollingBack
	if isHalted || catalog.Ended(r) || int(r.GetWave()) >= len(r.GetWaves()) {
		return nil
	}

	wave := r.GetWaves()[r.GetWave()]
	plan := r.GetPlan().GetWaves()[r.GetWave()]
	for _, gate := range wave.GetGates() {
		isActive := wave.GetPhase() == catalog.WaveChecking
		if gate.GetDuring() {
			isActive = running.RunsDuringGates(r)
		}

		check := plannedGate(plan, gate).GetCheck()
		if !isActive || check == nil || gate.GetResult() != catalog.GateWaiting {
			continue
		}
		key := gateKey{
			rollout: r.GetId(),
			wave:    r.GetWave(),
			during:  gate.GetDuring(),
			after:   gate.GetAfter(),
			index:   gate.GetIndex(),
		}
		due = append(due, dueCheck{key: key, gate: gate, check: check})
	}
	return due
}

// plannedGate returns the definition of a gate in the plan of its wave.
func plannedGate(wave *catalogv1.Wave, gate *catalogv1.RolloutGate) *catalogv1.Gate {
	switch {
	case gate.GetDuring():
		return wave.GetDuring()[gate.GetIndex()]
	case gate.GetAfter():
		return wave.GetAfter()[gate.GetIndex()]
	}
	return wave.GetBefore()[gate.GetIndex()]
}

// scheduleChecks updates the times of the next attempts for the checks that are due, and returns the check whose
// attempt comes first. It cancels a running attempt for any other gate. due may be empty, and found is then false.
func (p *progress) scheduleChecks(due []dueCheck, now time.Time) (next dueCheck, found bool) {
	times := map[gateKey]time.Time{}
	for _, d := range due {
		at, isKnown := p.nextAttemptAt[d.key]
		if !isKnown {
			at = firstAttemptTime(now, d.gate, d.check)
		}
		times[d.key] = at

		if !found || at.Before(times[next.key]) {
			next = d
			found = true
		}
	}

	p.nextAttemptAt = times
	if _, isDue := times[p.gate]; !isDue {
		p.stopCheck()
	}
	return next, found
}

// startDueCheck starts the next attempt of one of a rollout's checks, if its time has come. The attempt runs in the
// background, and sends its result to c.checkResults.
func (c *Controller) startDueCheck(ctx context.Context, p *progress, o *observer, r *catalogv1.Rollout) {
	now := o.monotonic
	next, found := p.scheduleChecks(dueChecks(r), now)

	// Only one attempt runs at a time, and its result must be proposed before the next one starts.
	isBusy := p.cancelAttempt != nil || p.result != nil
	if !found || isBusy || now.Before(p.nextAttemptAt[next.key]) {
		return
	}

	var values placeholder.Values
	if next.key.during {
		values = c.placeholderValues(o.snap, r)
	}

	p.gate = next.key
	p.nextAttemptAt[next.key] = now.Add(next.check.GetInterval().AsDuration())
	timeout := p.attemptTimeout(now, next.gate, next.check)
	p.attempt++
	attempt := p.attempt
	attemptCtx, cancel := context.WithCancel(ctx)
	p.cancelAttempt = cancel
	c.background.Go(func() {
		defer cancel()
		out := c.runCheck(attemptCtx, r, next, values, timeout)
		needsAnswer := catalog.Conditional(next.check) || next.key.during
		result := checkResult{
			rollout:    next.key.rollout,
			attempt:    attempt,
			check:      out,
			unanswered: needsAnswer && out.Answer == nil,
		}
		select {
		case c.checkResults <- result:
		case <-attemptCtx.Done():
		}
	})
}

// firstAttemptTime returns when this leader makes its first attempt for a gate. That is at once, unless the gate
// already has good or bad answers, for example from the previous leader.
func firstAttemptTime(now time.Time, gate *catalogv1.RolloutGate, check *catalogv1.Check) time.Time {
	if gate.GetGood()+gate.GetBad() > 0 {
		return now.Add(check.GetInterval().AsDuration())
	}
	return now
}

// attemptTimeout returns the timeout of an attempt that begins now. It is the time that the check has left,
// within the bounds minAttemptTime and maxAttemptTime.
func (p *progress) attemptTimeout(now time.Time, gate *catalogv1.RolloutGate, check *catalogv1.Check) time.Duration {
	timeLeft := check.GetTimeout().AsDuration() - gate.GetWaited().AsDuration()
	if !p.proposedAt.IsZero() {
		// gate.Waited covers only the time up to the controller's last proposal to the catalog.
		timeLeft -= now.Sub(p.proposedAt)
	}
	return min(maxAttemptTime, max(timeLeft, minAttemptTime))
}

// stopCheck cancels the running attempt of a check, and discards a result that was not proposed yet.
func (p *progress) stopCheck() {
	if p.cancelAttempt != nil {
		p.cancelAttempt()
	}
	p.cancelAttempt = nil
	p.result = nil
}

// runCheck makes one attempt of a check. values are for the placeholders of a check during a wave.
func (c *Controller) runCheck(
	ctx context.Context, r *catalogv1.Rollout, due dueCheck, values placeholder.Values, timeout time.Duration,
) *catalogv1.ObservedCheck {
	key := due.key
	out := &catalogv1.ObservedCheck{
		Wave:    key.wave,
		During:  key.during,
		After:   key.after,
		Index:   key.index,
		AskedBy: c.Site,
	}

	check := due.check
	if key.during {
		var err error
		check, err = fillPlaceholders(check, values)
		if err != nil {
			out.Detail = oneLine(err.Error())
			return out
		}
	}

	begin := time.Now()
	switch {
	case check.GetBaseline() == catalog.BaselineMeasure:
		out.Answer, out.Detail = measureBaseline(ctx, c.MeasureClient, r.GetPlan(), check, timeout)
	case catalog.Conditional(check):
		out.Answer, out.Detail = measure(ctx, c.MeasureClient, r, check, key.during, timeout)
	case key.during:
		out.Answer, out.Detail = measureStatus(ctx, c.Client, check.GetUrl(), timeout)
	default:
		out.Passed, out.Detail = checkStatus(ctx, c.Client, check.GetUrl(), timeout)
	}
	out.Took = durationpb.New(time.Since(begin))
	return out
}

// checkStatus makes one attempt of a check without conditions, which passes if the HTTP status is 2xx. detail
// is the status or the error.
func checkStatus(ctx context.Context, client *http.Client, url string, timeout time.Duration) (passed bool, detail string) {
	answer, detail := measureStatus(ctx, client, url, timeout)
	return answer.GetVerdict() == catalog.AnswerGood, detail
}

// measureStatus requests an address, and returns a good answer for a 2xx status, and a bad one for any other. answer is
// nil if the request has failed, since a broken link says nothing about the release. detail is the status or the error.
func measureStatus(
	ctx context.Context, client *http.Client, url string, timeout time.Duration,
) (answer *catalogv1.GateAnswer, detail string) {
	err := httpGet(ctx, client, url, timeout, func(resp *http.Response) error {
		answer = &catalogv1.GateAnswer{Value: fmt.Sprintf("status %d", resp.StatusCode), Verdict: catalog.AnswerBad}
		if resp.StatusCode < 200 || resp.StatusCode >= 300 {
			return nil
		}
		if isRedirectedElsewhere(resp) && isWebPage(resp) {
			return checkError("redirected to a web page, probably a login: set rollouts.logins, or check the final address")
		}
		answer.Verdict = catalog.AnswerGood
		return nil
	})
	if err != nil {
		return nil, err.Error()
	}
	return answer, answer.Value
}

// isRedirectedElsewhere reports whether a response comes from another host or path than the one first
// requested. It ignores a trailing slash.
func isRedirectedElsewhere(resp *http.Response) bool {
	// Follow the chain of redirects backwards. Request.Response is the redirect that has caused a request.
	first := resp.Request
	for first != nil && first.Response != nil {
		first = first.Response.Request
	}

	location := func(r *http.Request) string { return r.URL.Host + strings.TrimSuffix(r.URL.Path, "/") }
	return first != resp.Request && location(first) != location(resp.Request)
}

// isWebPage reports whether a response is HTML. It reads the start of the body if there is no Content-Type.
func isWebPage(resp *http.Response) bool {
	contentType := resp.Header.Get("Content-Type")
	if contentType == "" {
		// After an error, the bytes that have arrived are enough.
		start, _ := io.ReadAll(io.LimitReader(resp.Body, sniffBytes))
		contentType = http.DetectContentType(start)
	}
	return strings.Contains(strings.ToLower(contentType), "html")
}

// httpGet sends a GET request, and calls read with the response. The errors that it returns are short lines
// that can be displayed to users.
func httpGet(
	ctx context.Context, client *http.Client, url string, timeout time.Duration, read func(*http.Response) error,
) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return errors.New(oneLine(wording.Of(err)))
	}
	req.Header.Set("User-Agent", "fanoutd")

	resp, err := client.Do(req)
	if err != nil {
		return displayableError(err, timeout)
	}
	err = read(resp)
	_ = resp.Body.Close()
	if err != nil {
		return displayableError(err, timeout)
	}
	return nil
}

// displayableError turns the error of a request with the given timeout into a short line for users.
func displayableError(err error, timeout time.Duration) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("no answer within %s", timeout.Round(100*time.Millisecond))
	}
	return errors.New(oneLine(describeRequestError(wording.WithoutURL(err))))
}

// describeRequestError describes why a request of a check has failed. Every user can read the text, so it must
// not quote the server's response. The errors of net/http quote a response that is not valid HTTP, so only
// errors of known kinds keep their text.
func describeRequestError(err error) string {
	var (
		connection  net.Error
		certificate *tls.CertificateVerificationError
		checkErr    checkError
	)
	hasSafeType := errors.As(err, &connection) || errors.As(err, &certificate) || errors.As(err, &checkErr)
	isEOF := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	if hasSafeType || isEOF || errors.Is(err, http.ErrSchemeMismatch) {
		return wording.Of(err)
	}
	return "the answer is not valid HTTP"
}

// oneLine turns untrusted text into one short, printable line.
func oneLine(s string) string { return phrase.PrintableLine(s, maxCheckText) }
