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

// WhyMissing returns the explanation for a client that has asked this site's registry for a tag or a digest
// that is not there. name is the repository's name in the registry, and reference is the tag or the digest. It
// returns "" if no reason is known. It reads only memory.
//
// The client may be anonymous, so the result must reveal little:
//   - The texts are fixed. The reasons in reports are not used, since they name digests, people and other sites.
//   - Outside the subscription, the text does not depend on whether the tag exists.
func (o *Overview) WhyMissing(names *naming.Names, name, reference string) string {
	repo, isKnownName := names.CatalogName(name)

	// Give no reason until the raft log is replayed, because the catalog is empty or out of date.
	if !o.Node.Replayed() {
		return ""
	}

	snap := o.Node.Catalog()
	siteText := "fanout site " + o.Config.Site
	if !isKnownName {
		// Name both possible reasons. The rules of registry.names can't be reversed, so the agent can't
		// determine which reason applies.
		return siteText + " is not subscribed to a repository that it stores under this name, or has no record of it yet"
	}

	// The demand is the set of repositories that this group has asked of its parent. It is nil at
	// headquarters.
	if demand := snap.Demand(); demand != nil && !catalog.MatchScope(demand, repo) {
		return siteText + " is not subscribed to a repository of this name"
	}

	if catalog.ValidDigest(reference) {
		return o.whyMissingDigest(snap, repo, reference, siteText)
	}
	return o.whyMissingTag(snap, catalog.Ref{Repository: repo, Tag: reference}, siteText)
}

// whyMissingTag is the part of WhyMissing for a tag in a subscribed repository. siteText names this site.
func (o *Overview) whyMissingTag(snap *catalog.Snapshot, ref catalog.Ref, siteText string) string {
	record, inCatalog := snap.Get(ref)
	if catalog.Tombstone(record) {
		record = nil // a tag that is deleted for all groups is treated as if it did not exist
	}
	verdict := o.localVerdict(ref, record)

	// First ask whether the subscription leaves the tag out. If it does not select the tag's name, the text is the
	// same whether or not the tag exists.
	switch {
	case verdict.Cause == status.NotSelected, record == nil && !o.Desired.IsSelectedAt(o.Config.Group, ref):
		return siteText + " is not subscribed to this tag"
	case verdict.Cause == status.NotKept:
		return "the tag is not among the newest ones, to which " + siteText + " is subscribed"
	}

	if !inCatalog && o.mayLackOldTags(snap, ref.Repository) {
		return siteText + " has no record of this tag: it may be mistyped, too new or too old; run 'fanoutctl why' at headquarters"
	}

	// The site should get the tag if it exists, so explain how far it has come.
	switch {
	case record == nil || verdict.State.Is(states.Unsubscribed, states.Expired):
		return ""
	case verdict.Want == "":
		// The record exists, but gives this group no image yet.
		return "the tag is waiting for its wave of a rollout at " + siteText + ", or is not promoted yet"
	case verdict.State.Is(states.Waiting, states.Delivering):
		return "the tag is on its way to " + siteText
	case verdict.State == states.Failed:
		return "the tag is on its way to " + siteText + ", but the last attempt failed; run 'fanoutctl why'"
	case verdict.State == states.Held:
		return "the tag is held back at " + siteText + "; run 'fanoutctl why'"
	}
	return ""
}

// localVerdict returns the state of a ref at this site. It evaluates the ref in the same way as "fanoutctl where",
// with a minimal report of this site. record may be nil.
func (o *Overview) localVerdict(ref catalog.Ref, record *catalogv1.Record) status.Verdict {
	report := o.Refs.Coverage()
	report.Site = o.Config.Site
	report.Group = o.Config.Group
	report.State = string(states.Synced)
	fabric := o.Fabric(tree.HealthView{AsOf: o.Env.Now()})
	return fabric.AtWithReport(status.Report{Site: report, Pending: o.Refs.NextWork(ref)}, ref, record)
}

// mayLackOldTags reports whether the catalog may have dropped the records of a repository's old tags. A partial
// catalog has only the records that the group's subscription needs. So once the group has as many tags as it keeps,
// an old tag looks like a tag that never existed.
func (o *Overview) mayLackOldTags(snap *catalog.Snapshot, repo string) bool {
	return snap.Partial() != nil && o.Desired.Tags(snap, repo).IsFull()
}

// whyMissingDigest is the part of WhyMissing for a digest in a subscribed repository. siteText names this
// site.
func (o *Overview) whyMissingDigest(snap *catalog.Snapshot, repo, digest, siteText string) string {
	switch o.imageStatusAt(snap, o.Config.Group, repo, digest) {
	case imageKept:
		return "the image is on its way to " + siteText + ", or is held back there; run 'fanoutctl why'"
	case imageLeftOut:
		return "the image is not among those that " + siteText + " keeps"
	case imageUnreleased:
		return "the image is waiting for its wave of a rollout at " + siteText + ", is not promoted yet, or was rolled back"
	case imageFormer:
		return "no tag has this image any more, so " + siteText + " gets it only if it is pinned"
	case imageUnknown:
	}

	// A partial catalog has only the records that the group needs, so the digest may exist at headquarters.
	if snap.Partial() != nil {
		return siteText + " has no record of this digest: it may be mistyped, too new or too old; run 'fanoutctl why' at headquarters"
	}
	return ""
}

// imageStatus describes whether a group should have an image, according to the catalog. If several records
// mention the image, the highest value counts.
type imageStatus int

const (
	// imageUnknown means that no record requires the image or has it in its history.
	imageUnknown imageStatus = iota
	// imageFormer means that a tag pointed to the image earlier.
	imageFormer
	// imageUnreleased means that the image is staged, or is released only to other groups.
	imageUnreleased
	// imageLeftOut means that a tag points to the image, but the group's subscription leaves that tag out.
	imageLeftOut
	// imageKept means that a tag points to the image, and the group should have that tag.
	imageKept
)

// imageStatusAt returns the status of an image at a group, according to all records of its repository.
func (o *Overview) imageStatusAt(snap *catalog.Snapshot, group, repo, digest string) (best imageStatus) {
	for record := range snap.Repository(repo) {
		best = max(best, o.imageStatusInRecord(record, group, digest))
	}
	// A pin can bring back an earlier image of a tag, but not a purged one.
	if best == imageFormer && snap.Purged(repo, digest) {
		return imageUnknown
	}
	return best
}

// imageStatusInRecord returns the status of an image at a group, according to one record.
func (o *Overview) imageStatusInRecord(record *catalogv1.Record, group, digest string) imageStatus {
	projected := catalog.Project(record, group)
	isCurrent := digest != "" && catalog.TagDigest(projected) == digest

	switch {
	case catalog.Tombstone(record), catalog.Optional(projected):
		return imageUnknown // the tag is deleted, or has expired
	case isCurrent:
		if o.Desired.IsSubscribedAt(group, record.GetRepository()) && o.Desired.IsKeptAt(group, catalog.RefOf(record)) {
			return imageKept
		}
		return imageLeftOut
	case desired.HasContent(record, digest):
		return imageUnreleased
	case slices.Contains(record.GetHistory(), digest):
		return imageFormer
	}
	return imageUnknown
}

// addMisses adds to a group the images that clients of its sites have repeatedly failed to pull. It lists only
// the misses that a person can fix: published images that the group does not get. It also sets whether a site
// of the group fetches images on demand.
func (o *Overview) addMisses(g *adminv1.TreeGroup, sites []*treev1.SiteHealth) {
	var names []string
	for _, h := range sites {
		g.OnDemand = g.GetOnDemand() || h.GetPull().GetOnDemand()
		names = append(names, h.GetPull().GetMisses()...)
	}

	slices.Sort(names)
	g.MissedImages = slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		return !o.isLeftOut(g.GetGroup(), name)
	})
}

// isLeftOut reports whether an image was published, but a group does not get it unless a person changes the
// subscription or pins the image. name is REPOSITORY:TAG or REPOSITORY@DIGEST.
func (o *Overview) isLeftOut(group, name string) bool {
	snap := o.Node.Catalog()
	if repo, digest, byDigest := strings.Cut(name, "@"); byDigest {
		image := o.imageStatusAt(snap, group, repo, digest)
		needsPin := image == imageFormer && snap.RolledBack(digest) == nil
		return image == imageLeftOut || needsPin
	}

	repo, tag, _ := strings.Cut(name, ":")
	record, inCatalog := snap.Get(catalog.Ref{Repository: repo, Tag: tag})
	if !inCatalog {
		return false
	}
	digestForGroup := catalog.ShownBy(record, group)
	return o.imageStatusInRecord(record, group, digestForGroup) == imageLeftOut
}
