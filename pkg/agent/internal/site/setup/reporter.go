package setup

import (
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/pkg/config"
)

// CheckReporterToken returns an error if reporter.tokenFile is set, but would admit no reporter.
func CheckReporterToken(cfg *config.Config) error {
	if cfg.Reporter.TokenFile == "" {
		return nil
	}
	if !cfg.TLS.Enabled() {
		return errors.New("reporter.tokenFile: without tls, only this machine can report, and it needs no token; remove the key")
	}
	if _, err := reporter.ReadToken(cfg.Reporter.TokenFile); err != nil {
		return fmt.Errorf("reporter.tokenFile: %w", err)
	}
	return nil
}
