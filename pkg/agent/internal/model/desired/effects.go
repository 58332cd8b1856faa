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

const (
	// maxComparedRecords bounds the records that Effects reads, and maxMeasuredImages the images whose blobs it asks for.
	maxComparedRecords, maxMeasuredImages = 2_000_000, 5000
)

// Effect is what other settings would do at each of some groups.
type Effect struct {
	Groups []string
	// These count tags. Those that are left stay in the registry, and no longer follow headquarters.
	Fetched, Removed, Unfollowed uint64
	// Bytes are those of the blobs to fetch; 0 if that is not known.
	Bytes int64
	// Loss is why the removals would wait for approval, or nil.
	Loss *Loss
}

// Effects compares what the groups below headquarters have now with what they would have under some documents. Groups with
// the same settings share an effect, which is computed for the first of them. skipped are those for which the work was
// too much. blobs returns the blobs of an image.
func Effects(snap *catalog.Snapshot, next *catalogv1.GroupConfigs, blobs func(*catalogv1.Record) []*catalogv1.Descriptor) (
	effects []*Effect, skipped []string) {
	before := slices.Collect(snap.Groups())
	after := groupsWithConfigs(snap, next)
	effectByKey := map[string]*Effect{}
	comparedRecords := 0
	comparer := comparison{snap: snap, blobs: blobs}
	for _, oldGroup := range before {
		newGroup := after[oldGroup.GetPath()]
		settings := func(g *catalogv1.Group) string { return fmt.Sprint(g.GetDemand(), g.GetKeep(), g.GetKeepRule()) }
		key := fmt.Sprint(settings(oldGroup), settings(newGroup), catalog.Granted(snap.Access(), oldGroup.GetPath()))
		switch e := effectByKey[key]; {
		case settings(oldGroup) == settings(newGroup):
		case e != nil:
			e.Groups = append(e.Groups, oldGroup.GetPath())
		case comparedRecords > maxComparedRecords:
			skipped = append(skipped, oldGroup.GetPath())
		default:
			e = comparer.effect(oldGroup, newGroup)
			comparedRecords += snap.Len()
			effectByKey[key] = e
			if e.Fetched+e.Removed+e.Unfollowed > 0 {
				effects = append(effects, e)
			}
		}
	}
	return effects, skipped
}

// groupsWithConfigs returns the groups below headquarters as they would report themselves under some documents.
func groupsWithConfigs(snap *catalog.Snapshot, next *catalogv1.GroupConfigs) map[string]*catalogv1.Group {
	groups := map[string]*catalogv1.Group{}
	demandsBelow := map[string][]*catalogv1.Scope{}
	for _, g := range slices.Backward(slices.Collect(snap.Groups())) { // each before the one above it
		g = proto.CloneOf(g)
		if g.Own != nil {
			s := groupconfig.Subscription(groupconfig.Resolve(g.Own, next, g.Path))
			g.Demand = &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: s.Repositories, Exclude: s.Exclude}}}
			// A group without a rule does not report whether it keeps live images. Assume that it does.
			live := g.KeepRule == nil || g.KeepRule.Live
			g.Keep = s.Keep
			g.KeepRule = nil
			if s.Keep > 0 || s.Tags != nil {
				g.KeepRule = &catalogv1.KeepRule{Tags: s.Tags, Live: live}
			}
		}
		g.Demand = catalog.Union(snap.Cut(g.Path, catalog.Union(append(demandsBelow[g.Path], g.Demand)...)))
		groups[g.Path] = g
		demandsBelow[grouppath.Parent(g.Path)] = append(demandsBelow[grouppath.Parent(g.Path)], g.Demand)
	}
	return groups
}

// comparison computes effects.
type comparison struct {
	snap           *catalog.Snapshot
	blobs          func(*catalogv1.Record) []*catalogv1.Descriptor
	measuredImages int
}

func (c *comparison) effect(oldGroup, newGroup *catalogv1.Group) *Effect {
	group := oldGroup.GetPath()
	follows := func(g *catalogv1.Group, repo string) bool {
		return catalog.MatchScope(g.GetDemand(), repo) && catalog.MayHave(c.snap.Access(), group, repo)
	}
	change := keepChange{
		group:          group,
		byHeadquarters: true,
		follows:        func(repo string) bool { return follows(oldGroup, repo) },
		before:         c.snap.Newest(oldGroup.GetKeep()).For(group).Under(oldGroup.GetKeepRule()),
		after:          c.snap.Newest(newGroup.GetKeep()).For(group).Under(newGroup.GetKeepRule()),
	}
	effect := &Effect{Groups: []string{group}, Loss: change.loss(c.snap)}
	var present, wanted []*catalogv1.Record
	for repo := range c.snap.Repositories("**") {
		followedBefore := follows(oldGroup, repo)
		followsAfter := follows(newGroup, repo)
		presentInOtherRepos := len(present)
		fetchedInOtherRepos := effect.Fetched
		for record := range c.snap.Repository(repo) {
			ref := catalog.RefOf(record)
			switch has, keeps := followedBefore && change.before.Has(ref), change.after.Has(ref); {
			case catalog.Tombstone(record):
			case has:
				present = append(present, record)
				if !keeps && catalog.ShownBy(record, group) != "" {
					effect.Removed++
				} else if !followsAfter && catalog.ShownBy(record, group) != "" {
					effect.Unfollowed++
				}
			case keeps && followsAfter && !catalog.Expired(record):
				effect.Fetched++
				if len(wanted) <= maxMeasuredImages {
					wanted = append(wanted, record)
				}
			}
		}
		if effect.Fetched == fetchedInOtherRepos || presentInOtherRepos > maxMeasuredImages { // its images probably share no blob with the new ones
			present = present[:presentInOtherRepos]
		}
	}
	effect.Bytes = c.missingBytes(present, wanted)
	return effect
}

// missingBytes returns the size of the blobs that only the wanted images have, or 0 if there are too many images.
func (c *comparison) missingBytes(present, wanted []*catalogv1.Record) (bytes int64) {
	if c.measuredImages+len(present)+len(wanted) > maxMeasuredImages {
		return 0
	}
	seen := map[string]bool{}
	for i, record := range slices.Concat(present, wanted) {
		c.measuredImages++
		for _, b := range c.blobs(record) {
			if !seen[b.GetDigest()] && i >= len(present) {
				bytes += b.GetSize()
			}
			seen[b.GetDigest()] = true
		}
	}
	return bytes
}
