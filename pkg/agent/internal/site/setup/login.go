package setup

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/config"
)

// LoadLogin returns the issuer where people log in; nil: none is configured. It reads files, and asks the issuer
// nothing.
func LoadLogin(e *env.Env, cfg *config.Config) (*login.Provider, error) {
	o := cfg.OIDC
	if !o.Enabled() {
		return nil, nil
	}
	c := login.Config{
		Issuer:        o.Issuer,
		ClientID:      o.ClientID,
		CAFile:        o.CAFile,
		UsernameClaim: o.UsernameClaim,
		TeamsClaim:    o.TeamsClaim,
		Scopes:        o.Scopes,
		Env:           e,
	}
	if o.ClientSecretFile != "" {
		secret, err := files.ReadFile(o.ClientSecretFile)
		if err != nil {
			return nil, fmt.Errorf("reading oidc.clientSecretFile: %w", err)
		}
		c.ClientSecret = textfile.Value(secret)
	}
	p, err := login.New(c)
	if err != nil {
		return nil, fmt.Errorf("reading oidc.caFile: %w", err)
	}
	return p, nil
}
