// Package overview reports what is known of this site and of the sites below it, as commands and the web page show it:
// the tree, where a ref is, and which pushes are not published. It also finds out what a person meant by a name.
package overview

import (
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/clusters"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Deps is what an Overview needs.
type Deps struct {
	Config    *config.Config
	Env       *env.Env
	Identity  *identity.Source // nil without TLS
	Node      *member.Member
	Router    *route.Router
	Desired   *desired.View
	Refs      *refs.Table
	Registry  *local.Registry // nil at a witness
	Store     naming.Store
	Explainer *causes.Explainer
	History   *history.History
	Clusters  *clusters.Reports
	// Compare queues a ref whose tag was found to differ.
	Compare func(catalog.Ref)
}

// Overview reports what this agent knows of its group and of the groups below.
type Overview struct {
	Deps

	// Ready asks sites whether they are ready for a rollout.
	Ready route.Poller

	served  *servedCache
	running *runningPoll
	former  lru.Cache[catalog.Ref, []formerRecord]
}

// New returns the overview of a site.
func New(deps Deps) *Overview {
	o := &Overview{Deps: deps}
	o.served = newServedCache(o.askServed)
	o.running = newRunningPoll(deps.Clusters.Ask)
	o.former = lru.New[catalog.Ref, []formerRecord](maxFormerRefs)
	return o
}

// CutOff returns the group, this one or one above it, that is attached to no parent; nil if none is, as far as is
// known.
func (o *Overview) CutOff() *treev1.CutOff { return o.Node.Roster().CutOff }

// DescribeCutOff returns what it means for the groups below that a group is attached to no parent.
func DescribeCutOff(c *treev1.CutOff) string {
	return "is attached to no parent since " + FormatTime(c.GetSince()) +
		": what headquarters has published since is not known here"
}

// WhyIncomplete returns why something that is not known here may exist, as the end of a sentence; empty if this agent
// knows everything.
func (o *Overview) WhyIncomplete() string {
	if why := o.Router.WhyNoLeader(); why != "" {
		return "; " + why + ", so " + o.Config.Site + " may know only a part of the catalog"
	}
	if c := o.CutOff(); c != nil {
		return "; " + c.GetGroup() + " " + DescribeCutOff(c)
	}
	return ""
}

// InScope reports whether a group subscribes to a repository.
func (o *Overview) InScope(group, repository string) bool {
	return o.Desired.SubscribedAt(group, repository)
}

// Fabric returns what decides about the state of refs at the sites of a view.
func (o *Overview) Fabric(view tree.HealthView) status.Fabric {
	return status.NewFabric(o.Config.Group, o.Desired, view, o.Node.OtherHistory)
}

// SitesWithoutImage returns the sites that subscribe to a ref and are not to show the image that headquarters shows, sorted.
func (o *Overview) SitesWithoutImage(ref catalog.Ref, rec *catalogv1.Record) (sites []string) {
	digest := catalog.ShownBy(rec, o.Config.Group)
	for _, h := range o.Node.Health().Sites {
		if h.GetRegistryType() != "none" && o.InScope(h.GetGroup(), ref.Repository) && catalog.ShownBy(rec, h.GetGroup()) != digest {
			sites = append(sites, h.GetSite())
		}
	}
	slices.Sort(sites)
	return sites
}

// IsSilent reports whether there is no contact with a site now.
func IsSilent(h *treev1.SiteHealth) bool { return states.OfSite(h).Silent() }

// OpenRefs returns how many refs a site does not show yet, without those that are left as they are on purpose.
func OpenRefs(h *treev1.SiteHealth) uint64 {
	return h.GetPendingTotal() - min(h.GetPendingAccepted()+h.GetPendingHeld(), h.GetPendingTotal())
}

// FormatTime returns a time as people read it.
func FormatTime(t *timestamppb.Timestamp) string {
	if t == nil {
		return "an unknown time"
	}
	return t.AsTime().UTC().Format("2006-01-02 15:04:05Z")
}
