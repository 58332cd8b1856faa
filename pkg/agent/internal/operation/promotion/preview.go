package promotion

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/catalog"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// imagesTimeout limits the time for reading the labels of all images of a rollout. An image that is not
	// read in time is displayed by its digest.
	imagesTimeout = 10 * time.Second
	// parallelImages is the number of images whose labels are read at the same time.
	parallelImages = 16
	// maxDetailed is the largest number of refs or groups that a warning names.
	maxDetailed = 5
)

// servedImage is the image that some groups serve before an item is promoted. The preview compares the new
// image with it. There are two cases:
//
//   - The groups have the item's ref, such as web:live. digest is the image of that ref, and tag is empty.
//   - The ref is new, such as web:1.5. digest and tag are those of the repository's newest tag, such as 1.4.
//
// Both are empty if the groups serve no tag of the repository.
type servedImage struct{ digest, tag string }

// Preview completes the response to a dry run. It adds the images that the waves serve now, whether the sites
// are ready, and warnings.
func (pl *Planner) Preview(ctx context.Context, resp *adminv1.StartRolloutResponse, user string) {
	if upgraderef.InRollout(resp.GetRollout()) {
		pl.previewUpgrade(ctx, resp)
		return
	}

	var reading sync.WaitGroup
	reading.Go(func() { resp.Versions = pl.Versions(ctx, resp.GetRollout()) })
	var artifactWarnings []string
	reading.Go(func() { artifactWarnings = pl.CheckArtifacts(ctx, resp.GetRollout()) })
	resp.Preflight = pl.Preflight(ctx, resp.GetRollout(), user)
	reading.Wait()

	resp.Warnings = append(resp.Warnings, artifactWarnings...)
	resp.Warnings = append(resp.Warnings, downgradeWarnings(resp.GetVersions())...)
	resp.Warnings = append(resp.Warnings, aheadOfWaveWarnings(pl.Node.Catalog(), resp.GetRollout(), pl.Config.Group)...)
	previewCanaries(resp, pl.Node.Catalog().Level(), pl.subscribes)
	if pl.isAllInShadowMode(resp.GetRollout()) {
		resp.Warnings = append(resp.Warnings, "this changes no registry: all its sites are in shadow mode")
	}
}

// Versions describes for each ref of a rollout which images the waves serve now (the field Now), and which
// image they would get (the field To). It also marks the downgrades.
func (pl *Planner) Versions(ctx context.Context, r *catalogv1.Rollout) []*adminv1.VersionChange {
	items := slices.Concat(r.GetItems(), r.GetUnchanged())
	changes := pl.readVersions(ctx, r, items)

	snap := pl.Node.Catalog()
	tags := pl.Overview.Versions()
	for i, change := range changes {
		change.Verdict = verdictOf(snap, items[i])
		useTagsAsVersions(change, items[i], tags)
		for _, current := range change.GetNow() {
			current.Backwards = isDowngrade(change.GetTo(), current)
		}
	}
	return changes
}

// readVersions returns a change for each item, with the labels of the new image and of the current ones. It
// reads the images concurrently.
func (pl *Planner) readVersions(
	ctx context.Context, r *catalogv1.Rollout, items []*catalogv1.RolloutItem,
) []*adminv1.VersionChange {
	ctx, cancel := context.WithTimeout(ctx, imagesTimeout)
	defer cancel()

	var g errgroup.Group
	g.SetLimit(parallelImages)
	changes := make([]*adminv1.VersionChange, len(items))
	for i, item := range items {
		change := pl.currentImages(r, item)
		changes[i] = change
		g.Go(func() error {
			change.To = pl.readImageVersion(ctx, sourceRepository(item), item.GetTarget().GetDigest())
			return nil
		})
		for _, current := range change.GetNow() {
			if digest := current.GetImage().GetDigest(); digest != "" {
				g.Go(func() error {
					current.Image = pl.readImageVersion(ctx, item.GetRepository(), digest)
					return nil
				})
			}
		}
	}
	_ = g.Wait() // labels that can't be read are left out
	return changes
}

// sourceRepository returns the repository in which headquarters has the image of an item.
func sourceRepository(item *catalogv1.RolloutItem) string {
	return cmp.Or(item.GetSourceRepository(), item.GetRepository())
}

// useTagsAsVersions names each image of a change by its numbered tag, as the rollout's title will. An image without one
// keeps its version label. If it has none, it gets the tag from which it is or was promoted.
func useTagsAsVersions(change *adminv1.VersionChange, item *catalogv1.RolloutItem, tags *overview.Versions) {
	switch {
	case versionPattern.MatchString(item.GetSourceTag()):
		change.To.Version = item.GetSourceTag()
	case item.GetSourceTag() != item.GetTag(): // "latest" alone gives no version
		change.To.Version = cmp.Or(change.GetTo().GetVersion(), item.GetSourceTag())
	}

	ref := destinationRef(item)
	for _, current := range change.GetNow() {
		image := current.GetImage()
		image.Version = cmp.Or(tags.Of(ref, image.GetDigest()), image.GetVersion(), tags.SourceTag(ref, image.GetDigest()))
	}
}

// isDowngrade reports whether it is a downgrade to replace the image current with the image next.
func isDowngrade(next *adminv1.ImageVersion, current *adminv1.VersionChange_Now) bool {
	if !isOlder(next, withTagAsVersion(current.GetImage(), current.GetTag())) {
		return false
	}
	// current has a tag only if it is served under another tag than the promoted one. Both images then stay.
	// That is no downgrade if next was built later, like a fix 1.4.7 next to 2.0.0.
	bothStay := current.GetTag() != ""
	isFixOfOlderVersion := bothStay && isBuiltLater(next, current.GetImage())
	return !isFixOfOlderVersion
}

// withTagAsVersion returns a copy of v for comparisons, in which tag is the version if the image has no
// version label.
func withTagAsVersion(v *adminv1.ImageVersion, tag string) *adminv1.ImageVersion {
	return &adminv1.ImageVersion{Digest: v.GetDigest(), Version: cmp.Or(v.GetVersion(), tag), Created: v.GetCreated()}
}

// currentImages returns the images that the groups of a rollout serve before an item is promoted, each with
// its waves and its number of groups. It leaves out the groups that do not subscribe to the item's repository.
func (pl *Planner) currentImages(r *catalogv1.Rollout, item *catalogv1.RolloutItem) *adminv1.VersionChange {
	snap := pl.Node.Catalog()
	ref := destinationRef(item)
	rec, _ := snap.Get(ref)
	tags := overview.Newest(snap.Repository(ref.Repository))

	change := &adminv1.VersionChange{Ref: ref.String()}
	found := map[servedImage]*adminv1.VersionChange_Now{}
	for _, g := range r.GetGroups() { // in the order of the waves
		if !pl.Overview.Subscribes(g.GetGroup(), ref.Repository) {
			continue
		}

		served := servedImage{digest: catalog.ShownBy(rec, g.GetGroup())}
		if served.digest == "" {
			served = newestTag(tags, g.GetGroup())
		}

		current := found[served]
		if current == nil {
			current = &adminv1.VersionChange_Now{Image: &adminv1.ImageVersion{Digest: served.digest}, Tag: served.tag}
			found[served] = current
			change.Now = append(change.Now, current)
		}
		if wave := r.GetWaves()[g.GetWave()].GetName(); !slices.Contains(current.GetWaves(), wave) {
			current.Waves = append(current.Waves, wave)
		}
		current.Groups++
	}
	return change
}

// newestTag returns the newest tag that a group serves, with its image. tags must be ordered from new to old.
// It skips signatures, pins, and pushes at headquarters that wait for a promotion.
func newestTag(tags []*catalogv1.Record, group string) servedImage {
	for _, rec := range tags {
		if isOrdinaryTag := catalog.IsRelease(rec.GetTag()); !isOrdinaryTag {
			continue
		}
		if digest := catalog.ShownBy(rec, group); digest != "" && !isOnlyPushed(rec, group) {
			return servedImage{digest, rec.GetTag()}
		}
	}
	return servedImage{}
}

// isOnlyPushed reports whether a group has the image of a record through a push, while other groups wait for
// its promotion.
//
// The last entry in the record's Releases that names the group decides which image the group gets. An entry
// without a rollout comes from a push to a staged repository.
func isOnlyPushed(rec *catalogv1.Record, group string) bool {
	for _, rel := range slices.Backward(rec.GetReleases()) {
		if slices.Contains(rel.GetGroups(), group) {
			return rel.GetRollout() == ""
		}
	}
	return false
}

// aheadOfWaveWarnings returns a warning if a push has already moved tags at headquarters, although the plan
// lets other groups test the release first. A new tag needs no warning, since no server pulls it yet.
func aheadOfWaveWarnings(snap *catalog.Snapshot, r *catalogv1.Rollout, headquarters string) []string {
	goesFirst := func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == headquarters && g.GetWave() == 0 }
	if slices.ContainsFunc(r.GetGroups(), goesFirst) {
		return nil
	}

	var moved []string
	for _, item := range r.GetItems() {
		ref := destinationRef(item)
		digest := item.GetTarget().GetDigest()
		rec, _ := snap.Get(ref)
		isServedThroughPush := isOnlyPushed(rec, headquarters) && catalog.ShownBy(rec, headquarters) == digest
		if isServedThroughPush && anyServesOtherImage(r.GetGroups(), rec, digest) {
			moved = append(moved, ref.String())
		}
	}

	if len(moved) == 0 {
		return nil
	}
	return []string{"the push has already moved " + phrase.List(moved, maxDetailed) + " at headquarters, so servers that " +
		"pull there wait for no wave; to avoid that, push another tag and promote it with --as"}
}

// anyServesOtherImage reports whether one of the groups has a record's tag, but not with the given digest. The
// tag is then not new.
func anyServesOtherImage(groups []*catalogv1.RolloutGroup, rec *catalogv1.Record, digest string) bool {
	return slices.ContainsFunc(groups, func(g *catalogv1.RolloutGroup) bool {
		served := catalog.ShownBy(rec, g.GetGroup())
		return served != "" && served != digest
	})
}

// downgradeWarnings returns a warning about the refs that would go back to an older image. It returns nil if
// there are no such refs.
func downgradeWarnings(changes []*adminv1.VersionChange) []string {
	var downgrades []string
	for _, c := range changes {
		for _, now := range c.GetNow() {
			if now.GetBackwards() {
				downgrades = append(downgrades,
					fmt.Sprintf("%s from %s to %s", c.GetRef(), versionName(now.GetImage()), versionName(c.GetTo())))
				break
			}
		}
	}

	if len(downgrades) == 0 {
		return nil
	}
	return []string{"this goes back to older images: " + phrase.List(downgrades, maxDetailed)}
}

// versionName returns a name for an image in messages: its version, or else its build time, or else its short
// digest.
func versionName(v *adminv1.ImageVersion) string {
	if v.GetVersion() != "" {
		return v.GetVersion()
	}
	if v.GetCreated() != nil {
		return "the build of " + v.GetCreated().AsTime().UTC().Format("2006-01-02 15:04Z")
	}
	return digests.Short(v.GetDigest())
}
