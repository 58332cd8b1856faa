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

// warnOfExpiry tells a person or a pipeline, once, that its certificate ends soon. No agent keeps track of these.
func (a *app) warnOfExpiry(id *identity.Source, file string) {
	user := id.ID().User
	if user == "" || notice.Fabric.Level(time.Until(id.NotAfter()), id.Lifetime()) != notice.Due {
		return
	}
	a.expiryWarning.Do(func() {
		fmt.Fprintf(a.stderr, "Warning: your certificate %s expires at %s.\n"+
			"For a new one, ask an administrator to run: fanoutctl token create --user %s\n",
			screen.Clean(file), id.NotAfter().UTC().Format(time.RFC3339), screen.Clean(user))
	})
}

// explainExpiry adds the way back in to the error about an expired certificate. The only admin can't use that
// certificate to ask for the next one.
func explainExpiry(err error) error {
	if !errors.Is(err, identity.ErrExpired) {
		return err
	}
	return &advice.Problem{
		What: err.Error(),
		Err:  err,
		Hint: "For a new one, ask an administrator to run: fanoutctl token create --user NAME\n" +
			"If no administrator has a valid certificate, run that as root at headquarters, with: --server unix:" + dataSocket,
	}
}
