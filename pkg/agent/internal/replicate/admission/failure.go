package admission

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// failureTTL is how long a failed run is reported if the verifier does not run again. It is longer than the pause
// between two runs for an image that waits.
const failureTTL = maxRetry + 5*time.Minute

// failure describes a run that has given no verdict.
type failure struct {
	reason string
	at     time.Time
}

// noteResultLocked remembers whether the last run of a verifier has given a verdict.
func (c *Checker) noteResultLocked(name string, result result) {
	if result.registryErr != nil {
		return
	}

	delete(c.failures, name)
	// Failure finds a missing program by itself, and only while that lasts.
	_, findErr := c.find(name)
	if findErr == nil && result.state == causes.Failed {
		c.failures[name] = failure{reason: result.reason, at: time.Now()}
	}
	c.Report.Set()
}

// Failure returns a *causes.VerdictError if a policy requires a verifier that does not work at this member. That is
// so if its program is missing, or if its last run has failed.
func (c *Checker) Failure() error {
	// A witness runs no verifier, but a standby must be able to.
	isOnlyWitness := c.Config.Witness() && !c.Config.Raft.Standby
	if isOnlyWitness {
		return nil
	}

	for _, policy := range c.Node.Catalog().Policies() {
		for _, name := range policy.GetRequire() {
			if reason := c.whyBroken(name); reason != "" {
				return &causes.VerdictError{Verifier: name, State: causes.Failed, Reason: reason}
			}
		}
	}
	return nil
}

// whyBroken returns why a verifier does not work, or "" if nothing is known.
func (c *Checker) whyBroken(name string) string {
	if _, err := c.find(name); err != nil {
		return failed(err).reason
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if last, ok := c.failures[name]; ok && time.Since(last.at) < failureTTL {
		return last.reason
	}
	return ""
}
