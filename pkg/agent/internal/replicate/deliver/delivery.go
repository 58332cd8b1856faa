package deliver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// maxPlans limits how often a delivery plans its steps. It plans again when the registry turns out to lack
// content that the store lists there.
const maxPlans = 3

// delivery is one attempt to bring an image into this site's registry.
//
// It reads the manifests of the image and of its referrers, such as signatures. It then makes a plan: the
// steps that put the blobs and manifests which the repository lacks, and last the tag or a hold. The steps are
// grouped into stages, which run one after another. A plan relies on what the store remembers. If that turns
// out to be wrong, the delivery corrects the store and plans again.
type delivery struct {
	// deliverer provides the registry, the store and the other parts of this site.
	deliverer *Deliverer

	order             // what it was asked to do
	contents          // what the image consists of
	progress progress // what has happened so far
}

// contents describes the manifests and blobs under a record. gather fills it, and all its maps are keyed by digest.
type contents struct {
	// manifests contains all manifests. Once their total size exceeds maxManifestBytes, further entries have no
	// Content, so use delivery.manifest to read one.
	manifests     map[string]registry.Manifest
	manifestBytes atomic.Int64 // the total size of the Content in manifests
	manifestSizes map[string]int64
	parsed        map[string]reconcile.Manifest // the manifests in the form that the planner needs

	blobSizes map[string]int64 // the sizes of all blobs, including foreign layers
	foreign   map[string]bool  // the blobs that are foreign layers

	// targetOf maps each manifest and blob to the digest of the image or referrer under which it was found
	// first.
	targetOf map[string]string
}

func newDelivery(deliverer *Deliverer, o order) *delivery {
	return &delivery{
		deliverer: deliverer,
		order:     o,
		contents: contents{
			manifests:     map[string]registry.Manifest{},
			manifestSizes: map[string]int64{},
			parsed:        map[string]reconcile.Manifest{},
			blobSizes:     map[string]int64{},
			targetOf:      map[string]string{},
			foreign:       map[string]bool{},
		},
		progress: progress{
			record:           o.wanted,
			repo:             o.ref.Repository,
			wrongSizeForeign: map[string]bool{},
			bytesPresent:     notPlanned,
		},
	}
}

// carryOut runs the delivery. It puts everything that the registry lacks, and then the tag or the hold.
func (d *delivery) carryOut(ctx context.Context) error {
	ctx, span := d.deliverer.startDeliverySpan(ctx, d)
	err := d.attempt(ctx)

	// If the content was meant for the private repository for holds and the registry has refused it, try again
	// in the repository of the ref, if that is allowed.
	if isPrivateHold := d.progress.repo != d.ref.Repository; err != nil && isPrivateHold {
		var fallsBack bool
		fallsBack, err = d.deliverer.Registry.ShouldFallBack(ctx, d.ref.Repository, d.wanted.GetTarget().GetDigest(), err)
		if fallsBack {
			err = d.attempt(ctx)
		}
	}

	d.endDeliverySpan(ctx, span, err)
	return err
}

// attempt reads the manifests, chooses the repository, and then puts the content.
func (d *delivery) attempt(ctx context.Context) error {
	// Adding no bytes resets the ref's byte counts if they belong to another image.
	d.deliverer.Refs.AddReceived(d.ref, d.wanted.GetTarget().GetDigest(), nil /* bytesBySite */, 0 /* saved */)

	if err := d.gather(ctx); err != nil {
		return err
	}
	if err := d.chooseLocation(ctx); err != nil {
		return err
	}
	if err := d.forgetLostIndex(ctx); err != nil {
		return err
	}
	if err := d.forgetLostReferrers(ctx); err != nil {
		return err
	}

	// Register the delivery before checking for a purge. A purge that comes after the check then waits for
	// this delivery.
	unregister := d.deliverer.Underway.add(d)
	defer unregister()
	if d.deliverer.Desired.Catalog().Purged(d.ref.Repository, d.wanted.GetTarget().GetDigest()) {
		// ErrChanged makes the agent decide again what the ref needs.
		return fmt.Errorf("%w: the image was purged", causes.ErrChanged)
	}

	err := d.runPlans(ctx)
	d.holdAfterAttempt(ctx, err)
	return d.withDamage(err)
}

// runPlans makes and runs plans until one succeeds, a new plan would not help, or maxPlans is reached.
func (d *delivery) runPlans(ctx context.Context) (err error) {
	for range maxPlans {
		err = d.runPlan(ctx)
		// If err is about a referrer or a foreign layer with a wrong size, leave that part out and run the plan
		// again, since the image works without it. Each round leaves out one more part, so this loop ends.
		for d.leaveOutWrongReferrer(err) || d.leaveOutWrongForeign(err) {
			err = d.runPlan(ctx)
		}

		err = d.asPlatformsError(err)
		planAgain := d.forgetMissing(err)
		if !planAgain {
			break
		}
	}
	return err
}

// withDamage extends err if the delivery has found a damaged blob in the registry and has failed to replace
// it. The error then names the damage, too, since a person must remove that file in any case.
func (d *delivery) withDamage(err error) error {
	_, waits := errors.AsType[*refs.Wait](err)
	_, isStopped := transfer.StopOf(err)
	if err == nil || waits || isStopped {
		return err // the delivery has not failed
	}

	damaged := d.progress.damaged.Load()
	if damaged == nil || !d.deliverer.Registry.IsSuspect(damaged.Blob) {
		return err // no blob is damaged any more
	}
	if local.IsUnrepairedDamage(err) {
		return err // the error names the damage already
	}
	return fmt.Errorf("%w; replacing it: %w", damaged, err)
}

// request returns the request for a manifest or blob. target is the digest of the image or referrer that
// contains it.
func (d *delivery) request(target, digest string) transfer.Request {
	return transfer.Request{
		Repository: d.ref.Repository,
		Tag:        d.ref.Tag,
		Revision:   d.wanted.GetRevision(),
		Root:       target,
		Digest:     digest,
	}
}

// runPlan compares the repository with the record, makes a plan, and puts the missing content stage by stage.
func (d *delivery) runPlan(ctx context.Context) error {
	if err := d.inspectRegistry(ctx); err != nil {
		return err
	}
	plan, err := d.makePlan()
	if err != nil {
		return err
	}
	if err := d.initProgress(plan); err != nil {
		return err
	}

	// The disk calls revoke if it gives the space that it has reserved for the blobs to another image.
	claimCtx, revoke := context.WithCancel(ctx)
	defer revoke()
	if plan.BytesToFetch > 0 {
		release, err := d.claimSpace(ctx, plan, revoke)
		if err != nil {
			return err
		}
		defer release()
		// Stop if an earlier refusal of the registry suggests that it would refuse these blobs, too.
		if err := cmp.Or(d.checkWritable(ctx), d.checkSpace(plan.BytesToFetch)); err != nil {
			return err
		}

		// Ask for a permit now, since any source may take long. A refusal can be ignored here: only a fetch over
		// the link requires the permit, and it asks again.
		_ = d.acquirePermit(plan.BytesToFetch)

		stop := d.startPeriodicWork(ctx, plan)
		defer stop()
	}

	if err := d.runStages(ctx, claimCtx, plan); err != nil {
		return err
	}
	if plan.BytesToFetch > 0 {
		d.deliverer.Refs.NoteStored()
	}
	d.offerAsBases()
	return nil
}

// inspectRegistry makes sure that the project exists. It then finds out which blobs the registry has, and which
// foreign layers can be left out.
func (d *delivery) inspectRegistry(ctx context.Context) error {
	if err := d.ensureProject(ctx); err != nil {
		return err
	}
	if err := d.findBlobs(ctx, d.progress.repo); err != nil {
		return err
	}
	if d.progress.otherRepo != "" { // blobs can be mounted from there
		if err := d.findBlobs(ctx, d.progress.otherRepo); err != nil {
			return err
		}
	}
	return d.findForeign(ctx)
}

// initProgress sets the byte counts of the delivery from a new plan, and reports them.
func (d *delivery) initProgress(plan reconcile.Plan) error {
	if isFirstPlan := d.progress.bytesPresent < 0; isFirstPlan {
		d.progress.bytesPresent = d.bytesPresentIn(plan)
		if err := d.countPresent(); err != nil {
			return err
		}
	}
	d.progress.bytesLeft.Store(plan.BytesToFetch)
	d.updateSaving(plan)
	d.reportBytesLeft()
	return nil
}

// startPeriodicWork regularly protects the blobs that have arrived from garbage collection, and updates the
// estimate of the remaining bytes, until stop is called.
func (d *delivery) startPeriodicWork(ctx context.Context, plan reconcile.Plan) (stop func()) {
	stopHolding := wait.Repeat(ctx, holdInterval, func() { d.holdArrived(ctx) })
	stopEstimating := wait.Repeat(ctx, savingInterval, func() {
		if d.updateSaving(plan) {
			d.reportBytesLeft()
		}
	})
	return func() {
		stopEstimating()
		stopHolding()
	}
}

// runStages runs the stages of a plan in order. claimCtx ends with ctx, or when the reserved disk space is
// revoked. That stops only the stages that fetch blobs.
func (d *delivery) runStages(ctx, claimCtx context.Context, plan reconcile.Plan) error {
	for _, stage := range plan.Stages {
		stageCtx := ctx
		if slices.ContainsFunc(stage, isFetch) {
			stageCtx = claimCtx
		}
		if err := d.runStage(stageCtx, stage); err != nil {
			wasRevoked := stageCtx.Err() != nil && ctx.Err() == nil
			if wasRevoked {
				return claimRevoked
			}
			d.noteRefusal(plan.BytesToFetch, err)
			return err
		}
		if err := d.listReferrers(ctx); err != nil {
			return err
		}
	}
	return nil
}

// runStage runs the steps of a stage concurrently. The first error cancels the other steps, with one
// exception: if a budget has stopped the link for one blob, the others continue, since they may come from a
// nearby site. The budget's error is returned at the end, unless another step has failed.
func (d *delivery) runStage(ctx context.Context, stage []reconcile.Step) error {
	stopErrs := make([]error, len(stage))
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(wait.ParallelSteps)

	for i, step := range stage {
		group.Go(func() error {
			err := d.runStep(ctx, step)
			if err == nil {
				d.deliverer.Refs.ClearRefused(d.ref)
				return nil
			}
			if _, stopped := transfer.StopOf(err); stopped {
				stopErrs[i] = err
				return nil
			}
			return err
		})
	}

	if err := group.Wait(); err != nil {
		return err
	}
	return cmp.Or(stopErrs...)
}

// makePlan returns the steps that the repository still needs. It relies on the store, and does not ask the
// registry.
func (d *delivery) makePlan() (reconcile.Plan, error) {
	repo := d.progress.repo
	marked := func(mark store.Mark) func(string) bool {
		return func(digest string) bool {
			ok, err := d.deliverer.Store.Marked(repo, mark, digest)
			return err == nil && ok
		}
	}

	return reconcile.NewPlan(d.ref, d.progress.record, d.parsed, reconcile.Have{
		Manifest: marked(store.HasManifest),
		Referrer: marked(store.Listed),
		Blob: func(digest string) bool {
			ok, err := d.deliverer.Store.HasBlob(repo, digest)
			isStored := err == nil && ok
			return isStored || d.progress.absentForeign[digest]
		},
		BlobElsewhere: func(digest string) []string {
			repos, _ := d.deliverer.Store.BlobRepositories(digest)
			// Only the first few repositories are tried for a mount, so move the most likely one to the front.
			if i := slices.Index(repos, d.deliverer.Store.Name(d.progress.otherRepo)); i > 0 {
				repos[0], repos[i] = repos[i], repos[0]
			}
			return slices.DeleteFunc(repos, func(from string) bool { return from == d.deliverer.Store.Name(repo) })
		},
	})
}

// bytesPresentIn returns the total size of the blobs that the repository already has, so that the plan neither
// mounts nor fetches them.
func (d *delivery) bytesPresentIn(plan reconcile.Plan) (n int64) {
	for digest, size := range d.blobSizes {
		if !d.progress.absentForeign[digest] {
			n += size
		}
	}

	for _, stage := range plan.Stages {
		for _, s := range stage {
			if s.Kind == reconcile.MountBlob || s.Kind == reconcile.FetchBlob {
				n -= d.blobSizes[s.Digest]
			}
		}
	}
	return n
}

// countPresent adds the bytes that the repository already had to the metric of saved transfers. It does that
// only for the first delivery of an image, and marks in the store that this delivery has begun. Content that
// later attempts find was fetched for this image, so it is no saving.
func (d *delivery) countPresent() error {
	if first, err := d.isFirstDelivery(); !first {
		return err
	}
	if err := d.deliverer.Store.MarkManifests(d.progress.repo, store.Begun, d.wanted.GetTarget().GetDigest()); err != nil {
		return err
	}
	d.deliverer.Counts.Saved.WithLabelValues(telemetry.SavedPresent).Add(float64(d.progress.bytesPresent))
	return nil
}

// isFirstDelivery reports whether this is the first delivery of the image to the repository. It returns false
// if the repository is known to have had the image, or if an earlier delivery of the image has made a plan.
func (d *delivery) isFirstDelivery() (bool, error) {
	digest := d.wanted.GetTarget().GetDigest()
	// MayHold is not about hold tags: it reports whether the store lists the manifest in the repository.
	if has, err := d.deliverer.Store.MayHold(d.progress.repo, digest); err != nil || has || d.progress.hadImage {
		return false, err
	}
	begun, err := d.deliverer.Store.Marked(d.progress.repo, store.Begun, digest)
	if err != nil {
		return false, err
	}
	return !begun, nil
}

// runStep runs one step of a plan.
func (d *delivery) runStep(ctx context.Context, step reconcile.Step) error {
	if step.Kind != reconcile.PutTag {
		d.progress.wrote.Store(true)
	}

	if step.Kind == reconcile.PutManifest || step.Kind == reconcile.PutReferrer {
		done, err := d.deliverer.ManifestLimiter.Acquire(ctx, d.manifestSizes[step.Digest])
		if err != nil {
			return err
		}
		defer done()
	}

	switch step.Kind {
	case reconcile.MountBlob, reconcile.FetchBlob:
		return d.traceBlob(ctx, step) // calls pushBlob within a span
	case reconcile.PutManifest:
		return d.putByDigest(ctx, step.Digest)
	case reconcile.PutReferrer:
		return d.putReferrer(ctx, step.Digest)
	case reconcile.PutTag:
		return d.putTarget(ctx)
	}
	return fmt.Errorf("the plan has a step of unknown kind %s", step.Kind)
}

// putTarget is the last step of a plan. It puts the image's own manifest: by its digest, under a hold or under
// the tag, depending on the kind of the order.
func (d *delivery) putTarget(ctx context.Context) error {
	switch {
	case d.kind == kindUntagged:
		return d.putByDigest(ctx, d.wanted.GetTarget().GetDigest())
	case d.kind.isHold():
		return d.putHold(ctx)
	default:
		return d.putTagWhenReady(ctx)
	}
}

// putTagWhenReady moves the tag if nothing else has to happen first. It then records in progress.served
// whether the registry serves the image by that tag.
func (d *delivery) putTagWhenReady(ctx context.Context) error {
	if err := d.restoreSignatures(ctx); err != nil {
		return err
	}
	if err := d.checkChartOrder(); err != nil {
		return err
	}
	if err := d.checkTagOrder(); err != nil {
		return err
	}
	if d.mustProve {
		if err := d.proveServed(ctx); err != nil {
			return err
		}
	}
	if err := d.beforeTag(ctx); err != nil {
		return err
	}

	ctx, span := d.deliverer.Tracer.Start(ctx, telemetry.SpanTag)
	err := d.putTag(ctx)
	d.deliverer.Tracer.EndSpan(ctx, span, d.ref, err)

	digest := d.wanted.GetTarget().GetDigest()
	d.progress.served = err == nil && d.deliverer.Registry.CheckPull(ctx, d.ref, d.ref.Tag, digest) == nil
	return err
}

// forgetMissing handles the error with which the registry refuses a manifest whose content is missing. It
// removes the whole image from the store's entries for the repository, so that the next plan checks every
// part, including the referrers. planAgain is false for any other error, and if the store can't be changed.
func (d *delivery) forgetMissing(err error) (planAgain bool) {
	if !errors.Is(err, registry.ErrBlobUnknown) || errors.As(err, new(*causes.PlatformsRefusedError)) {
		return false
	}
	return d.forgetImage(d.progress.repo) == nil
}

// forgetLostIndex removes an index and its parts from the store if the registry has lost the index, for
// example to a garbage collection or to another member's purge. The put of the index would not reveal the
// missing parts: a registry that is set up for only some platforms accepts an index without them.
func (d *delivery) forgetLostIndex(ctx context.Context) error {
	target := d.wanted.GetTarget()
	isServedAlready := d.observed == target.GetDigest()
	if d.kind.isHold() || isServedAlready || !desired.IsIndex(target) {
		return nil
	}
	if remembered, err := d.deliverer.Store.Marked(d.progress.repo, store.HasManifest, target.GetDigest()); !remembered {
		return err
	}

	_, err := d.deliverer.Registry.Resolve(ctx, d.progress.repo, target.GetDigest())
	switch {
	case errors.Is(err, registry.ErrNotFound):
		return d.forgetImage(d.progress.repo)
	case errors.Is(err, registry.ErrUnavailable):
		return err
	}
	// If anything else is wrong, the put of the index will report it.
	return nil
}

// forgetImage removes all manifests and blobs of the image from the store's entries for a repository.
func (d *delivery) forgetImage(repo string) error {
	digests := slices.Collect(maps.Keys(d.blobSizes))
	digests = slices.AppendSeq(digests, maps.Keys(d.manifestSizes))
	return d.deliverer.Store.Forget(repo, digests...)
}

// asPlatformsError converts err to a *causes.PlatformsRefusedError if the registry refused an index only
// because it lacks platforms that this site does not subscribe to. Other errors are returned unchanged.
func (d *delivery) asPlatformsError(err error) error {
	if d.deliverer.Desired.Platforms.All() || !errors.Is(err, registry.ErrBlobUnknown) {
		return err
	}
	var registryErr *registry.Error
	if !errors.As(err, &registryErr) || len(registryErr.Missing) == 0 {
		return err
	}

	// If a part of this delivery is missing, the platforms are not the only reason.
	for _, digest := range registryErr.Missing {
		_, isOwnBlob := d.blobSizes[digest]
		isOwnManifest := d.manifests[digest].Digest != ""
		if isOwnBlob || isOwnManifest {
			return err
		}
	}
	return &causes.PlatformsRefusedError{Err: err}
}
