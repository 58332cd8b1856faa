package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/identity"
)

// warnOfExpiry prints a warning, at most once, if the certificate of a person or a pipeline expires soon.
// fanoutctl has to do this, because no agent tracks the certificates of users.
func (a *app) warnOfExpiry(certificate *identity.Source, file string) {
	user := certificate.ID().User
	// Warn only about a user's certificate (a site's has no user), and only at the level Due, which means that
	// the expiry is near.
	if user == "" || notice.Fabric.Level(time.Until(certificate.NotAfter()), certificate.Lifetime()) != notice.Due {
		return
	}

	a.expiryWarning.Do(func() {
		fmt.Fprintf(a.stderr, "Warning: your certificate %s expires at %s.\n"+
			"For a new one, ask an administrator to run: fanoutctl token create --user %s\n",
			screen.Clean(file), certificate.NotAfter().UTC().Format(time.RFC3339), screen.Clean(user))
	})
}

// explainExpiry adds a hint to the error about an expired certificate, and returns other errors unchanged. The
// hint also names the agent's socket, which needs no certificate. An administrator needs that way in if all
// administrators' certificates have expired.
func explainExpiry(err error) error {
	if !errors.Is(err, identity.ErrExpired) {
		return err
	}
	return &advice.Error{
		What: err.Error(),
		Err:  err,
		Hint: "For a new one, ask an administrator to run: fanoutctl token create --user NAME\n" +
			"If no administrator has a valid certificate, run that as root at headquarters, with: --server unix:" + dataSocket,
	}
}
