package promotion

import (
	"cmp"
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Describer describes which versions rollouts replace and bring, in the responses to one request. It uses only the
// catalog and the cache of labels, so it never waits for a registry. Planner.FillLabelCache fills that cache.
//
// A Describer is not safe for concurrent use.
type Describer struct {
	planner *Planner
	// tags has the version tags of the images in the last response. The search for a tag reads a whole repository, so
	// a watch must not repeat it for each response.
	tags map[promotedImage]string
}

// promotedImage is an image that a rollout brought to a ref.
type promotedImage struct{ repository, tag, digest string }

// NewDescriber returns the Describer for one request.
func (pl *Planner) NewDescriber() *Describer { return &Describer{planner: pl} }

// List returns the versions for a list of rollouts, by ID. They are just enough for a title: the tags of each
// rollout's first item.
func (d *Describer) List(snap *catalog.Snapshot) map[string]*adminv1.RolloutVersions {
	findTag := d.newTagFinder()
	rollouts := snap.Rollouts()

	byID := map[string]*adminv1.RolloutVersions{}
	for _, r := range rollouts {
		versions := &adminv1.RolloutVersions{PreviousRelease: previousRelease(rollouts, r)}
		if len(r.GetItems()) > 0 {
			first := r.GetItems()[0]
			describe := func(digest string) *adminv1.ImageVersion {
				return &adminv1.ImageVersion{Digest: digest, Version: findTag(first, digest)}
			}
			versions.Changes = append(versions.Changes, changeOf(r, 0, describe))
		}
		byID[r.GetId()] = versions
	}
	return byID
}

// One returns the versions of all items of a rollout, with their verdicts and with the labels that are in the cache.
func (d *Describer) One(snap *catalog.Snapshot, r *catalogv1.Rollout) *adminv1.RolloutVersions {
	findTag := d.newTagFinder()

	versions := &adminv1.RolloutVersions{PreviousRelease: previousRelease(snap.Rollouts(), r)}
	for i, item := range r.GetItems() {
		change := changeOf(r, i, func(digest string) *adminv1.ImageVersion {
			// The tag comes first, since the list has only that, and since an image often inherits the label from its base.
			image, _ := d.planner.Labels.get(digest)
			image.Version = cmp.Or(findTag(item, digest), image.GetVersion())
			return image
		})
		change.Verdict = verdictOf(snap, item)
		versions.Changes = append(versions.Changes, change)
	}
	return versions
}

// newTagFinder returns the function that finds the version tags for one response. That function returns the numbered
// tag of an image that an item brings or replaces, or else the tag from which the image was promoted, or else "".
func (d *Describer) newTagFinder() func(item *catalogv1.RolloutItem, digest string) string {
	earlier := d.tags
	d.tags = map[promotedImage]string{}

	versions := d.planner.Overview.Versions()
	return func(item *catalogv1.RolloutItem, digest string) string {
		// The rollout itself says which version it brings, even if it is archived and that tag is gone.
		isPromotedImage := digest == item.GetTarget().GetDigest()
		if isPromotedImage && versionPattern.MatchString(item.GetSourceTag()) {
			return item.GetSourceTag()
		}

		key := promotedImage{item.GetRepository(), item.GetTag(), digest}
		tag, isKnown := earlier[key]
		if !isKnown {
			ref := destinationRef(item)
			tag = cmp.Or(versions.Of(ref, digest), versions.SourceTag(ref, digest))
		}
		d.tags[key] = tag
		return tag
	}
}

// changeOf returns what the item with this index changes. describe returns the description of one image.
func changeOf(r *catalogv1.Rollout, index int, describe func(digest string) *adminv1.ImageVersion) *adminv1.VersionChange {
	item := r.GetItems()[index]
	change := &adminv1.VersionChange{
		Ref: destinationRef(item).String(),
		To:  describe(item.GetTarget().GetDigest()),
		Now: desired.ReplacedImages(r, index),
	}
	for _, before := range change.GetNow() {
		before.Image = describe(before.GetImage().GetDigest())
		before.Backwards = isDowngrade(change.GetTo(), before)
	}
	return change
}

// previousRelease returns the version of the release file that was live when r started. It returns "" if r has no
// release file, or if there is no such version. rollouts must be ordered by their start.
func previousRelease(rollouts []*catalogv1.Rollout, r *catalogv1.Rollout) string {
	if r.GetRelease() == nil {
		return ""
	}

	for _, other := range slices.Backward(rollouts) {
		isSameProduct := other.GetRelease().GetName() == r.GetRelease().GetName()
		isEarlier := other.GetStarted().AsTime().Before(r.GetStarted().AsTime())
		if isSameProduct && isEarlier && other.GetPhase() == catalog.RolloutSucceeded {
			return other.GetRelease().GetVersion()
		}
	}
	return ""
}

// verdictOf returns what the verifiers of an item's destination have decided about its image.
func verdictOf(snap *catalog.Snapshot, item *catalogv1.RolloutItem) *adminv1.Verdict {
	required := snap.PolicyFor(item.GetRepository()).GetRequire()
	if len(required) == 0 {
		return &adminv1.Verdict{Result: states.VerdictNotRequired}
	}

	// The admission of an admin has no verifier.
	digest := item.GetTarget().GetDigest()
	if snap.IsAdmitted(digest, "" /* verifierName */) {
		return &adminv1.Verdict{Result: states.VerdictOverridden, Verifiers: required}
	}

	missing := slices.DeleteFunc(slices.Clone(required), func(name string) bool { return snap.IsAdmitted(digest, name) })
	if len(missing) > 0 {
		return &adminv1.Verdict{Result: states.VerdictMissing, Verifiers: missing}
	}
	return &adminv1.Verdict{Result: states.VerdictAdmitted, Verifiers: required}
}

// FillLabelCache reads the labels of the images that a rollout brings and replaces into the cache, for at most the given
// time. It leaves out the images that the cache has, and those that could not be read a moment ago. It reports whether
// any image was left to read.
func (pl *Planner) FillLabelCache(ctx context.Context, r *catalogv1.Rollout, timeout time.Duration) (hasTried bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var reading errgroup.Group
	reading.SetLimit(parallelImages)
	read := func(repository, digest string) {
		if digest == "" || !pl.Labels.isDue(digest) {
			return
		}
		hasTried = true
		reading.Go(func() error {
			// An image whose turn comes too late has not failed, so the next call reads it.
			if ctx.Err() == nil {
				pl.readImageVersion(ctx, repository, digest)
			}
			return nil
		})
	}

	for i, item := range r.GetItems() {
		read(sourceRepository(item), item.GetTarget().GetDigest())
		for _, before := range desired.ReplacedImages(r, i) {
			read(item.GetRepository(), before.GetImage().GetDigest())
		}
	}
	_ = reading.Wait() // The cache has the result of each image.
	return hasTried
}

// FollowLabels keeps reading the labels that a watch of a rollout lacks, until ctx ends. It calls onRead after each
// attempt. The first call comes even if nothing is left to read, since another request may just have filled the cache.
func (pl *Planner) FollowLabels(ctx context.Context, r *catalogv1.Rollout, onRead func()) {
	pl.FillLabelCache(ctx, r, imagesTimeout)
	onRead()

	for wait.Sleep(ctx, labelRetryInterval) {
		if pl.FillLabelCache(ctx, r, imagesTimeout) {
			onRead()
		}
	}
}
