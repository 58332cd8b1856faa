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

// Node is this site's member of its group.
type Node interface {
	Roster() tree.Roster
	Sync(context.Context) error
}

// Reconciler makes the holds in a registry agree with the stages of their images. The sweep calls it. The store has the
// holds of this site, and the unknown ones in teams' repositories. A restart only delays a release by a pass.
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

// pass is one call of Reconcile.
type pass struct {
	*Reconciler
	holds          map[hold]holdFacts
	conflictLosers map[hold]bool   // the images that lost a conflict at any site; private is not set
	warnedProjects map[string]bool // the projects whose immutable holds were reported
	releaser       *local.Releaser
	// syncOnce and isOnlyFabricOnce cost requests, so a pass asks at most once, and only if it matters.
	syncOnce, isOnlyFabricOnce func() bool
}

// Reconcile examines the holds that are due. What fails is tried again at the next call. afterOutage means that the registry
// may have changed in any way.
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

// reconcileHold decides about one hold, and acts.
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

// gatherFacts adds what is wanted now to what was seen of a hold.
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

// othersMayNeed reports whether another agent may need a hold that this site has not put. Members that share a storage in
// the same way need the same holds, so each removes those of one that is gone.
func (p *pass) othersMayNeed(h hold, replaced bool) bool {
	onlyWatched := !h.private && p.Desired.Shadows(h.repo)
	lostConflict := !replaced && p.conflictLosers[hold{repo: h.repo, digest: h.digest}]
	if p.Desired.SharesDifferently() || onlyWatched || lostConflict {
		return true
	}
	return !p.hasNewestCatalog() || !p.isOnlyFabricOnce()
}

// put puts a hold that was never put, or has a worker put a lost one again, since it may have to fetch the image. The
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

// refsOf returns the refs whose records have the image of a hold.
func (r *Reconciler) refsOf(h hold) (list []catalog.Ref) {
	for _, record := range r.Desired.Naming(r.Desired.Catalog(), h.repo, h.digest) {
		if desired.HasContent(record, h.digest) {
			list = append(list, catalog.RefOf(record))
		}
	}
	return list
}

// reportImmutable reports that a rule keeps a hold of this site from being removed, once for each project.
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

const syncTimeout = 10 * time.Second

// syncCatalog waits until this site's catalog has everything that was committed before: what a hold is for may be newer than the catalog
// of a member that is not the root. It returns false if the root does not answer.
func (r *Reconciler) syncCatalog(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return r.Node.Sync(ctx) == nil
}
