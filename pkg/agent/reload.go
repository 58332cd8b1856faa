package agent

import (
	"cmp"
	"fmt"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/config"
)

// Reload applies new rate limits and a new limit of the feature level, and reads the certificates again. All
// other changes need a restart. If cfg contains such a change, or if it has faults (see config.Config.Faults),
// Reload changes nothing and returns an error.
func (a *Agent) Reload(cfg *config.Config) error {
	if err := setup.RefuseFaults(cfg); err != nil {
		return err
	}
	if setup.NeedsRestart(a.Config, cfg) {
		return fmt.Errorf("the configuration changed in more than limits.download, limits.upload and " +
			"raft.maxFeatureLevel; restart the agent to apply that")
	}
	if err := setup.CheckLevelLimitChange(a.activeConfig(), cfg); err != nil {
		return err
	}

	cert, err := setup.LoadHTTPCert(cfg)
	if err != nil {
		return err
	}
	if a.Identity != nil {
		if err := a.Identity.Reload(); err != nil {
			return fmt.Errorf("reading the certificates again: %w", err)
		}
	}

	a.httpCert.Store(cert)
	a.setLimits(cfg.Limits)
	a.faults.SetConfig(setup.Faults(cfg))
	a.lastReload.Store(cfg)
	a.reloaded.Set()
	a.Logger.Info("reloaded", "download", int64(cfg.Limits.Download), "upload", int64(cfg.Limits.Upload))
	return nil
}

// activeConfig returns the configuration with the changes that Reload has applied.
func (a *Agent) activeConfig() *config.Config { return cmp.Or(a.lastReload.Load(), a.Config) }

// burstsPerSecond limits a burst to the bytes that the rate allows in a tenth of a second.
const burstsPerSecond = 10

// setLimits applies the configured bandwidth limits to the limiters. A rate of 0 means unlimited.
func (a *Agent) setLimits(l config.Limits) {
	set := func(limiter *rate.Limiter, r config.Rate) {
		if r == 0 {
			limiter.SetLimit(rate.Inf)
			limiter.SetBurst(audit.MinBurst)
			return
		}
		limiter.SetLimit(rate.Limit(r.BytesPerSecond()))
		limiter.SetBurst(int(max(r.BytesPerSecond()/burstsPerSecond, audit.MinBurst)))
	}

	set(a.download, l.Download)
	set(a.upload, l.Upload)
}
