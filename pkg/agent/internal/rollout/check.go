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
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// checkAttempt bounds one attempt of a check, so that an address that hangs is tried again. The last attempt has
	// what is left of the check's time, and at least lastAttempt.
	checkAttempt = 10 * time.Second
	lastAttempt  = time.Second
	// measureRetry is how soon a measurement without an answer is repeated, if the interval is longer.
	measureRetry = 10 * time.Second
	// maxCheckText bounds the text that is kept of an attempt, in characters.
	maxCheckText = 120
	// maxGroupReason bounds the reason that is kept for the state of a group, in characters.
	maxGroupReason = 200
	// maxRedirects bounds the redirects that a check follows.
	maxRedirects = 5
)

// newCheckClient returns the HTTP client for checks. It asks only allowed addresses, and follows no redirect to
// another scheme, so that a plan with https is never checked over http.
func newCheckClient(e *env.Env, allowed []string, logins ...config.CheckLogin) *http.Client {
	return &http.Client{
		Transport: &allowedTransport{e, allowed, logins, newCheckTransport(e)},
		CheckRedirect: func(req *http.Request, via []*http.Request) error {
			switch {
			case req.URL.Scheme != via[0].URL.Scheme:
				return notAsked(fmt.Sprintf("redirected from %s to %s", via[0].URL.Scheme, req.URL.Scheme))
			case len(via) > maxRedirects:
				return notAsked(fmt.Sprintf("more than %d redirects", maxRedirects))
			}
			return nil
		},
	}
}

// newMeasureClient returns the HTTP client for checks whose answers are judged. People see a part of the answers, so it
// asks only addresses that the configuration lists.
func newMeasureClient(e *env.Env, allowed []string, logins ...config.CheckLogin) *http.Client {
	return newCheckClient(e, append([]string{}, allowed...), logins...)
}

// gateKey identifies a gate of a rollout.
type gateKey struct {
	rollout string
	wave    uint32
	after   bool
	index   uint32
}

// checkDue returns the check that a rollout waits for, or nil.
func checkDue(r *catalogv1.Rollout) (gateKey, *catalogv1.RolloutGate, *catalogv1.Check) {
	if r.GetPhase() == catalog.RolloutPaused || r.GetPhase() == catalog.RolloutRollingBack || catalog.Ended(r) ||
		int(r.GetWave()) >= len(r.GetWaves()) {
		return gateKey{}, nil, nil
	}
	w := r.GetWaves()[r.GetWave()]
	plan := r.GetPlan().GetWaves()[r.GetWave()]
	if w.GetPhase() != catalog.WaveChecking {
		return gateKey{}, nil, nil
	}
	for _, g := range w.GetGates() {
		gates := plan.GetBefore()
		if g.GetAfter() {
			gates = plan.GetAfter()
		}
		if check := gates[g.GetIndex()].GetCheck(); check != nil && g.GetResult() == catalog.GateWaiting {
			return gateKey{r.GetId(), r.GetWave(), g.GetAfter(), g.GetIndex()}, g, check
		}
	}
	return gateKey{}, nil, nil
}

// check starts the next attempt of the check that a rollout waits for. An attempt for another gate is canceled.
func (c *Controller) check(ctx context.Context, p *progress, now time.Time, r *catalogv1.Rollout) {
	key, gate, check := checkDue(r)
	if key != p.gate {
		p.stopCheck()
		p.gate = key
		p.next = now
		if gate.GetGood()+gate.GetBad() > 0 { // counted in an earlier term
			p.next = now.Add(check.GetInterval().AsDuration())
		}
	}
	if check == nil || p.cancel != nil || p.result != nil || now.Before(p.next) {
		return
	}
	p.next = now.Add(check.GetInterval().AsDuration())
	left := check.GetTimeout().AsDuration() - gate.GetWaited().AsDuration()
	if !p.at.IsZero() {
		left -= now.Sub(p.at)
	}
	p.attempt++
	attempt := p.attempt
	actx, cancel := context.WithCancel(ctx)
	p.cancel = cancel
	c.checking.Go(func() {
		defer cancel()
		out := c.runCheck(actx, r, key, check, min(checkAttempt, max(left, lastAttempt)))
		select {
		case c.results <- checkResult{key.rollout, attempt, out, catalog.Conditional(check) && out.Answer == nil}:
		case <-actx.Done():
		}
	})
}

// stopCheck cancels the attempt of a check that is running.
func (p *progress) stopCheck() {
	if p.cancel != nil {
		p.cancel()
	}
	p.cancel = nil
	p.result = nil
}

// runCheck makes one attempt of a check.
func (c *Controller) runCheck(
	ctx context.Context, r *catalogv1.Rollout, key gateKey, check *catalogv1.Check, limit time.Duration,
) *catalogv1.ObservedCheck {
	out := &catalogv1.ObservedCheck{Wave: key.wave, After: key.after, Index: key.index}
	begin := time.Now()
	switch {
	case check.GetBaseline() == catalog.BaselineMeasure:
		out.Answer, out.Detail = measureBaseline(ctx, c.MeasureClient, r.GetPlan(), check, limit)
	case catalog.Conditional(check):
		out.Answer, out.Detail = measure(ctx, c.MeasureClient, r, check, limit)
	default:
		out.Passed, out.Detail = ask(ctx, c.Client, check.GetUrl(), limit)
	}
	out.Took = durationpb.New(time.Since(begin))
	return out
}

func ask(ctx context.Context, client *http.Client, url string, limit time.Duration) (passed bool, detail string) {
	err := get(ctx, client, url, limit, func(resp *http.Response) error {
		passed, detail = resp.StatusCode >= 200 && resp.StatusCode < 300, fmt.Sprintf("status %d", resp.StatusCode)
		if passed && isRedirectedElsewhere(resp) && isWebPage(resp) {
			return notAsked("redirected to a web page, probably a login: set rollouts.logins, or check the final address")
		}
		return nil
	})
	if err != nil {
		return false, err.Error()
	}
	return passed, detail
}

// isRedirectedElsewhere reports whether an answer comes from another host or path than the one that was asked. A slash at the
// end makes no difference.
func isRedirectedElsewhere(resp *http.Response) bool {
	first := resp.Request
	for first != nil && first.Response != nil {
		first = first.Response.Request
	}
	place := func(r *http.Request) string { return r.URL.Host + strings.TrimSuffix(r.URL.Path, "/") }
	return first != resp.Request && place(first) != place(resp.Request)
}

func isWebPage(resp *http.Response) bool {
	contentType := resp.Header.Get("Content-Type")
	if contentType == "" {
		start, _ := io.ReadAll(io.LimitReader(resp.Body, 512)) // what has arrived is enough
		contentType = http.DetectContentType(start)
	}
	return strings.Contains(strings.ToLower(contentType), "html")
}

// get requests an address, and calls read with the answer. Its errors can be read by people.
func get(ctx context.Context, client *http.Client, url string, limit time.Duration, read func(*http.Response) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return errors.New(oneLine(wording.Of(err)))
	}
	req.Header.Set("User-Agent", "fanoutd")
	resp, err := client.Do(req)
	if err == nil {
		err = read(resp)
		_ = resp.Body.Close()
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("no answer within %s", limit.Round(100*time.Millisecond))
	}
	return errors.New(oneLine(failure(wording.WithoutURL(err))))
}

// failure describes why a check got no status. Everybody can read it, so it quotes nothing of what was answered: errors
// of net/http do that with an answer that is not valid.
func failure(err error) string {
	var (
		connection  net.Error
		certificate *tls.CertificateVerificationError
		own         notAsked
	)
	if errors.As(err, &connection) || errors.As(err, &certificate) || errors.As(err, &own) ||
		errors.Is(err, http.ErrSchemeMismatch) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return wording.Of(err)
	}
	return "the answer is not valid HTTP"
}

// oneLine makes one short line of a text from outside.
func oneLine(s string) string { return phrase.PrintableLine(s, maxCheckText) }
