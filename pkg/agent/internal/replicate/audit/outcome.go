package audit

import (
	"cmp"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// Outcome summarizes the differences that a verification has found at one site. The zero value is ready to
// use.
type Outcome struct {
	total, accepted uint64
	isDifferent     bool
	unknownReason   string // why it is not known whether it is equal
}

// Add counts a difference.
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

// ApplyTo adds the outcome to done, the last message of a site's verification. Each state asks the operator
// for another decision, so the most important one wins: "different" comes before "unknown", and "unknown"
// before "accepted".
func (o *Outcome) ApplyTo(done *adminv1.VerifyDone) {
	done.Differences += o.total

	switch {
	case done.GetState() == "different":
		// The message already has the most important state.
	case o.isDifferent:
		done.State = "different"
		done.Reason = ""
	case done.GetState() == "unknown":
		// The message keeps its own reason.
	case o.unknownReason != "":
		done.State = "unknown"
		done.Reason = o.unknownReason
	case o.accepted > 0:
		done.State = "accepted"
	}
}
