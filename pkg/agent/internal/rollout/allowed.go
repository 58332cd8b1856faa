package rollout

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/origin"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// notAsked is the error for an address that a check does not ask.
type notAsked string

func (e notAsked) Error() string { return string(e) }

// allowedTransport sends requests to allowed origins only, redirected ones too; nil allows all. It logs in where the
// configuration has a login.
type allowedTransport struct {
	env     *env.Env
	allowed []string
	logins  []config.CheckLogin
	http.RoundTripper
}

// RoundTrip implements http.RoundTripper.
func (t *allowedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if t.allowed == nil || origin.Allows(t.allowed, req.URL) {
		if l := loginFor(t.logins, req); l != nil {
			return roundTripWith(t.env, l, req)
		}
		return t.RoundTripper.RoundTrip(req)
	}
	text := origin.Text(req.URL) + " is not in rollouts.checks of headquarters' configuration"
	if req.Response != nil {
		text = "redirected, but " + text
	}
	return nil, notAsked(text)
}

// AllowedChecks returns an error that names the addresses of a plan's checks that headquarters would not ask. A nil list
// allows all, but for checks whose answers are judged: people see a part of them. Those need a feature level, too.
func AllowedChecks(allowed []string, level uint32, p *catalogv1.Plan) error {
	var refused, missing []string
	for _, w := range p.GetWaves() {
		for _, g := range slices.Concat(w.GetBefore(), w.GetAfter()) {
			check := g.GetCheck().GetUrl()
			judged := catalog.Conditional(g.GetCheck())
			if judged && level < feature.GateConditions {
				return errors.New("the plan has gates with conditions, which older versions don't know; " +
					"upgrade all members of headquarters first")
			}
			if allowed == nil && !judged || check == "" || slices.Contains(refused, check) {
				continue
			}
			u, err := url.Parse(check)
			if err == nil && origin.Allows(allowed, u) {
				continue
			}
			refused = append(refused, check)
			if err == nil && !slices.Contains(missing, origin.Text(u)) {
				missing = append(missing, origin.Text(u))
			}
		}
	}
	if len(refused) == 0 {
		return nil
	}
	return fmt.Errorf("the plan has checks of addresses that headquarters may not ask: %s; "+
		"use another address, or add %s to rollouts.checks in the configuration of headquarters' agents",
		strings.Join(refused, ", "), strings.Join(missing, ", "))
}
