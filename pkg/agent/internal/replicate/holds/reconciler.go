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

// Node is this site's member of its raft group. *tree.Node implements it.
type Node interface {
	// Roster returns the group's view of the tree, including the state of its link to headquarters.
	Roster() tree.Roster
	// Sync waits until this member's catalog has everything that the group has committed.
	Sync(context.Context) error
}

// Reconciler makes the holds in a registry match the stages of their images: it puts missing holds, and
// releases holds that are no longer needed. Each sweep calls Reconcile, which runs one pass.
//
// The store records the holds that this site has put, and the unknown holds outside registry.HeldRepository.
// An unknown hold is a hold tag that this site has not put. All other state is in memory, so a restart only
// delays a release by one pass.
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

	runLock       wait.Lock // guards the rest
	passes        uint32
	privateListed bool              // the private holds were listed since the start or the last outage
	unknown       map[hold]bool     // those that the last pass has seen, and that the store did not have
	inUse         map[string][]hold // by the reported digests that were examined
}

// pass is the state of one call of Reconcile.
type pass struct {
	*Reconciler
	holds          map[hold]holdFacts
	conflictLosers map[hold]bool   // the images that lost a conflict at any site; private is not set
	warnedProjects map[string]bool // the projects whose immutable holds were reported
	releaser       *local.Releaser
	// syncOnce and isOnlyFabricOnce cost requests, so a pass asks at most once, and only if it matters.
	syncOnce, isOnlyFabricOnce func() bool
}

// Reconcile runs one pass over the holds that are due. Anything that fails is tried again by the next call.
// afterOutage means that the registry may have changed in any way.
func (r *Reconciler) Reconcile(ctx context.Context, afterOutage bool) error {
	if err := r.runLock.Lock(ctx); err != nil {
		return err
	}
	defer r.runLock.Unlock()

	r.passes++
	r.privateListed = r.privateListed && !afterOutage
	if !desired.IsComplete(r.Desired.Catalog()) {
		return nil // it is not known what is needed
	}

	errs := []error{r.reviewInUse(ctx, afterOutage)}
	p := &pass{
		Reconciler:     r,
		holds:          map[hold]holdFacts{},
		conflictLosers: map[hold]bool{},
		warnedProjects: map[string]bool{},
		releaser:       r.Registry.Releaser(),
		syncOnce:       sync.OnceValue(func() bool { return r.syncCatalog(ctx) }),
		isOnlyFabricOnce: sync.OnceValue(func() bool {
			alone, err := r.isOnlyFabric(ctx)
			errs = append(errs, err)
			return alone
		}),
	}
	errs = append(errs, p.observe(ctx))
	stalled := map[string]bool{} // by repository. After two, the registry itself is the cause.
	// A stage takes all records of its repository, so holds are sorted by that.
	for _, h := range slices.SortedFunc(maps.Keys(p.holds), func(a, b hold) int {
		return cmp.Or(strings.Compare(a.repo, b.repo), strings.Compare(a.digest, b.digest))
	}) {
		if stalled[h.repo] || len(stalled) > 1 || ctx.Err() != nil {
			continue
		}
		err := p.reconcileHold(ctx, h)
		if errors.Is(err, registry.ErrTooMany) || errors.Is(err, registry.ErrHangs) {
			stalled[h.repo] = true
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// reconcileHold decides about one hold, and carries out the action.
func (p *pass) reconcileHold(ctx context.Context, h hold) error {
	if err := p.ensureManifestCached(ctx, h); err != nil {
		return err
	}

	facts, err := p.gatherFacts(h)
	if err == nil && decide(facts) == actionRelease { // what needs the hold may be newer than this member's catalog
		if !p.syncOnce() {
			return nil
		}
		facts, err = p.gatherFacts(h)
	}
	if err != nil {
		return err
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
	case err == nil, errors.Is(err, registry.ErrUnsupported): // in such a registry the tag stays for good
		return nil
	case errors.Is(err, registry.ErrImmutable):
		return p.reportImmutable(h, facts.state)
	}
	return fmt.Errorf("the hold of %s@%s: %w", h.repo, h.digest, err)
}

// gatherFacts returns the facts that observe has collected about a hold, completed with the needs of the
// current catalog.
func (p *pass) gatherFacts(h hold) (holdFacts, error) {
	f := p.holds[h]
	stage, err := p.Refs.StageOfHold(p.Desired.Catalog(), h.repo, h.digest, h.private)
	f.private, f.needed, f.belongsPrivate = h.private, stage.NeedsHold(), p.Refs.BelongsPrivate(stage)
	if stage == refs.InUse && p.Registry.LocationOf(h.repo, h.digest) == h.repo {
		other, err := p.Refs.StageOfHold(p.Desired.Catalog(), h.repo, h.digest, true)
		f.needsPrivateCopy = other.NeedsHold() && p.Refs.BelongsPrivate(other)
		return f, err
	}
	if f.tagStatus == tagSeenAgain && stage != refs.InUse {
		f.replaced = !h.private && p.Registry.LocationOf(h.repo, h.digest) != h.repo
		f.othersMayNeed = p.othersMayNeed(h, f.replaced)
	}
	return f, err
}

// othersMayNeed reports whether another agent may need a hold that this site has not put. replaced means that
// the image has a private hold instead.
//
// Members that share their storage with the same layout need the same holds. So each of them may release the
// holds of a member that is gone.
func (p *pass) othersMayNeed(h hold, replaced bool) bool {
	onlyWatched := !h.private && p.Desired.Shadows(h.repo)
	lostConflict := !replaced && p.conflictLosers[hold{repo: h.repo, digest: h.digest}]
	if p.Desired.SharesDifferently() || onlyWatched || lostConflict {
		return true
	}
	return !p.hasNewestCatalog() || !p.isOnlyFabricOnce()
}

// put restores a missing hold. If the hold was never put, it puts the tag itself. If the registry has lost the
// hold, it queues the refs that contain the image, because a worker may have to fetch the image first. The
// lost holds of deletions and conflicts are left to verify and the scrub.
func (r *Reconciler) put(ctx context.Context, h hold, state local.HoldState) error {
	if state == local.HoldAbsent {
		return r.Registry.Hold(ctx, h.repo, h.digest)
	}

	for _, ref := range r.refsOf(h) {
		if err := r.Registry.NoteLostHold(h.location(), h.repo, h.digest); err != nil {
			return err
		}
		r.Refs.SetAhead(ref, 0)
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
		return p.Registry.Store.PutValue(h.unknownKey(), nil)
	}
	for _, ref := range p.refsOf(h) {
		p.Refs.SetAhead(ref, 0) // after a shadow mode it may be needed again
	}
	return nil
}

// refsOf returns the refs whose records contain the image of a hold.
func (r *Reconciler) refsOf(h hold) (list []catalog.Ref) {
	for _, record := range r.Desired.Naming(r.Desired.Catalog(), h.repo, h.digest) {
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
		return nil
	}

	if project := p.Explainer.ProjectHere(h.repo); !p.warnedProjects[project] {
		p.warnedProjects[project] = true
		p.Events.Warning("HoldsKept", "", fmt.Sprintf("a rule in %s makes the tags %s* of %s immutable, "+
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
func (r *Reconciler) syncCatalog(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return r.Node.Sync(ctx) == nil
}
