package audit

import (
	"cmp"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// Outcome summarizes the differences that a verification has found at one site. The zero value is ready to
// use.
type Outcome struct {
	total    uint64 // the number of all differences
	accepted uint64 // the number of differences that may stay

	// isDifferent is set if at least one difference is certain and not accepted.
	isDifferent bool
	// unknownReason explains why the site could not be compared completely. It is empty if it could.
	unknownReason string
}

// Add counts a difference.
func (o *Outcome) Add(d *adminv1.Difference) {
	o.total++

	switch kind := d.GetKind(); {
	case kind == local.KindUnreadable, kind == local.KindCatalogUnknown:
		o.unknownReason = cmp.Or(o.unknownReason, d.GetReason())
	case d.GetAccepted():
		o.accepted++
	default:
		o.isDifferent = true
	}
}

// ApplyTo adds the outcome to done, the last message of a site's verification. If several states apply, the
// most important one wins: "different" comes before "unknown", and "unknown" before "accepted".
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
