package deliver

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
)

// rollbackArrival is how long a rollout's change of a record may take to reach a site, if it is to count as a step of
// that rollout although it leaves no release.
const rollbackArrival = 10 * time.Minute

// checkOrder returns a *refs.Wait if the tag must wait for older ones, or a chart for its images. A tag that only gets
// referrers never waits, and neither does one that a rollout moves to another image.
func (d *delivery) checkOrder() error {
	dr, digest := d.site, d.wanted.GetTarget().GetDigest()
	isChart := d.alone && refs.IsChart(d.manifests[digest])
	if !d.inOrder && !isChart || d.observed == digest {
		return nil
	}
	st, err := dr.Refs.Stored(d.ref)
	record, _ := dr.Desired.Record(d.ref)
	rollout, _ := desired.RolloutOf(record, dr.Config.Group, d.observed)
	justChanged := desired.ChangedBy(record) != "" && d.site.Env.Since(record.GetPublishedAt().AsTime()) < rollbackArrival
	again := st.Base == digest
	if err != nil || !again && (rollout != "" || justChanged) {
		return err
	}
	isPushed := rollout == "" && desired.ChangedBy(record) == ""
	if isChart && isPushed {
		if err := dr.Refs.CheckImages(d.wanted); err != nil {
			return err
		}
	}
	if !d.inOrder {
		return nil
	}
	return dr.Refs.CheckOrder(d.ref, again)
}
