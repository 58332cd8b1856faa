package desired

import (
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// ReplacedImages returns the images that the groups of a rollout had for the item with this index before the rollout,
// in the order of the waves. Each image has only its digest, which is empty for the groups that lacked the tag.
func ReplacedImages(r *catalogv1.Rollout, index int) (images []*adminv1.VersionChange_Now) {
	byDigest := map[string]*adminv1.VersionChange_Now{}
	for _, g := range r.GetGroups() {
		if index >= len(g.GetBefore()) {
			continue
		}

		digest := g.GetBefore()[index]
		image := byDigest[digest]
		if image == nil {
			image = &adminv1.VersionChange_Now{Image: &adminv1.ImageVersion{Digest: digest}}
			byDigest[digest] = image
			images = append(images, image)
		}

		image.Groups++
		if wave := r.GetWaves()[g.GetWave()].GetName(); !slices.Contains(image.Waves, wave) {
			image.Waves = append(image.Waves, wave)
		}
	}
	return images
}
