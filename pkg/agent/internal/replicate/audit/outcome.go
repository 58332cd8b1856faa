package audit

import (
	"cmp"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// Outcome sums up the differences of a site.
type Outcome struct {
	total, accepted uint64
	isDifferent     bool
	unknownReason   string // why it is not known whether it is equal
}

// Add adds a difference.
func (o *Outcome) Add(d *adminv1.Difference) {
	o.total++
	switch k := d.GetKind(); {
	case k == local.KindUnreadable, k == local.KindCatalogUnknown:
		o.unknownReason = cmp.Or(o.unknownReason, d.GetReason())
	case d.GetAccepted():
		o.accepted++
	default:
		o.isDifferent = true
	}
}

// ApplyTo adds the state to a site's last message. A difference is more important than something unknown, and
// that is more important than an accepted difference: each asks for another decision.
func (o *Outcome) ApplyTo(done *adminv1.VerifyDone) {
	done.Differences += o.total
	switch {
	case done.GetState() == "different":
	case o.isDifferent:
		done.State = "different"
		done.Reason = ""
	case done.GetState() == "unknown":
	case o.unknownReason != "":
		done.State = "unknown"
		done.Reason = o.unknownReason
	case o.accepted > 0:
		done.State = "accepted"
	}
}
