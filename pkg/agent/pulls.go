package agent

import (
	"context"
	"path/filepath"
	"strings"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/pulls"
)

// updatePulls gives the embedded registry the rules for pulls that this agent knows.
func (a *Agent) updatePulls() {
	replayed, rules := a.member.Replayed(), a.embedded.pulls
	switch {
	case a.member.AccessInDoubt():
		// A registry on a disk of its own still has the latest rules, unless it comes from a backup.
		hasOwnDisk := !strings.HasPrefix(a.Config.Registry.Data, filepath.Clean(a.Config.DataDir)+string(filepath.Separator))
		restores := a.boot.HasFile() || a.Node.Catalog().Founded()
		// Without registry.auth, pushes are anonymous too, and they must read.
		rules.SetDoubt(a.Config.Registry.Auth.Enabled() && (restores || !hasOwnDisk))
		if replayed && !rules.InDoubt() {
			rules.Update(a.Node.Catalog(), a.Names)
		}
	case replayed:
		rules.Update(a.Node.Catalog(), a.Names)
		rules.SetDoubt(false)
	}
}

// keepPulls stores the rules for pulls whenever they change, even if no request comes, until ctx ends.
func (a *Agent) keepPulls(ctx context.Context) {
	changed, stop := a.member.Watch()
	defer stop()
	retry := time.NewTicker(pulls.RetryAfter)
	defer retry.Stop()
	for {
		a.updatePulls()
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-retry.C:
		}
	}
}

// pullState returns what this site reports about the rules for pulls. It is empty unless the registry is the
// embedded one or a Harbor.
func (a *Agent) pullState() *treev1.PullState {
	if a.embedded.pulls == nil {
		return a.harborGuard.State()
	}
	a.updatePulls()
	return a.embedded.pulls.State()
}
