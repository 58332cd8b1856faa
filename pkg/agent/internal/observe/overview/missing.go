package overview

import (
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// WhyMissing tells a client of this site's registry why a tag or a digest is not there; empty: nothing is known. It reads only
// memory. The client may be anonymous, so the texts are fixed: reported reasons name digests, people and other sites.
// Outside the subscription, the text does not depend on whether the tag exists.
func (o *Overview) WhyMissing(names *naming.Names, name, reference string) string {
	repo, ok := names.CatalogName(name)
	if !o.Node.Replayed() {
		return ""
	}
	snap := o.Node.Catalog()
	ref := catalog.Ref{Repository: repo, Tag: reference}
	site := "fanout site " + o.Config.Site
	if !ok { // the rules of registry.names can't be read backwards
		return site + " is not subscribed to a repository that it stores under this name, or has no record of it yet"
	}
	if demand := snap.Demand(); demand != nil && !catalog.MatchScope(demand, repo) {
		return site + " is not subscribed to a repository of this name"
	}
	if catalog.ValidDigest(reference) {
		return o.whyMissingDigest(snap, repo, reference, site)
	}
	record, listed := snap.Get(ref)
	if catalog.Tombstone(record) {
		record = nil
	}
	report := o.Refs.Coverage()
	report.Site = o.Config.Site
	report.Group = o.Config.Group
	report.State = string(states.Synced)
	v := o.Fabric(tree.HealthView{AsOf: o.Env.Now()}).AtWithReport(status.Report{Site: report, Pending: o.Refs.NextWork(ref)}, ref, record)
	switch {
	case v.Cause == status.NotSelected, record == nil && !o.Desired.SelectedAt(o.Config.Group, ref):
		return site + " is not subscribed to this tag"
	case v.Cause == status.NotKept:
		return "the tag is not among the newest ones, to which " + site + " is subscribed"
	case !listed && snap.Partial() != nil && o.Desired.Tags(snap, repo).IsFull():
		// The catalog here lacks the records of old tags, so they look like those that never existed.
		return site + " has no record of this tag: it may be mistyped, too new or too old; run 'fanoutctl why' at headquarters"
	case record == nil || v.State.Is(states.Unsubscribed, states.Expired):
		return ""
	case v.Want == "":
		return "the tag is waiting for its wave of a rollout at " + site + ", or is not promoted yet"
	case v.State.Is(states.Waiting, states.Delivering):
		return "the tag is on its way to " + site
	case v.State == states.Failed:
		return "the tag is on its way to " + site + ", but the last attempt failed; run 'fanoutctl why'"
	case v.State == states.Held:
		return "the tag is held back at " + site + "; run 'fanoutctl why'"
	}
	return ""
}

// whyMissingDigest is WhyMissing for an image in a subscribed repository.
func (o *Overview) whyMissingDigest(snap *catalog.Snapshot, repo, digest, site string) string {
	switch o.placeOf(snap, o.Config.Group, repo, digest) {
	case kept:
		return "the image is on its way to " + site + ", or is held back there; run 'fanoutctl why'"
	case leftOut:
		return "the image is not among those that " + site + " keeps"
	case unreleased:
		return "the image is waiting for its wave of a rollout at " + site + ", is not promoted yet, or was rolled back"
	case former:
		return "no tag has this image any more, so " + site + " gets it only if it is pinned"
	case unknown:
	}
	if snap.Partial() != nil {
		return site + " has no record of this digest: it may be mistyped, too new or too old; run 'fanoutctl why' at headquarters"
	}
	return ""
}

// place is what the catalog says about an image at a group. Of several records, the highest counts.
type place int

const (
	unknown    place = iota
	former           // a tag has had it
	unreleased       // it is staged, or only for other groups
	leftOut
	kept
)

func (o *Overview) placeOf(snap *catalog.Snapshot, group, repo, digest string) (best place) {
	for record := range snap.Repository(repo) {
		best = max(best, o.placeIn(record, group, digest))
	}
	if best == former && snap.Purged(repo, digest) {
		return unknown
	}
	return best
}

func (o *Overview) placeIn(record *catalogv1.Record, group, digest string) place {
	projected := catalog.Project(record, group)
	isCurrent := digest != "" && catalog.TagDigest(projected) == digest
	switch {
	case catalog.Tombstone(record), catalog.Optional(projected):
		return unknown
	case isCurrent && o.Desired.SubscribedAt(group, record.GetRepository()) && o.Desired.KeptAt(group, catalog.RefOf(record)):
		return kept
	case isCurrent:
		return leftOut
	case desired.HasContent(record, digest):
		return unreleased
	case slices.Contains(record.GetHistory(), digest):
		return former
	}
	return unknown
}

// addMisses adds to a group the reported misses that a person can end: those of published images that it does not get.
func (o *Overview) addMisses(g *adminv1.TreeGroup, sites []*treev1.SiteHealth) {
	var names []string
	for _, h := range sites {
		g.OnDemand = g.GetOnDemand() || h.GetPull().GetOnDemand()
		names = append(names, h.GetPull().GetMisses()...)
	}
	slices.Sort(names)
	g.MissedImages = slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !o.isLeftOut(g.GetGroup(), name) })
}

func (o *Overview) isLeftOut(group, name string) bool {
	snap := o.Node.Catalog()
	if repo, digest, byDigest := strings.Cut(name, "@"); byDigest {
		at := o.placeOf(snap, group, repo, digest)
		needsPin := at == former && snap.RolledBack(digest) == nil
		return at == leftOut || needsPin
	}
	repo, tag, _ := strings.Cut(name, ":")
	record, listed := snap.Get(catalog.Ref{Repository: repo, Tag: tag})
	return listed && o.placeIn(record, group, catalog.ShownBy(record, group)) == leftOut
}
