// Package overview builds the views of this site and of the sites below it that commands and the web page
// display: the tree of groups, the state of a ref at each site, and the pushes that are not published. It also
// resolves the names that a person has typed or pasted to the names in the catalog.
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

// Deps contains the parts of the agent that an Overview uses.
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

	// Compare queues a ref, so that its tag in this site's registry is compared with the catalog. It is called
	// when the tag was found to differ.
	Compare func(catalog.Ref)
}

// Overview answers questions about this agent's group and the groups below it. Most answers are computed from
// the catalog and from the last reports of the sites.
type Overview struct {
	Deps

	// Ready asks sites whether they are ready for a rollout.
	Ready route.Poller

	// served caches the answers of sites about the images that their registries serve.
	served *servedCache
	// running caches the answers of groups about the images that their clusters run.
	running *runningPoll
	// former contains records that were replaced recently. See former_records.go.
	former lru.Cache[catalog.Ref, []formerRecord]

	boards boardCache
	// productRollouts caches the rollouts of release files, by their IDs.
	productRollouts lru.Cache[string, *productRollout]
}

// New returns the overview of a site.
func New(deps Deps) *Overview {
	o := &Overview{Deps: deps}
	o.served = newServedCache(o.AskServed)
	o.running = newRunningPoll(deps.Clusters.Ask)
	o.former = lru.New[catalog.Ref, []formerRecord](maxFormerRefs)
	o.productRollouts = lru.New[string, *productRollout](maxProductRollouts)
	return o
}

// CutOff returns the group that is attached to no parent, if that is this group or a group above it. It
// returns nil if no such group is known.
func (o *Overview) CutOff() *treev1.CutOff { return o.Node.Roster().CutOff }

// DescribeCutOff returns the text that explains a cut-off to the groups below it. The text follows the name of
// the group that is cut off.
func DescribeCutOff(c *treev1.CutOff) string {
	return "is attached to no parent since " + FormatTime(c.GetSince()) +
		": what headquarters has published since is not known here"
}

// WhyIncomplete returns why this agent's catalog may be incomplete, as a text to append to a message that
// something was not found. It returns "" if there is no such reason.
func (o *Overview) WhyIncomplete() string {
	if why := o.Router.WhyNoLeader(); why != "" {
		return "; " + why + ", so " + o.Config.Site + " may know only a part of the catalog"
	}
	if c := o.CutOff(); c != nil {
		return "; " + c.GetGroup() + " " + DescribeCutOff(c)
	}
	return ""
}

// Subscribes reports whether a group subscribes to a repository.
func (o *Overview) Subscribes(group, repository string) bool {
	return o.Desired.IsSubscribedAt(group, repository)
}

// Fabric returns the status.Fabric that computes the state of refs at the sites of a view.
func (o *Overview) Fabric(view tree.HealthView) status.Fabric {
	return status.NewFabric(o.Config.Group, o.Desired, view, o.Node.HasOtherHistory)
}

// SitesWithoutImage returns the sorted names of the sites that subscribe to a ref's repository, but should
// serve another image under the tag than this agent's group does, or no image. That happens while an image is
// staged or rolled out.
func (o *Overview) SitesWithoutImage(ref catalog.Ref, rec *catalogv1.Record) (sites []string) {
	digest := catalog.ShownBy(rec, o.Config.Group)
	for _, h := range o.Node.Health().Sites {
		if isWitness(h) || !o.Subscribes(h.GetGroup(), ref.Repository) {
			continue
		}
		if catalog.ShownBy(rec, h.GetGroup()) != digest {
			sites = append(sites, h.GetSite())
		}
	}
	slices.Sort(sites)
	return sites
}

// isWitness reports whether a site is a witness, which votes in its group but has no registry.
func isWitness(h *treev1.SiteHealth) bool { return h.GetRegistryType() == "none" }

// IsSilent reports whether there is no contact with a site now.
func IsSilent(h *treev1.SiteHealth) bool { return states.OfSite(h).IsSilent() }

// OpenRefs returns the number of refs that are pending at a site. It does not count the accepted and the held
// refs, which are left as they are on purpose.
func OpenRefs(h *treev1.SiteHealth) uint64 {
	leftOnPurpose := h.GetPendingAccepted() + h.GetPendingHeld()
	if leftOnPurpose > h.GetPendingTotal() {
		return 0
	}
	return h.GetPendingTotal() - leftOnPurpose
}

// FormatTime formats a time in UTC for a message to a person. t may be nil.
func FormatTime(t *timestamppb.Timestamp) string {
	if t == nil {
		return "an unknown time"
	}
	return t.AsTime().UTC().Format("2006-01-02 15:04:05Z")
}
