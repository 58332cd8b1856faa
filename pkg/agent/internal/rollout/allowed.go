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

// checkError is the error for an address that a check does not ask.
type checkError string

func (e checkError) Error() string { return string(e) }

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
		if login := loginFor(t.logins, req); login != nil {
			return roundTripWithLogin(t.env, login, req)
		}
		return t.RoundTripper.RoundTrip(req)
	}
	text := origin.Text(req.URL) + " is not in rollouts.checks of headquarters' configuration"
	if req.Response != nil {
		text = "redirected, but " + text
	}
	return nil, checkError(text)
}

// AllowedChecks returns an error that names the addresses of a plan's checks that headquarters would not ask. A nil list
// allows all, but for checks whose answers are judged: people see a part of them. Those need a feature level, too.
func AllowedChecks(allowed []string, level uint32, p *catalogv1.Plan) error {
	var refused, missingOrigins []string
	for _, wave := range p.GetWaves() {
		for _, gate := range slices.Concat(wave.GetBefore(), wave.GetAfter()) {
			address := gate.GetCheck().GetUrl()
			isConditional := catalog.Conditional(gate.GetCheck())
			if isConditional && level < feature.GateConditions {
				return errors.New("the plan has gates with conditions, which older versions don't know; " +
					"upgrade all members of headquarters first")
			}
			if allowed == nil && !isConditional || address == "" || slices.Contains(refused, address) {
				continue
			}
			u, err := url.Parse(address)
			if err == nil && origin.Allows(allowed, u) {
				continue
			}
			refused = append(refused, address)
			if err == nil && !slices.Contains(missingOrigins, origin.Text(u)) {
				missingOrigins = append(missingOrigins, origin.Text(u))
			}
		}
	}
	if len(refused) == 0 {
		return nil
	}
	return fmt.Errorf("the plan has checks of addresses that headquarters may not ask: %s; "+
		"use another address, or add %s to rollouts.checks in the configuration of headquarters' agents",
		strings.Join(refused, ", "), strings.Join(missingOrigins, ", "))
}
