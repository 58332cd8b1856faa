package deliver

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
)

// maxRolloutChangeAge is how long a rollback counts as a step of its rollout. A rollback leaves no release in
// the record, so it is recognized only by the record's publisher and time of publication.
const maxRolloutChangeAge = 10 * time.Minute

// waitsForOlderTags reports whether the tag must be put after the older tags of its repository. A registry's
// retention rules treat the last push as the newest image, so the order matters. The embedded registry has no
// such rules.
func (d *delivery) waitsForOlderTags() bool {
	return d.kind == kindTagAlone && d.deliverer.Config.Registry.Type != "embedded"
}

// checkTagOrder returns a *refs.Wait if the tag must wait for older tags. Two kinds of tags never wait:
//
//   - The tag already points to the image, which only gets new referrers.
//   - A rollout moves the tag to a new image. The image that this site has last delivered (stored.Base) does
//     not count as new.
func (d *delivery) checkTagOrder() error {
	deliverer := d.deliverer
	digest := d.wanted.GetTarget().GetDigest()
	if !d.waitsForOlderTags() || d.observed == digest {
		return nil
	}

	stored, err := deliverer.Refs.Stored(d.ref)
	if err != nil {
		return err
	}

	record, _ := deliverer.Desired.Record(d.ref)
	rollout, _ := desired.RolloutOf(record, deliverer.Config.Group, d.observed)
	justChangedByRollout := desired.ChangedBy(record) != "" &&
		deliverer.Env.Since(record.GetPublishedAt().AsTime()) < maxRolloutChangeAge
	isRolloutStep := rollout != "" || justChangedByRollout
	hadImage := stored.Base == digest
	if isRolloutStep && !hadImage {
		return nil
	}
	return deliverer.Refs.CheckOrder(d.ref, hadImage)
}

// checkChartOrder returns a *refs.Wait if the tag belongs to a pushed Helm chart that must wait for the images
// that were published before it.
func (d *delivery) checkChartOrder() error {
	digest := d.wanted.GetTarget().GetDigest()
	if d.kind != kindTagAlone || d.observed == digest || !refs.WaitsForImages(d.manifests[digest]) {
		return nil
	}

	// A rollout orders its tags by phases instead.
	record, _ := d.deliverer.Desired.Record(d.ref)
	rollout, _ := desired.RolloutOf(record, d.deliverer.Config.Group, d.observed)
	if rollout != "" || desired.ChangedBy(record) != "" {
		return nil
	}
	return d.deliverer.Refs.CheckImages(d.progress.record)
}
