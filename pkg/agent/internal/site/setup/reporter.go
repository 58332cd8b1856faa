package setup

import (
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/pkg/config"
)

// CheckReporterToken returns an error if reporter.tokenFile is set, but no reporter could use it: because TLS
// is off, or because the file has no valid token. A reporter is the program that reports which images run at a
// cluster.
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
