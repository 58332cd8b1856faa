package status

import (
	"slices"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// StandIn returns the member whose report counts for a site that does not answer, because it uses the same registry. It
// returns nil if there is none, or if the site answers. An embedded registry has none, since it ends with its agent.
func StandIn(h *treev1.SiteHealth, sites []*treev1.SiteHealth) *treev1.SiteHealth {
	if !states.OfSite(h).Silent() {
		return nil
	}
	for _, other := range sites {
		shares := slices.Contains(other.GetSharesRegistryWith(), h.GetSite()) && other.GetGroup() == h.GetGroup()
		if shares && !states.OfSite(other).Silent() && other.GetRegistryType() != "embedded" {
			return other
		}
	}
	return nil
}

// DelivererProblem returns the report of the member that delivers a ref to a shared storage, if something holds that
// member up. waits is the cause that another member has reported. It returns nil if that member waits for no other.
func (f Fabric) DelivererProblem(waits *treev1.Trouble, ref catalog.Ref) *treev1.PendingRef {
	if waits.GetDeliverer() == "" {
		return nil
	}
	p := f.Reports.Pending(waits.GetDeliverer(), ref)
	if p.GetTrouble().GetSummary() == "" || p.GetTrouble().GetDeliverer() != "" {
		return nil
	}
	return p
}

// withDelivererProblem gives the report of a member that only waits the reason of the member that does the work.
func (f Fabric) withDelivererProblem(waiting *treev1.PendingRef, ref catalog.Ref) *treev1.PendingRef {
	working := f.DelivererProblem(waiting.GetTrouble(), ref)
	if working == nil {
		return waiting
	}
	p := proto.CloneOf(waiting)
	p.Reason, p.Trouble, p.NextAttempt = working.GetReason(), working.GetTrouble(), working.GetNextAttempt()
	return p
}
