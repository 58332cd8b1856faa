package audit

import (
	"cmp"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// Outcome sums up the differences of a site.
type Outcome struct {
	all, accepted uint64
	different     bool
	unknown       string // why it is not known whether it is equal
}

// Add adds a difference.
func (o *Outcome) Add(d *adminv1.Difference) {
	o.all++
	switch k := d.GetKind(); {
	case k == local.KindUnreadable, k == local.KindCatalogUnknown:
		o.unknown = cmp.Or(o.unknown, d.GetReason())
	case d.GetAccepted():
		o.accepted++
	default:
		o.different = true
	}
}

// Judge adds the state to a site's last message. A difference is more important than something unknown, and
// that is more important than an accepted difference: each asks for another decision.
func (o *Outcome) Judge(d *adminv1.VerifyDone) {
	d.Differences += o.all
	switch {
	case d.GetState() == "different":
	case o.different:
		d.State = "different"
		d.Reason = ""
	case d.GetState() == "unknown":
	case o.unknown != "":
		d.State = "unknown"
		d.Reason = o.unknown
	case o.accepted > 0:
		d.State = "accepted"
	}
}
