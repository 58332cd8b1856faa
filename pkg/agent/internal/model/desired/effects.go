package desired

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file predicts what new Group documents would change at the groups below headquarters, before the
// documents are applied. A Group document is a setting at headquarters that sets the subscription of some
// groups.
//
// Three fields of a catalogv1.Group decide which tags the group has. Demand is the set of repositories that it
// asks for. Keep is how many of the newest images it keeps in each, or 0 for all. KeepRule has its filter of
// tags, and determines whether it also keeps the live releases.

const (
	// maxComparedRecords bounds the work of one call of Effects. Once it has compared more records, it skips
	// the remaining groups.
	maxComparedRecords = 2_000_000
	// maxMeasuredImages limits the number of images whose blobs one call of Effects looks up.
	maxMeasuredImages = 5000
)

// Effect describes what new settings would change at each of some groups.
type Effect struct {
	Groups []string
	// Fetched and Removed are the numbers of tags that a group would fetch and remove.
	Fetched, Removed uint64
	// Unfollowed is the number of tags that would stay in the registry, but no longer follow headquarters.
	Unfollowed uint64
	// Bytes is the total size of the blobs that a group would fetch. It is 0 if the size is unknown.
	Bytes int64
	// Loss describes why the removals would wait for approval. It is nil if they would not wait.
	Loss *Loss
}

// Effects compares the tags that the groups below headquarters have now with the tags that they would have with
// the Group documents in next. blobs must return the blobs of a record's image.
//
// Groups share one Effect if their old settings, their new settings and their grants are all equal. It is
// computed for the first of them. Groups at which nothing would change are left out. skipped lists the groups
// that were not compared because maxComparedRecords was reached.
func Effects(
	snap *catalog.Snapshot, next *catalogv1.GroupConfigs, blobs func(*catalogv1.Record) []*catalogv1.Descriptor,
) (effects []*Effect, skipped []string) {
	before := slices.Collect(snap.Groups())
	after := groupsWithConfigs(snap, next)

	effectByKey := map[string]*Effect{}
	comparedRecords := 0
	comparer := comparison{snap: snap, blobs: blobs}
	for _, oldGroup := range before {
		path := oldGroup.GetPath()
		newGroup := after[path]
		oldSettings := subscriptionKey(oldGroup)
		newSettings := subscriptionKey(newGroup)
		// The key includes the grants, because a group follows only the repositories that are granted to it.
		key := fmt.Sprint(oldSettings, newSettings, catalog.Granted(snap.Access(), path))

		effect := effectByKey[key]
		switch {
		case oldSettings == newSettings:
			// Nothing changes for this group.
		case effect != nil:
			effect.Groups = append(effect.Groups, path)
		case comparedRecords > maxComparedRecords:
			skipped = append(skipped, path)
		default:
			effect = comparer.effect(oldGroup, newGroup)
			comparedRecords += snap.Len()
			effectByKey[key] = effect
			if effect.Fetched+effect.Removed+effect.Unfollowed > 0 {
				effects = append(effects, effect)
			}
		}
	}
	return effects, skipped
}

// subscriptionKey returns a text that is equal for groups which select the same repositories and tags.
func subscriptionKey(g *catalogv1.Group) string {
	return fmt.Sprint(g.GetDemand(), g.GetKeep(), g.GetKeepRule())
}

// groupsWithConfigs returns the groups below headquarters, by path, as they would report themselves if the Group
// documents in next applied.
func groupsWithConfigs(snap *catalog.Snapshot, next *catalogv1.GroupConfigs) map[string]*catalogv1.Group {
	groups := map[string]*catalogv1.Group{}
	demandsBelow := map[string][]*catalogv1.Scope{} // the demands of each group's children

	// The demand of a group includes the demands of its children. So go backward, which visits the children
	// before their parent.
	for _, g := range slices.Backward(slices.Collect(snap.Groups())) {
		g = proto.CloneOf(g)

		// Own has the values that the group's own configuration sets. A group that does not report them is too
		// old to obey Group documents.
		if g.Own != nil {
			applySubscription(g, next)
		}

		// Add the demands of the children, and cut the result down to what headquarters grants to the group.
		// The Union of a single scope puts it into canonical form, so that equal demands get the same
		// subscriptionKey.
		requested := catalog.Union(append(demandsBelow[g.Path], g.Demand)...)
		g.Demand = catalog.Union(snap.Cut(g.Path, requested))
		groups[g.Path] = g

		parent := grouppath.Parent(g.Path)
		demandsBelow[parent] = append(demandsBelow[parent], g.Demand)
	}
	return groups
}

// applySubscription sets the Demand, Keep and KeepRule of g to what its own subscription would be with the Group
// documents in next.
func applySubscription(g *catalogv1.Group, next *catalogv1.GroupConfigs) {
	// Whether the group keeps live releases stays as it is. A group without a KeepRule does not report that, so
	// assume that it keeps them.
	keepsLive := g.KeepRule == nil || g.KeepRule.Live

	s := groupconfig.Subscription(groupconfig.Resolve(g.Own, next, g.Path))
	g.Demand = &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: s.Repositories, Exclude: s.Exclude}}}
	g.Keep = s.Keep
	g.KeepRule = nil
	keepsOnlySomeTags := s.Keep > 0 || s.Tags != nil
	if keepsOnlySomeTags {
		g.KeepRule = &catalogv1.KeepRule{Tags: s.Tags, Live: keepsLive}
	}
}

// comparison holds the state that the groups share during one call of Effects.
type comparison struct {
	snap  *catalog.Snapshot
	blobs func(*catalogv1.Record) []*catalogv1.Descriptor
	// measuredImages is the number of images whose blobs were looked up so far.
	measuredImages int
}

// effect computes the Effect for one group, whose settings change from oldGroup to newGroup.
func (c *comparison) effect(oldGroup, newGroup *catalogv1.Group) *Effect {
	group := oldGroup.GetPath()
	change := keepChange{
		group:          group,
		byHeadquarters: true,
		follows:        func(repo string) bool { return c.follows(oldGroup, repo) },
		before:         c.snap.Newest(oldGroup.GetKeep()).For(group).Under(oldGroup.GetKeepRule()),
		after:          c.snap.Newest(newGroup.GetKeep()).For(group).Under(newGroup.GetKeepRule()),
	}
	effect := &Effect{Groups: []string{group}, Loss: change.loss(c.snap)}

	var images measuredSet
	for repo := range c.snap.Repositories("**") {
		earlierPresent := len(images.present)
		fetchesAny := c.countTags(effect, &images, change, repo, c.follows(newGroup, repo))

		// If nothing is fetched from this repository, its present images probably share no blob with the wanted
		// ones. They are also useless once there are too many images to measure.
		if !fetchesAny || earlierPresent > maxMeasuredImages {
			images.present = images.present[:earlierPresent]
		}
	}

	effect.Bytes = c.missingBytes(images.present, images.wanted)
	return effect
}

// follows reports whether a group subscribes to a repository, and has a grant for it.
func (c *comparison) follows(g *catalogv1.Group, repo string) bool {
	return catalog.MatchScope(g.GetDemand(), repo) && catalog.MayHave(c.snap.Access(), g.GetPath(), repo)
}

// measuredSet has the images from which the size of a group's transfer is computed.
type measuredSet struct {
	present []*catalogv1.Record // the images that the group has
	wanted  []*catalogv1.Record // the images that it would fetch
}

// countTags adds the tags of one repository to the counts in effect, and their images to images. followsAfter is
// true if the group follows the repository after the change. It reports whether the group would fetch any tag.
func (c *comparison) countTags(
	effect *Effect, images *measuredSet, change keepChange, repo string, followsAfter bool,
) (fetchesAny bool) {
	followsNow := change.follows(repo)
	for record := range c.snap.Repository(repo) {
		ref := catalog.RefOf(record)
		hasNow := followsNow && change.before.Has(ref)
		keepsAfter := change.after.Has(ref)

		switch {
		case catalog.Tombstone(record):
			// The tag is deleted for all groups.
		case hasNow:
			images.present = append(images.present, record)
			if !keepsAfter && isServedAt(change.group, record) {
				effect.Removed++
			} else if !followsAfter && isServedAt(change.group, record) {
				effect.Unfollowed++
			}
		case keepsAfter && followsAfter && !catalog.Expired(record):
			fetchesAny = true
			effect.Fetched++
			// wanted may exceed the limit by one. missingBytes then sees that there are too many images, and does
			// not return the size of only some of them.
			if len(images.wanted) <= maxMeasuredImages {
				images.wanted = append(images.wanted, record)
			}
		}
	}
	return fetchesAny
}

// isServedAt reports whether a record gives a group an image under its tag. A tag that is only staged does not.
func isServedAt(group string, record *catalogv1.Record) bool {
	return catalog.ShownBy(record, group) != ""
}

// missingBytes returns the total size of the blobs that the wanted images have and the present images lack. It
// returns 0 if looking up these images would exceed maxMeasuredImages.
func (c *comparison) missingBytes(present, wanted []*catalogv1.Record) (bytes int64) {
	if c.measuredImages+len(present)+len(wanted) > maxMeasuredImages {
		return 0
	}

	seen := map[string]bool{}
	for _, record := range present {
		c.measuredImages++
		for _, b := range c.blobs(record) {
			seen[b.GetDigest()] = true
		}
	}

	for _, record := range wanted {
		c.measuredImages++
		for _, b := range c.blobs(record) {
			if !seen[b.GetDigest()] {
				bytes += b.GetSize()
			}
			seen[b.GetDigest()] = true
		}
	}
	return bytes
}
