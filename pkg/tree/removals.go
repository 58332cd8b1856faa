package tree

import (
	"slices"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// maxRemovals limits the removals of members that a group lists in its health.
const maxRemovals = 16

// unrevokedRemovals returns the removed members of a group whose certificates still have to be revoked. The
// group reports them upward, because only headquarters can revoke a certificate.
//
// The result has at most maxRemovals entries, the latest first. It leaves out a removal whose time is not
// stored.
func unrevokedRemovals(snap *catalog.Snapshot, group string) (out []*treev1.MemberRemoval) {
	for _, m := range snap.AllMembers() {
		if !m.GetRemoved() {
			continue
		}

		id := identity.ID{Group: group, Site: m.GetSite()}.String()
		at := m.GetRemovedAt()
		revoked := slices.ContainsFunc(snap.Access().GetRevocations(), func(r *catalogv1.Revocation) bool {
			return r.GetId() == id && r.GetAt().AsTime().After(at.AsTime())
		})
		if at != nil && !revoked {
			out = append(out, &treev1.MemberRemoval{Site: m.GetSite(), At: at})
		}
	}

	slices.SortStableFunc(out, func(a, b *treev1.MemberRemoval) int {
		return b.GetAt().AsTime().Compare(a.GetAt().AsTime())
	})
	return out[:min(len(out), maxRemovals)]
}
