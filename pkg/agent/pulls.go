package agent

import (
	"context"
	"errors"
	"io"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/pulls"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// updatePullRules gives the embedded registry the catalog's rules about who may pull. The registry stores them
// in registry.data, so that it has them while no agent runs.
//
// The stored rules are "in doubt" if they may be out of date. The registry then refuses anonymous pulls and
// pull accounts.
func (a *Agent) updatePullRules() {
	// The catalog is out of date until the raft log is replayed.
	isCatalogCurrent := a.member.Replayed()
	ruleStore := a.embedded.pulls

	if isRecovering := a.member.AccessInDoubt(); isRecovering {
		// This headquarters has lost its data, or is being restored.
		ruleStore.SetDoubt(a.shouldDoubtPullRules())
		if isCatalogCurrent && !ruleStore.InDoubt() {
			ruleStore.Update(a.Node.Catalog(), a.Names)
		}
		return
	}

	if isCatalogCurrent {
		ruleStore.Update(a.Node.Catalog(), a.Names)
		ruleStore.SetDoubt(false)
	}
}

// shouldDoubtPullRules reports whether to put the registry's stored rules in doubt, at a headquarters that has
// lost its data or is being restored.
func (a *Agent) shouldDoubtPullRules() bool {
	// Without registry.auth, clients that push are anonymous too, and must still be able to read.
	if !a.Config.Registry.Auth.Enabled() {
		return false
	}

	// A restore has begun if a saved catalog waits on the disk, or if there is a catalog again (Founded). All
	// disks are then assumed to come from a backup, even one that only the registry uses.
	if a.boot.HasSavedCatalog() || a.Node.Catalog().Founded() {
		return true
	}

	// The agent's data was lost. That affects the stored rules only if they are inside the same directory.
	dataDirPrefix := filepath.Clean(a.Config.DataDir) + string(filepath.Separator)
	return strings.HasPrefix(a.Config.Registry.Data, dataDirPrefix)
}

// maintainPulls stores the rules for pulls whenever they change, even if no request arrives. It also enables
// pulls on demand. It runs until ctx ends.
func (a *Agent) maintainPulls(ctx context.Context) {
	changed, stop := a.member.Watch()
	defer stop()
	retry := time.NewTicker(pulls.RetryAfter)
	defer retry.Stop()

	waitForFetches := a.onDemand.Start(ctx)
	defer waitForFetches()

	for {
		a.updatePullRules()
		a.onDemand.FollowCatalog()
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-retry.C:
		}
	}
}

// pullState returns the part of this site's report that concerns pulls. It first updates the rules of an embedded
// registry, so that the report is current.
func (a *Agent) pullState() *treev1.PullState {
	// The state comes from the part that controls who may pull: the guard of a Harbor's projects, or the rules
	// of an embedded registry.
	state := a.harborGuard.State()
	if a.embedded.pulls != nil {
		a.updatePullRules()
		state = a.embedded.pulls.State()
	}

	state = proto.CloneOf(state)
	state.OnDemand = new(a.onDemand.On())
	state.Misses = a.onDemand.Misses()
	state.Awaited = a.onDemand.Awaited()
	return state
}

// missingContent implements registry.Missing. When a client pulls content that the embedded registry does not
// have, missingContent asks the running agent to fetch that content on demand. The function agent returns nil
// while no agent runs.
type missingContent struct{ agent func() *Agent }

// Manifest implements registry.Missing. If a manifest that is requested by digest is not found, the error
// explains why.
func (c missingContent) Manifest(ctx context.Context, name, reference string) (registry.Manifest, error) {
	a := c.agent()
	if a == nil {
		return registry.Manifest{}, errNoAgent
	}

	m, err := a.onDemand.Manifest(ctx, name, reference)
	if errors.Is(err, registry.ErrNotFound) && catalog.ValidDigest(reference) {
		return m, &registry.Miss{Reason: a.overview.WhyMissing(a.Names, name, reference)}
	}
	return m, err
}

// Blob implements registry.Missing.
func (c missingContent) Blob(ctx context.Context, name, digest string) (io.ReadSeekCloser, error) {
	if a := c.agent(); a != nil {
		return a.onDemand.Blob(ctx, name, digest)
	}
	return nil, errNoAgent
}
