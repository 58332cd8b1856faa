package promotion

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/files/manifests"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// artifactsTimeout limits the time for reading all artifacts of a release.
const artifactsTimeout = 10 * time.Second

// CheckArtifacts returns warnings about the artifacts in a rollout that clusters could not deploy afterwards.
// An artifact is a Helm chart, or a set of Kubernetes manifests, that is stored like an image. Manifests may
// name images that a group will lack, and a chart may get a tag that Helm can't pull. A last warning names the
// artifacts that could not be read.
func (pl *Planner) CheckArtifacts(ctx context.Context, r *catalogv1.Rollout) (warnings []string) {
	if upgraderef.InRollout(r) {
		return nil // A build of fanout has only programs.
	}

	ctx, cancel := context.WithTimeout(ctx, artifactsTimeout)
	defer cancel()

	after := pl.predict(r)
	var unread []string
	var firstReason string
	for _, item := range after.items {
		found, err := pl.checkArtifact(ctx, item, after)
		warnings = append(warnings, found...)
		if err != nil {
			unread = append(unread, destinationRef(item).String())
			firstReason = cmp.Or(firstReason, pl.describeReadError(ctx, err))
		}
	}

	if len(unread) > 0 {
		warnings = append(warnings, fmt.Sprintf("Kubernetes manifests in %s were not fully checked for missing images: %s",
			phrase.List(unread, maxDetailed), firstReason))
	}
	return warnings
}

// checkArtifact returns the warnings about one item of a rollout. after predicts which images the groups will
// have after the rollout. If the item can't be read completely, checkArtifact returns an error together with
// the warnings about the part that was read.
func (pl *Planner) checkArtifact(ctx context.Context, item *catalogv1.RolloutItem, after *prediction) ([]string, error) {
	readManifest := func(digest string) ([]byte, error) {
		m, err := pl.Content.ReadManifest(ctx, item.GetSourceRepository(), digest)
		return m.Content, err
	}

	manifest, err := readManifest(item.GetTarget().GetDigest())
	if err != nil {
		return nil, err
	}
	artifact, err := manifests.ArtifactOf(manifest)
	if err != nil {
		return nil, err
	}
	if artifact.IsChart {
		return chartWarnings(item, artifact), nil
	}

	artifact, partsErr := artifact.WithParts(readManifest)
	images, layersErr := artifact.Images(func(digest string) (io.ReadCloser, error) {
		return pl.openLayer(ctx, item.GetSourceRepository(), digest)
	})
	err = cmp.Or(partsErr, layersErr)
	if len(images) == 0 {
		return nil, err
	}
	warnings := after.missingImageWarnings(ctx, destinationRef(item), images)
	return warnings, cmp.Or(err, ctx.Err())
}

// openLayer opens a whole layer in this site's registry. If the repository lacks the layer, it may try
// fanout's own repository, registry.HeldRepository, where staged content can be kept until its promotion.
func (pl *Planner) openLayer(ctx context.Context, repository, digest string) (io.ReadCloser, error) {
	if pl.Registry == nil {
		return nil, registry.ErrNotFound
	}
	const fromStart, toEnd = 0, -1
	blob, err := pl.Registry.OpenBlob(ctx, repository, digest, fromStart, toEnd)
	if pl.Registry.MayBeHeld(repository, err) {
		return pl.Registry.OpenBlob(ctx, registry.HeldRepository, digest, fromStart, toEnd)
	}
	return blob, err
}

// describeReadError explains to the user why an artifact could not be read.
func (pl *Planner) describeReadError(ctx context.Context, err error) string {
	switch {
	case pl.Registry == nil:
		return "the leader " + pl.Config.Site + " is a witness, and has no registry to read them from"
	case ctx.Err() != nil:
		return fmt.Sprintf("reading the release took more than %v", artifactsTimeout)
	}
	return wording.Of(err)
}

// chartWarnings returns a warning if a Helm chart gets a tag that is not a version, since Helm can't pull such
// a tag.
func chartWarnings(item *catalogv1.RolloutItem, chart manifests.Artifact) []string {
	isPin := catalog.PinnedDigest(item.GetTag()) != ""
	if manifests.IsChartTag(item.GetTag()) || isPin {
		return nil
	}

	command := "fanoutctl promote " + item.GetSourceRepository() + ":" + item.GetSourceTag()
	if !manifests.IsChartTag(item.GetSourceTag()) {
		command += " --as " + cmp.Or(chart.ChartTag, "VERSION")
	}
	if item.GetRepository() != item.GetSourceRepository() {
		command += " --to " + item.GetRepository()
	}

	return []string{fmt.Sprintf("%s is a Helm chart, and Helm can't pull it by the tag %s, which is no version; "+
		"promote it under its version: %s", destinationRef(item), item.GetTag(), command)}
}

// destinationRef returns the ref that gets an item's image. It may differ from the item's source ref.
func destinationRef(item *catalogv1.RolloutItem) catalog.Ref {
	return catalog.Ref{Repository: item.GetRepository(), Tag: item.GetTag()}
}
