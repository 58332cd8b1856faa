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
// such rules. Only a tag that moves alone waits, and not one that moves together with the tags of a rollout.
func (d *delivery) waitsForOlderTags() bool {
	return d.kind == kindTagAlone && d.deliverer.Config.Registry.Type != "embedded"
}

// checkTagOrder returns a *refs.Wait if the tag must wait for older tags.
func (d *delivery) checkTagOrder() error {
	deliverer := d.deliverer
	digest := d.wanted.GetTarget().GetDigest()
	if !d.waitsForOlderTags() {
		return nil
	}
	if d.observed == digest {
		return nil // the tag already points to the image, which only gets new referrers
	}

	stored, err := deliverer.Refs.Stored(d.ref)
	if err != nil {
		return err
	}

	// stored.Base is the image that this site has last delivered. If that is the wanted one, the tag is only being
	// put back.
	isPutBack := stored.Base == digest
	if d.isRolloutStep() && !isPutBack {
		return nil // a rollout's new image never waits
	}
	return deliverer.Refs.CheckOrder(d.ref, isPutBack)
}

// isRolloutStep reports whether the tag moves for a rollout, or for a recent rollback.
func (d *delivery) isRolloutStep() bool {
	record, _ := d.deliverer.Desired.Record(d.ref)
	if rollout, _ := desired.RolloutOf(record, d.deliverer.Config.Group, d.observed); rollout != "" {
		return true
	}
	wasChangedByRollout := desired.ChangedBy(record) != ""
	return wasChangedByRollout && d.deliverer.Env.Since(record.GetPublishedAt().AsTime()) < maxRolloutChangeAge
}

// checkChartOrder returns a *refs.Wait if the tag belongs to a pushed Helm chart that must wait for the images
// that were published before it.
func (d *delivery) checkChartOrder() error {
	digest := d.wanted.GetTarget().GetDigest()
	isServedAlready := d.observed == digest
	if d.kind != kindTagAlone || isServedAlready || !refs.WaitsForImages(d.manifests[digest]) {
		return nil
	}

	// A rollout has its own order of images and charts: see the type phase.
	record, _ := d.deliverer.Desired.Record(d.ref)
	rollout, _ := desired.RolloutOf(record, d.deliverer.Config.Group, d.observed)
	if rollout != "" || desired.ChangedBy(record) != "" {
		return nil
	}
	return d.deliverer.Refs.CheckImages(d.progress.record)
}
