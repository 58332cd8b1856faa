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

// StandIn returns the member whose report counts for a site that does not answer or can't use its registry, because both use
// the same one. It returns nil if there is none, or if the site needs none.
func StandIn(site *treev1.SiteHealth, group *treev1.GroupHealth, sites []*treev1.SiteHealth) *treev1.SiteHealth {
	if !states.OfSite(site).Silent() && site.GetRegistryFailingSince() == nil {
		return nil
	}
	return workingMember(site, sites, func(other *treev1.SiteHealth) bool {
		// A probe proves one storage. The site may have its own server for that, which has failed with it. A Harbor has one
		// address for its clients, however the agents reach it.
		stillServes := other.GetRegistryType() == "harbor" || hasSameServer(site, other, group)
		return stillServes && slices.Contains(other.GetSharesRegistryWith(), site.GetSite()) && !reportsOtherRegistry(site, other)
	})
}

// reportsOtherRegistry reports whether a site's last report contradicts a member that claims to share its registry. A site
// that has moved to another registry knows that before the other members do.
func reportsOtherRegistry(site, other *treev1.SiteHealth) bool {
	hasOtherURL := site.GetRegistry() != "" && site.GetRegistry() != other.GetRegistry()
	return hasOtherURL && !slices.Contains(site.GetSharesRegistryWith(), other.GetSite())
}

// hasSameServer reports whether the URLs of two members' registries lead to one server. The URL of h is taken from its group,
// since h may not have reported to this root.
func hasSameServer(site, other *treev1.SiteHealth, group *treev1.GroupHealth) bool {
	registry, err := url.Parse(other.GetRegistry())
	if err != nil {
		return false
	}
	machine, _, _ := net.SplitHostPort(other.GetFabricAddress())
	if onEachMachine := !hosts.Remote(registry.Hostname()) && hosts.Remote(machine); onEachMachine {
		return false
	}
	return slices.ContainsFunc(group.GetSites(), func(s *catalogv1.GroupSite) bool {
		return s.GetSite() == site.GetSite() && slices.Contains(s.GetRegistryUrls(), other.GetRegistry())
	})
}

// CountsInRollouts reports whether a rollout waits for a site. It does not for one that has a StandIn. Neither does it for a
// member that has joined beside the registry of another one, and has no account yet: until somebody runs 'harbor setup'
// there, each rollout would fail.
func CountsInRollouts(site *treev1.SiteHealth, group *treev1.GroupHealth, sites []*treev1.SiteHealth) bool {
	if site.GetRegistryType() == "none" || StandIn(site, group, sites) != nil {
		return false
	}
	sameServer := func(other *treev1.SiteHealth) bool { return hasSameServer(site, other, group) }
	return problem.Condition(site, cause.NoAccount) == nil || workingMember(site, sites, sameServer) == nil
}

// workingMember returns a member of a site's group that matches, answers, and can use its registry.
func workingMember(site *treev1.SiteHealth, sites []*treev1.SiteHealth, match func(*treev1.SiteHealth) bool) *treev1.SiteHealth {
	for _, other := range sites {
		if other == site || other.GetGroup() != site.GetGroup() {
			continue
		}
		if other.GetRegistryOk() && !states.OfSite(other).Silent() && match(other) {
			return other
		}
	}
	return nil
}

// DelivererProblem returns the report of the member that delivers a ref to a shared storage, if something holds that
// member up. waits is the cause that another member has reported. It returns nil if that member waits for no other.
func (f Fabric) DelivererProblem(reported *treev1.Trouble, ref catalog.Ref) *treev1.PendingRef {
	if reported.GetDeliverer() == "" {
		return nil
	}
	p := f.Reports.Pending(reported.GetDeliverer(), ref)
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
	p.Reason = working.GetReason()
	p.Trouble = working.GetTrouble()
	p.NextAttempt = working.GetNextAttempt()
	return p
}
