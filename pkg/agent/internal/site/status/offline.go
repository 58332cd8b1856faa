package status

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

// A site is offline if it does not answer, or if its registry can store nothing. In both cases, a failed
// delivery is not caused by the image. Each site checks its own registry, and reports since when the registry
// has been failing. None of this is stored.

// OfflineAfter is how long an outage must last before a site counts as offline. It gives a group time to elect
// a leader or to connect again, and a registry time to restart.
const OfflineAfter = 10 * time.Second

// Offline reports whether commands and waves may skip a site. That is the case if the site has been
// unreachable, or its registry has had an outage, for at least OfflineAfter. A read-only registry is not
// skipped while the member that could replace it is still catching up. sites must include the members of the
// site's group.
func Offline(site *treev1.SiteHealth, sites []*treev1.SiteHealth, now time.Time) bool {
	hasLasted := func(since *timestamppb.Timestamp) bool { return now.Sub(since.AsTime()).Abs() >= OfflineAfter }
	if states.OfSite(site) == states.Unreachable {
		return hasLasted(site.GetLastContact())
	}

	reporter := outageReporter(site, sites)
	if reporter == nil {
		return false // the registry has no outage
	}
	return hasLasted(downSince(reporter)) && !awaitsOtherMaster(site, sites)
}

// Outage returns why the registry of a site can store nothing. It returns nil if the registry works, or if the
// site does not answer.
func Outage(site *treev1.SiteHealth, sites []*treev1.SiteHealth) *sentence.Sentence {
	reporter := outageReporter(site, sites)
	if reporter == nil {
		return nil
	}

	if condition := outageCondition(reporter); condition != nil {
		return causes.Summary(condition)
	}
	return sentence.New("registry-accepts-nothing", "the registry accepts no pushes")
}

// outageCondition returns the condition in a site's report that best explains an outage, or nil.
func outageCondition(reporter *treev1.SiteHealth) *treev1.Trouble {
	if condition := problem.Condition(reporter, cause.MayBeOutage()...); condition != nil {
		return condition
	}
	isFailing := reporter.GetRegistryFailingSince() != nil
	if isFailing && reporter.GetTrouble() != nil {
		return reporter.GetTrouble() // such as a wrong password
	}
	return problem.Condition(reporter, cause.NoClients)
}

// outageReporter returns the site whose report shows an outage of the given site's registry, or nil if there
// is no outage. That may be another member of the group: if several members use one registry server, only the
// member that delivers notices that uploads fail.
func outageReporter(site *treev1.SiteHealth, sites []*treev1.SiteHealth) *treev1.SiteHealth {
	if states.OfSite(site).IsSilent() {
		return nil
	}
	if downSince(site) != nil {
		return site
	}

	if len(site.GetSharesRegistryWith()) == 0 {
		return nil
	}
	return workingMember(site, sites, func(other *treev1.SiteHealth) bool {
		// A Harbor counts as one server, whatever URL each agent uses to reach it.
		isSameServer := other.GetRegistryType() == "harbor" || other.GetRegistry() == site.GetRegistry()
		isShared := slices.Contains(site.GetSharesRegistryWith(), other.GetSite())
		return isShared && isSameServer && other.GetReadOnlySince() != nil
	})
}

// awaitsOtherMaster reports whether a load balancer still sends clients to the read-only registry of a site. It
// does so while other members could replace the site, but all of them are still catching up. A master is a
// registry of headquarters.
func awaitsOtherMaster(site *treev1.SiteHealth, sites []*treev1.SiteHealth) bool {
	if site.GetRegistryFailingSince() != nil {
		return false // a registry that is down gets no clients in any case
	}

	canReplace := func(other *treev1.SiteHealth) bool {
		return downSince(other) == nil && !slices.Contains(other.GetSharesRegistryWith(), site.GetSite())
	}
	hasReplaced := func(other *treev1.SiteHealth) bool {
		return canReplace(other) && !other.GetCatchingUp()
	}
	anyCanReplace := workingMember(site, sites, canReplace) != nil
	anyHasReplaced := workingMember(site, sites, hasReplaced) != nil
	return anyCanReplace && !anyHasReplaced
}

// downSince returns since when a site's registry has accepted no images, or nil if it accepts them.
func downSince(site *treev1.SiteHealth) *timestamppb.Timestamp {
	return cmp.Or(site.GetReadOnlySince(), site.GetRegistryFailingSince())
}
