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

// A site is offline if it does not answer, or if its registry can store nothing. Neither says anything about an image.
// Each site finds out the state of its own registry, and reports since when that fails. Nothing is stored.

// OfflineAfter is the time that a group gets to elect a root or to connect again, and a registry to restart.
const OfflineAfter = 10 * time.Second

// Offline reports whether commands and waves may skip a site: it is unreachable or its registry has an outage, and not only
// for a moment. sites includes the members of its group.
func Offline(h *treev1.SiteHealth, sites []*treev1.SiteHealth, now time.Time) bool {
	lasts := func(since *timestamppb.Timestamp) bool { return now.Sub(since.AsTime()).Abs() >= OfflineAfter }
	if states.OfSite(h) == states.Unreachable {
		return lasts(h.GetLastContact())
	}
	reporter := outageReporter(h, sites)
	return reporter != nil && lasts(downSince(reporter)) && !awaitsOtherMaster(h, sites)
}

// Outage returns why the registry of a site can store nothing. It returns nil if the registry works, or if the site does not
// answer.
func Outage(h *treev1.SiteHealth, sites []*treev1.SiteHealth) *sentence.Sentence {
	reporter := outageReporter(h, sites)
	if reporter == nil {
		return nil
	}

	condition := problem.Condition(reporter, cause.MayBeOutage()...)
	if condition == nil && reporter.GetRegistryFailingSince() != nil {
		condition = reporter.GetTrouble() // such as a wrong password
	}
	condition = cmp.Or(condition, problem.Condition(reporter, cause.NoClients))
	if condition == nil {
		return sentence.New("registry-accepts-nothing", "the registry accepts no pushes")
	}
	return causes.Summary(condition)
}

// outageReporter returns the report that shows an outage of a site's registry, or nil. Of the members that use one server, only
// the one that delivers finds out that uploads fail.
func outageReporter(h *treev1.SiteHealth, sites []*treev1.SiteHealth) *treev1.SiteHealth {
	if states.OfSite(h).Silent() {
		return nil
	}
	if downSince(h) != nil {
		return h
	}
	if len(h.GetSharesRegistryWith()) == 0 {
		return nil
	}
	return workingMember(h, sites, func(other *treev1.SiteHealth) bool {
		isSameServer := other.GetRegistryType() == "harbor" || other.GetRegistry() == h.GetRegistry()
		isShared := slices.Contains(h.GetSharesRegistryWith(), other.GetSite())
		return isShared && isSameServer && other.GetReadOnlySince() != nil
	})
}

// awaitsOtherMaster reports whether a load balancer still sends clients to a read-only registry, because the member that could
// replace it has not caught up yet.
func awaitsOtherMaster(h *treev1.SiteHealth, sites []*treev1.SiteHealth) bool {
	if h.GetRegistryFailingSince() != nil {
		return false
	}
	canReplace := func(other *treev1.SiteHealth) bool {
		return downSince(other) == nil && !slices.Contains(other.GetSharesRegistryWith(), h.GetSite())
	}
	hasReplaced := func(other *treev1.SiteHealth) bool {
		return canReplace(other) && !other.GetCatchingUp()
	}
	return workingMember(h, sites, canReplace) != nil && workingMember(h, sites, hasReplaced) == nil
}

// downSince returns since when a site's registry accepts no images, or nil.
func downSince(h *treev1.SiteHealth) *timestamppb.Timestamp {
	return cmp.Or(h.GetReadOnlySince(), h.GetRegistryFailingSince())
}
