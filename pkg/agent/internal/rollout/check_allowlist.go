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
	isAllowed := t.allowed == nil || origin.Allows(t.allowed, req.URL)
	if !isAllowed {
		text := origin.Text(req.URL) + " is not in rollouts.checks of headquarters' configuration"
		if isRedirected := req.Response != nil; isRedirected {
			text = "redirected, but " + text
		}
		return nil, checkError(text)
	}

	if login := loginFor(t.logins, req); login != nil {
		return roundTripWithLogin(t.env, login, req)
	}
	return t.RoundTripper.RoundTrip(req)
}

// AllowedChecks returns an error that names the checks of a plan whose addresses headquarters may not ask.
// allowed lists the allowed origins. level is the feature level of headquarters, which must also support
// conditions if a check has any.
func AllowedChecks(allowed []string, level uint32, p *catalogv1.Plan) error {
	var refused []string
	for _, wave := range p.GetWaves() {
		for _, gate := range slices.Concat(wave.GetBefore(), wave.GetDuring(), wave.GetAfter()) {
			check := gate.GetCheck()
			if catalog.Conditional(check) && level < feature.GateConditions {
				return errors.New("the plan has gates with conditions, which older versions don't know; " +
					"upgrade all members of headquarters first")
			}
			if !isCheckAllowed(allowed, check) && !slices.Contains(refused, check.GetUrl()) {
				refused = append(refused, check.GetUrl())
			}
		}
	}

	if len(refused) == 0 {
		return nil
	}
	return fmt.Errorf("the plan has checks of addresses that headquarters may not ask: %s; "+
		"use another address, or add %s to rollouts.checks in the configuration of headquarters' agents",
		strings.Join(refused, ", "), strings.Join(originsOf(refused), ", "))
}

// isCheckAllowed reports whether headquarters may ask the address of a check.
func isCheckAllowed(allowed []string, check *catalogv1.Check) bool {
	if check.GetUrl() == "" {
		return true // The gate is of another kind, and asks no address.
	}
	// Without a list, a plain check may ask any address. The address of a check with conditions must always be
	// listed, because users can see a part of the answer.
	if allowed == nil && !catalog.Conditional(check) {
		return true
	}

	u, err := url.Parse(check.GetUrl())
	return err == nil && origin.Allows(allowed, u)
}

// originsOf returns the origins of the valid addresses in a list, each once.
func originsOf(addresses []string) (origins []string) {
	for _, address := range addresses {
		u, err := url.Parse(address)
		if err == nil && !slices.Contains(origins, origin.Text(u)) {
			origins = append(origins, origin.Text(u))
		}
	}
	return origins
}
