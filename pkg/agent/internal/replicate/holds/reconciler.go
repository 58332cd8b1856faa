package holds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Node is this site's member of its raft group.
type Node interface {
	// Roster returns the members of the group, and the state of its connection to headquarters.
	Roster() tree.Roster
	// Sync waits until this member's catalog has everything that the group has committed.
	Sync(context.Context) error
}

// Reconciler maintains the holds in a registry, which are the extra tags that protect images from garbage
// collection. An image needs a hold in some stages of its life at this site (see refs.Stage), for example
// while it is staged. The Reconciler puts missing holds, and releases (removes) holds that are no longer
// needed.
//
// Each sweep calls Reconcile, which runs one pass. A pass finds the holds (observe), collects the facts about
// each (gatherFacts), chooses an action (decide), and carries it out (reconcileHold).
//
// A private hold is in fanout's own repository, registry.HeldRepository. Any other hold is in the repository
// of its image. An unknown hold is a hold tag that this site has not put.
//
// The store records the holds that this site has put, and the unknown holds that are not private. All other
// state is in memory, so a restart only delays the removal of a hold by one pass.
type Reconciler struct {
	Config    *config.Config
	Env       *env.Env
	Node      Node
	Registry  *local.Registry
	Desired   *desired.View
	Refs      *refs.Table
	Names     *naming.Names
	Queue     *queue.Queue
	Explainer *causes.Explainer
	Events    *telemetry.Events
	Logger    *slog.Logger

	// runLock allows one pass at a time, and guards the fields below.
	runLock wait.Lock
	// passes is the number of passes since the start.
	passes uint32
	// privateListed is set if the private holds have been listed since the start or the last outage.
	privateListed bool
	// unknown is the set of unknown holds that the last pass has seen.
	unknown map[hold]bool
	// inUse contains the holds of each running image that has been examined, by the digest that a cluster reported.
	inUse map[string][]hold
}

// pass is the state of one call of Reconcile.
type pass struct {
	*Reconciler

	// holds contains the holds that this pass examines, with the facts that observe has collected.
	holds map[hold]holdFacts
	// conflictLosers is the set of images that have lost a conflict at any site. In its keys, private is not set.
	conflictLosers map[hold]bool
	// warnedProjects is the set of projects whose immutable holds have already been reported.
	warnedProjects map[string]bool
	releaser       *local.Releaser

	// These functions call syncCatalog and isOnlyFabric, and cache the results. Both cost requests, so a pass calls
	// each at most once, and only if the result matters.
	syncOnce, isOnlyFabricOnce func() bool

	// errs has the result of each step so far. A step that fails does not end the pass.
	errs []error
}

// newPass returns the state for one call of Reconcile.
func (r *Reconciler) newPass(ctx context.Context) *pass {
	p := &pass{
		Reconciler:     r,
		holds:          map[hold]holdFacts{},
		conflictLosers: map[hold]bool{},
		warnedProjects: map[string]bool{},
		releaser:       r.Registry.Releaser(),
	}
	p.syncOnce = sync.OnceValue(func() bool { return r.syncCatalog(ctx) })
	p.isOnlyFabricOnce = sync.OnceValue(func() bool {
		isOnly, err := r.isOnlyFabric(ctx)
		p.errs = append(p.errs, err)
		return isOnly
	})
	return p
}

// Reconcile runs one pass over the holds that are due. Anything that fails is tried again by a later call.
// afterOutage means that the registry may have changed in any way.
func (r *Reconciler) Reconcile(ctx context.Context, afterOutage bool) error {
	if err := r.runLock.Lock(ctx); err != nil {
		return err
	}
	defer r.runLock.Unlock()

	r.passes++
	if afterOutage {
		r.privateListed = false
	}
	if !desired.IsComplete(r.Desired.Catalog()) {
		return nil // Without the whole catalog, it is not known which holds are needed.
	}

	inUseErr := r.reviewInUse(ctx, afterOutage)
	p := r.newPass(ctx)
	observeErr := p.observe(ctx)
	p.errs = append(p.errs, inUseErr, observeErr)
	p.reconcileHolds(ctx)
	return errors.Join(p.errs...)
}

// reconcileHolds reconciles the holds that observe has found, and adds the errors to p.errs.
func (p *pass) reconcileHolds(ctx context.Context) {
	// Computing a stage reads all records of a repository, so the holds are examined by repository.
	sorted := slices.SortedFunc(maps.Keys(p.holds), func(a, b hold) int {
		return cmp.Or(strings.Compare(a.repo, b.repo), strings.Compare(a.digest, b.digest))
	})

	// If the registry hangs or limits requests for a repository, the pass skips the remaining holds of that
	// repository. Two stalled repositories mean that the whole registry is stalled, so the pass skips all
	// remaining holds.
	stalled := map[string]bool{}
	for _, h := range sorted {
		isRegistryStalled := len(stalled) > 1
		if stalled[h.repo] || isRegistryStalled || ctx.Err() != nil {
			continue
		}

		err := p.reconcileHold(ctx, h)
		if errors.Is(err, registry.ErrTooMany) || errors.Is(err, registry.ErrHangs) {
			stalled[h.repo] = true
		}
		p.errs = append(p.errs, err)
	}
}

// reconcileHold decides about one hold, and carries out the action.
func (p *pass) reconcileHold(ctx context.Context, h hold) error {
	if err := p.ensureManifestCached(ctx, h); err != nil {
		return err
	}

	facts, err := p.gatherFacts(h)
	if err != nil {
		return err
	}
	if decide(facts) == actionRelease {
		// A record that needs the hold may be newer than this member's catalog. So catch up, and decide again.
		if !p.syncOnce() {
			return nil // keep the hold until a later pass
		}
		if facts, err = p.gatherFacts(h); err != nil {
			return err
		}
	}

	switch decide(facts) {
	case actionPut:
		err = p.put(ctx, h, facts.state)
	case actionMove:
		err = p.Registry.MoveHold(ctx, h.repo, h.digest)
	case actionCopy:
		_, err = p.Registry.CopyHold(ctx, h.repo, h.digest)
	case actionAdopt:
		err = p.Registry.AdoptHold(ctx, h.repo, h.digest)
	case actionRelease:
		err = p.release(ctx, h, facts.state)
	}

	switch {
	case err == nil:
		return nil
	case errors.Is(err, registry.ErrUnsupported):
		// This registry does not support the action, so the tag stays forever. That is not an error.
		return nil
	case errors.Is(err, registry.ErrImmutable):
		return p.reportImmutable(h, facts.state)
	}
	return fmt.Errorf("the hold of %s@%s: %w", h.repo, h.digest, err)
}

// gatherFacts returns the facts that observe has collected about a hold, completed with the needs of the
// current catalog.
func (p *pass) gatherFacts(h hold) (holdFacts, error) {
	facts := p.holds[h]
	stage, err := p.Refs.StageOfHold(p.Desired.Catalog(), h.repo, h.digest, h.private)
	facts.private = h.private
	facts.needed = stage.NeedsHold()
	facts.belongsPrivate = p.Refs.BelongsPrivate(stage)

	// A running image is held in its own repository. A record may need a private hold in addition.
	if stage == refs.InUse && !p.hasPrivateHold(h) {
		privateStage, err := p.Refs.StageOfHold(p.Desired.Catalog(), h.repo, h.digest, true /* private */)
		facts.needsPrivateCopy = privateStage.NeedsHold() && p.Refs.BelongsPrivate(privateStage)
		return facts, err
	}

	// The next two facts can cost requests, so gather them only where they matter: for the release of an
	// unknown hold that an earlier pass has seen, too.
	if facts.tagStatus == tagSeenAgain && stage != refs.InUse {
		facts.replaced = !h.private && p.hasPrivateHold(h)
		facts.othersMayNeed = p.othersMayNeed(h, facts.replaced)
	}
	return facts, err
}

// hasPrivateHold reports whether the image of h is held in registry.HeldRepository.
func (r *Reconciler) hasPrivateHold(h hold) bool {
	return r.Registry.LocationOf(h.repo, h.digest) != h.repo
}

// othersMayNeed reports whether another agent may need a hold that this site has not put. replaced means that
// the image has a private hold instead.
func (p *pass) othersMayNeed(h hold, replaced bool) bool {
	switch {
	case p.Desired.SharesDifferently():
		// Members that share their storage need the same holds only if they arrange the images in the same way.
		// Then each of them may release the holds of a member that is gone.
		return true
	case !h.private && p.Desired.Shadows(h.repo):
		// In shadow mode, this agent changes nothing in the repository.
		return true
	case !replaced && p.conflictLosers[hold{repo: h.repo, digest: h.digest}]:
		// The site at which the image has lost a conflict holds it until the conflict is resolved.
		return true
	case !p.hasNewestCatalog():
		// A record that this site has not received yet may need the hold.
		return true
	}
	return !p.isOnlyFabricOnce()
}

// noRevision, passed to Refs.SetAhead, records that the content of a ref no longer counts as present.
const noRevision = 0

// put restores a missing hold. There are two cases:
//
//   - The hold was never put (HoldAbsent). put adds the tag to the registry.
//   - The registry has lost the hold. A worker may have to fetch the image first, so put queues the refs that
//     contain the image. The lost holds of deletions and conflicts are left to verify and the scrub.
func (r *Reconciler) put(ctx context.Context, h hold, state local.HoldState) error {
	if state == local.HoldAbsent {
		return r.Registry.Hold(ctx, h.repo, h.digest)
	}

	for _, ref := range r.refsOf(h) {
		if err := r.Registry.NoteLostHold(h.location(), h.repo, h.digest); err != nil {
			return err
		}
		r.Refs.SetAhead(ref, noRevision)
		r.Queue.Add(queue.KeyOf(ref))
	}
	return nil
}

// release removes a hold from the registry, and updates the state that refers to it.
func (p *pass) release(ctx context.Context, h hold, state local.HoldState) error {
	if err := p.releaser.ReleaseIn(ctx, h.location(), h.repo, h.digest); err != nil {
		return err
	}

	if state == local.HoldAbsent && !h.private {
		// This site had not put the hold, so delete its entry among the store's unknown holds.
		return p.Registry.Store.PutValue(h.unknownKey(), nil) // nil deletes the key
	}
	for _, ref := range p.refsOf(h) {
		// Without its hold, the content of the ref may get lost. It may be needed again, for example after a
		// period in shadow mode, so it must no longer count as present.
		p.Refs.SetAhead(ref, noRevision)
	}
	return nil
}

// refsOf returns the refs whose records contain the image of a hold.
func (r *Reconciler) refsOf(h hold) (list []catalog.Ref) {
	for _, record := range r.Desired.RecordsOfImage(r.Desired.Catalog(), h.repo, h.digest) {
		if desired.HasContent(record, h.digest) {
			list = append(list, catalog.RefOf(record))
		}
	}
	return list
}

// reportImmutable records that a rule for immutable tags prevents the release of one of this site's holds. It
// warns once for each project.
func (p *pass) reportImmutable(h hold, state local.HoldState) error {
	if state == local.HoldAbsent || state == local.HoldImmutable {
		// The hold is not this site's, or is already recorded as immutable.
		return nil
	}

	if project := p.Explainer.ProjectHere(h.repo); !p.warnedProjects[project] {
		p.warnedProjects[project] = true
		p.Events.Warning("HoldsKept", "" /* ref */, fmt.Sprintf("a rule in %s makes the tags %s* of %s immutable, "+
			"so that the content of deleted images stays: let the rule exclude these tags",
			p.Explainer.Address, registry.HoldPrefix, project))
		p.Logger.Warn("a rule for immutable tags keeps fanout-hold.* tags that are no longer needed", "repository", project)
	}
	return p.Registry.NoteImmutableHold(h.location(), h.repo, h.digest)
}

// syncTimeout limits how long syncCatalog waits for the leader.
const syncTimeout = 10 * time.Second

// syncCatalog waits until this site's catalog has everything that the group has committed so far. On a member
// that is not the leader, the record that needs a hold may be newer than the catalog. It returns false if the
// leader does not answer.
func (r *Reconciler) syncCatalog(ctx context.Context) (synced bool) {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return r.Node.Sync(ctx) == nil
}
