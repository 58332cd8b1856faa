package region

import (
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// limitVersions returns the versions of the given rollouts, which must be limited to the region already. It removes
// the images that only other regions had, in place.
func limitVersions(all map[string]*adminv1.RolloutVersions, rollouts []*catalogv1.Rollout) map[string]*adminv1.RolloutVersions {
	kept := map[string]*adminv1.RolloutVersions{}
	for _, rollout := range rollouts {
		versions := all[rollout.GetId()]
		if versions == nil {
			continue
		}

		// The previous release may have gone only to other regions.
		versions.PreviousRelease = ""
		for i, change := range versions.GetChanges() {
			change.Now = withDescriptions(desired.ReplacedImages(rollout, i), change.GetNow())
		}
		kept[rollout.GetId()] = versions
	}
	return kept
}

// withDescriptions gives each of the images, which have only digests, the description that it has in described.
func withDescriptions(images, described []*adminv1.VersionChange_Now) []*adminv1.VersionChange_Now {
	for _, image := range images {
		for _, other := range described {
			if other.GetImage().GetDigest() == image.GetImage().GetDigest() {
				image.Image = other.GetImage()
				image.Backwards = other.GetBackwards()
			}
		}
	}
	return images
}
