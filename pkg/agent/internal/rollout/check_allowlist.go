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

// checkError is an error with which this package itself refuses a request of a check, or its answer. Its text
// is safe to display to all users. See describeRequestError.
type checkError string

func (e checkError) Error() string { return string(e) }

// allowedTransport is the HTTP transport for the checks of gates. It sends requests only to allowed origins,
// also after a redirect, and adds a login if the configuration has one for the address.
type allowedTransport struct {
	env *env.Env
	// allowed lists the allowed origins. If it is nil, all are allowed.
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

// AllowedChecks returns an error that names the checks of a plan whose addresses are not in allowed. A nil
// list allows every address for a plain check.
//
// A check with conditions has two further requirements:
//
//   - Its address must always be listed, because users can see a part of the answer.
//   - level must be at least feature.GateConditions.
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

			isUnrestricted := allowed == nil && !isConditional
			if isUnrestricted || address == "" || slices.Contains(refused, address) {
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
