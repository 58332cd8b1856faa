package status

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
)

// OfflineAfter is the time that a group gets to elect a root or to connect again, and a registry to restart.
const OfflineAfter = 10 * time.Second

// Offline reports whether commands may skip a site: it is unreachable, or it is a master whose registry is down, and
// not only for a moment. sites includes the members of its group.
func Offline(h *treev1.SiteHealth, sites []*treev1.SiteHealth, now time.Time) bool {
	lasts := func(since *timestamppb.Timestamp) bool { return now.Sub(since.AsTime()).Abs() >= OfflineAfter }
	if states.OfSite(h) == states.Unreachable {
		return lasts(h.GetLastContact())
	}
	return MasterDown(h, sites) && lasts(downSince(h))
}

// MasterDown reports whether a registry of headquarters fails or is read-only, while another one does its work. For
// clients, that is the same as the loss of its machine.
func MasterDown(h *treev1.SiteHealth, sites []*treev1.SiteHealth) bool {
	if downSince(h) == nil || grouppath.Parent(h.GetGroup()) != "" {
		return false
	}
	replaces := func(other *treev1.SiteHealth) bool {
		if other.GetCatchingUp() && h.GetRegistryFailingSince() == nil {
			return false // the read-only registry may still get clients
		}
		return downSince(other) == nil && !slices.Contains(other.GetSharesRegistryWith(), h.GetSite())
	}
	return workingMember(h, sites, replaces) != nil
}

// downSince returns since when a site's registry accepts no images, or nil.
func downSince(h *treev1.SiteHealth) *timestamppb.Timestamp {
	return cmp.Or(h.GetReadOnlySince(), h.GetRegistryFailingSince())
}
