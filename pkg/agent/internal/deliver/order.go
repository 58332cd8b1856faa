package deliver

import (
	"strings"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/desired"
)

// rollbackArrival is how long a rollout's change of a record may take to reach a site, if it is to count as a step of
// that rollout although it leaves no release.
const rollbackArrival = 10 * time.Minute

// waitsInLine reports whether the tag must wait for older ones: see refs.Table.WaitInLine. A tag that a rollout
// moves never waits, and neither does one that only gets referrers.
func (d *delivery) waitsInLine() bool {
	dr, digest := d.site, d.rec.GetTarget().GetDigest()
	st, err := dr.Refs.Stored(d.ref)
	if err != nil || d.ours == digest {
		return false
	}
	raw, _ := dr.Desired.Record(d.ref)
	rollout, _ := desired.RolloutOf(raw, dr.Config.Group, d.ours)
	justChanged := strings.HasPrefix(raw.GetPublishedBy(), "rollout/") &&
		time.Since(raw.GetPublishedAt().AsTime()) < rollbackArrival
	again := st.Base == digest
	return (again || rollout == "" && !justChanged) && dr.Refs.WaitInLine(d.ref, again)
}
