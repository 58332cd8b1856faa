package status

import (
	"net"
	"net/url"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// StandIn returns the member whose report counts in place of the given site's report. A site needs a stand-in
// if it does not answer or can't use its registry. Another member qualifies if it works, and uses the same
// registry. StandIn returns nil if the site needs no stand-in, or has none.
func StandIn(site *treev1.SiteHealth, group *treev1.GroupHealth, sites []*treev1.SiteHealth) *treev1.SiteHealth {
	needsStandIn := states.OfSite(site).IsSilent() || site.GetRegistryFailingSince() != nil
	if !needsStandIn {
		return nil
	}

	return workingMember(site, sites, func(other *treev1.SiteHealth) bool {
		// The other member must use the same registry server, and not only the same storage. A separate server
		// may have failed together with the site. A Harbor always counts as the same server, since it has one
		// address for its clients.
		stillServes := other.GetRegistryType() == "harbor" || hasSameServer(site, other, group)
		claimsToShare := slices.Contains(other.GetSharesRegistryWith(), site.GetSite())
		return stillServes && claimsToShare && !reportsOtherRegistry(site, other)
	})
}

// reportsOtherRegistry reports whether the last report of site shows that it does not share the registry of
// other. It overrules the claim of other: a site that has moved to another registry reports that before the
// other members notice it.
func reportsOtherRegistry(site, other *treev1.SiteHealth) bool {
	hasOtherURL := site.GetRegistry() != "" && site.GetRegistry() != other.GetRegistry()
	return hasOtherURL && !slices.Contains(site.GetSharesRegistryWith(), other.GetSite())
}

// hasSameServer reports whether the registry URLs of two members lead to the same server. The URLs of site are
// taken from the report of its group, since site itself may not have reported to this leader.
func hasSameServer(site, other *treev1.SiteHealth, group *treev1.GroupHealth) bool {
	registry, err := url.Parse(other.GetRegistry())
	if err != nil {
		return false
	}

	// A local URL such as localhost leads to another server on each machine. So equal local URLs prove nothing,
	// unless the fabric address of other is local, too. The members then run on one machine.
	machine, _, _ := net.SplitHostPort(other.GetFabricAddress())
	isLocalURL := !hosts.IsRemote(registry.Hostname())
	if isLocalURL && hosts.IsRemote(machine) {
		return false
	}

	return slices.ContainsFunc(group.GetSites(), func(s *catalogv1.GroupSite) bool {
		return s.GetSite() == site.GetSite() && slices.Contains(s.GetRegistryUrls(), other.GetRegistry())
	})
}

// CountsInRollouts reports whether a rollout waits for a site. A rollout does not wait for:
//
//   - a site without a registry;
//   - a site that has a StandIn;
//   - a member that uses the registry of another member, and has no account there yet. Otherwise each rollout would fail
//     until somebody runs "harbor setup" at that member.
func CountsInRollouts(site *treev1.SiteHealth, group *treev1.GroupHealth, sites []*treev1.SiteHealth) bool {
	if site.GetRegistryType() == "none" || StandIn(site, group, sites) != nil {
		return false
	}

	if problem.Condition(site, cause.NoAccount) == nil {
		return true
	}

	// The site has no account. It counts only if no working member uses its registry.
	sameServer := func(other *treev1.SiteHealth) bool { return hasSameServer(site, other, group) }
	return workingMember(site, sites, sameServer) == nil
}

// workingMember returns another member of a site's group that answers, can use its registry, and satisfies
// match. It returns nil if there is none.
func workingMember(
	site *treev1.SiteHealth, sites []*treev1.SiteHealth, match func(*treev1.SiteHealth) bool,
) *treev1.SiteHealth {
	for _, other := range sites {
		if other == site || other.GetGroup() != site.GetGroup() {
			continue
		}
		if other.GetRegistryOk() && !states.OfSite(other).IsSilent() && match(other) {
			return other
		}
	}
	return nil
}

// DelivererProblem explains why a member waits for another member, the deliverer, which delivers a ref to
// their shared storage. reported is the cause that the waiting member has reported. The result is the
// deliverer's report of the ref. It is nil if reported names no deliverer, or if the deliverer has no problem
// of its own.
func (f Fabric) DelivererProblem(reported *treev1.Trouble, ref catalog.Ref) *treev1.PendingRef {
	if reported.GetDeliverer() == "" {
		return nil
	}

	p := f.Reports.Pending(reported.GetDeliverer(), ref)
	if p.GetTrouble().GetSummary() == "" {
		return nil // the deliverer reports no problem
	}
	if p.GetTrouble().GetDeliverer() != "" {
		return nil // the deliverer only waits for another member itself
	}
	return p
}

// withDelivererProblem returns the report of a member that waits for another member, with the reason and the
// problem of that other member. It returns waiting unchanged if DelivererProblem finds nothing.
func (f Fabric) withDelivererProblem(waiting *treev1.PendingRef, ref catalog.Ref) *treev1.PendingRef {
	delivering := f.DelivererProblem(waiting.GetTrouble(), ref)
	if delivering == nil {
		return waiting
	}

	p := proto.CloneOf(waiting)
	p.Reason = delivering.GetReason()
	p.Trouble = delivering.GetTrouble()
	p.NextAttempt = delivering.GetNextAttempt()
	return p
}
