package setup

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/pkg/config"
)

// LoadLogin returns the OpenID Connect provider at which people log in, or nil if none is configured. It only
// reads files, and sends no request to the provider.
func LoadLogin(e *env.Env, cfg *config.Config) (*login.Provider, error) {
	oidc := cfg.OIDC
	if !oidc.Enabled() {
		return nil, nil
	}

	loginConfig := login.Config{
		Issuer:        oidc.Issuer,
		ClientID:      oidc.ClientID,
		CAFile:        oidc.CAFile,
		UsernameClaim: oidc.UsernameClaim,
		TeamsClaim:    oidc.TeamsClaim,
		Scopes:        oidc.Scopes,
		Env:           e,
	}
	if oidc.ClientSecretFile != "" {
		secret, err := files.ReadFile(oidc.ClientSecretFile)
		if err != nil {
			return nil, fmt.Errorf("reading oidc.clientSecretFile: %w", err)
		}
		loginConfig.ClientSecret = textfile.Value(secret)
	}

	p, err := login.New(loginConfig)
	if err != nil {
		return nil, fmt.Errorf("reading oidc.caFile: %w", err)
	}
	return p, nil
}
