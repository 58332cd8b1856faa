// Package leftovers finds the tags that this site has delivered but no longer updates, and removes them when a
// person asks for that. A leftover tag is either dropped, which means that the group no longer gets its
// repository, or outdated, which means that the group's subscribe.keep or subscribe.tags leaves it out.
//
// The site only reports its leftovers, and the groups above compare them with their records. So the site
// learns nothing about a repository that it may no longer read. The package stores nothing: it derives the
// list from the stored states of the refs, the catalog and the registry.
package leftovers

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// The first three limits keep the list of leftovers small, since every report of the site repeats it.

	// maxTags is the maximum number of tags that a report lists.
	maxTags = 32
	// maxUnlisted is the maximum number of repositories or projects that a report names for the remaining tags.
	maxUnlisted = 32
	// maxDemandBytes is the maximum size of the group's demand in a report. The demand is the set of repositories
	// that the group requests from its parent.
	maxDemandBytes = 2 << 10

	// minRecheckDelay is the shortest time after which the tags are checked again.
	minRecheckDelay = time.Second
	// registryTimeout limits the total time of all registry requests in one search.
	registryTimeout = 30 * time.Second
)

// Tracker maintains the list of this site's leftover tags. It runs at the sites below headquarters that have a
// registry.
type Tracker struct {
	Config   *config.Config
	Desired  *desired.View
	Refs     *refs.Table
	Registry *local.Registry

	// Repositories returns the repositories for which the site has stored states of refs.
	Repositories func() ([]string, error)
	// Watch subscribes to changes of the catalog.
	Watch func() (changed <-chan struct{}, stop func())
	// Removed is set when tags were removed, which causes a full search.
	Removed wait.Notifier
	// Changed is set when the site has something new to report.
	Changed wait.Notifier

	Events *telemetry.Events
	Logger *slog.Logger

	// report is the result of the last search. It is nil while the leftovers are not known.
	report atomic.Pointer[treev1.Leftovers]

	// Only Run uses the remaining fields.

	// searchedCatalog is the catalog of the last successful search. It is nil if the next search must cover
	// everything.
	searchedCatalog *catalog.Snapshot
	// dropped contains the leftover tags in repositories that the group no longer gets.
	dropped []deliveredTag
	// outdated contains, by repository, the leftover tags that subscribe.keep or subscribe.tags leaves out.
	outdated map[string][]deliveredTag
	// droppedSearchDelay is the pause that follows the next search for dropped tags. It doubles after each search, up
	// to the sweep interval.
	droppedSearchDelay time.Duration
	// nextDroppedSearch is the time at which the next search for dropped tags is due.
	nextDroppedSearch time.Time
}

// deliveredTag is a tag that this site has delivered.
type deliveredTag struct {
	catalog.Ref
	digest   string
	revision uint64
}

// tagOf describes a delivered tag by its stored state. It uses the digest that the site has set (Base), or the
// new one if the site has begun to move the tag (Intent).
func tagOf(ref catalog.Ref, st refs.Stored) deliveredTag {
	return deliveredTag{
		Ref:      ref,
		digest:   cmp.Or(st.Intent, st.Base),
		revision: max(st.BaseRevision, st.IntentRevision),
	}
}

func newestFirst(x, y deliveredTag) int {
	return cmp.Or(cmp.Compare(y.revision, x.revision), x.Compare(y.Ref))
}

// isDelivered reports whether the registry may have a tag that this agent has set. Tags that were in the
// registry before the agent was installed do not count.
func isDelivered(st refs.Stored) bool { return st.TagMayExist() && !st.IsOld() }

// Report returns the leftovers. It returns an empty message if they are not known yet, and nil at headquarters
// and at a witness.
func (t *Tracker) Report() *treev1.Leftovers {
	if t.Config.Headquarters() || t.Config.Witness() {
		return nil
	}
	return cmp.Or(t.report.Load(), &treev1.Leftovers{})
}

// Run keeps the report up to date until ctx ends. The site must already have its catalog.
func (t *Tracker) Run(ctx context.Context) {
	changes, stop := t.Watch()
	defer stop()

	for {
		report, err := t.update(ctx, t.Desired.Catalog())
		if err != nil {
			t.Logger.Debug("can't search for leftover tags", "error", err)
		}
		if !proto.Equal(report, t.report.Load()) {
			t.report.Store(report)
			t.Changed.Set()
		}

		delay := time.Until(t.nextDroppedSearch)
		// Search again soon if this search gave no result, or while outdated tags wait for their removal.
		if t.searchedCatalog == nil || len(t.outdated) > 0 {
			delay = minRecheckDelay
		}
		select {
		case <-ctx.Done():
			return
		case <-changes:
		case <-t.Removed:
			t.searchedCatalog = nil // The next search covers everything.
		case <-time.After(delay):
		}
	}
}

// update searches for the leftovers that may have changed since the last search, and returns the new report.
// It returns nil if the leftovers are not known, because the catalog is incomplete or the search has failed.
func (t *Tracker) update(ctx context.Context, snap *catalog.Snapshot) (*treev1.Leftovers, error) {
	// searchedCatalog is set again only on success. After an early return, the next search covers everything.
	previous := t.searchedCatalog
	t.searchedCatalog = nil
	if !desired.IsComplete(snap) {
		return nil, nil
	}

	isFullSearch := previous == nil || !isSameSelection(previous, snap)
	if isFullSearch {
		t.droppedSearchDelay = minRecheckDelay
		t.nextDroppedSearch = time.Time{}
		// The search may take a while, and the old report is no longer valid.
		t.report.Store(nil)
	}
	if err := t.updateDropped(ctx, snap); err != nil {
		return nil, err
	}

	if isFullSearch {
		t.outdated = map[string][]deliveredTag{}
	}
	if desired.KeepsOnlySomeTags(snap) {
		var repos []string
		if isFullSearch {
			repos = slices.Collect(snap.Repositories("**"))
		} else {
			repos = t.repositoriesToRecheck(previous, snap)
		}
		if err := t.updateOutdated(snap, repos); err != nil {
			return nil, err
		}
	}

	t.searchedCatalog = snap
	return t.buildReport(snap), nil
}

// updateDropped updates t.dropped, if the next search for dropped tags is due.
func (t *Tracker) updateDropped(ctx context.Context, snap *catalog.Snapshot) (err error) {
	if time.Now().Before(t.nextDroppedSearch) {
		return nil
	}
	t.dropped, err = t.findDropped(ctx, snap)
	if err != nil {
		return err
	}

	// The first pauses are short, since a delivery or a deletion may still have been under way.
	maxDelay := cmp.Or(t.Config.Sweep.Interval, config.DefaultSweep)
	t.nextDroppedSearch = time.Now().Add(t.droppedSearchDelay)
	t.droppedSearchDelay = min(2*t.droppedSearchDelay, maxDelay)
	return nil
}

// buildReport returns the report of t.outdated and t.dropped, which were found for the catalog in snap.
func (t *Tracker) buildReport(snap *catalog.Snapshot) *treev1.Leftovers {
	var outdated []deliveredTag
	for _, tags := range t.outdated {
		outdated = append(outdated, tags...)
	}
	slices.SortFunc(outdated, newestFirst)
	// The readers of the report rely on the outdated tags coming first.
	report := summarize(slices.Concat(outdated, t.dropped))

	// The remaining fields say for which subscription the list was made.
	report.Followed = snap.Demand()
	if report.Followed == nil || proto.Size(report.Followed) > maxDemandBytes {
		// If Followed is empty, the groups above use the demand in the group's own report.
		report.Followed = &catalogv1.Scope{}
	}
	report.FilterSum = tagfilter.Sum(snap.KeepRule().GetTags()) // the hash of subscribe.tags
	if snap.Keep() != 0 {
		// With subscribe.keep, each new record can make a tag outdated. So say how far the catalog was searched.
		report.Revision = snap.Position().GetRevision()
	}
	return report
}

// isSameSelection reports whether two catalogs have the same epoch, the same scope (the hash of the
// repositories that the group gets), and the same rules for which tags the group keeps.
func isSameSelection(x, y *catalog.Snapshot) bool {
	if x.Position().GetEpoch() != y.Position().GetEpoch() || x.Position().GetScope() != y.Position().GetScope() {
		return false
	}
	return x.Keep() == y.Keep() && proto.Equal(x.KeepRule(), y.KeepRule())
}

// deliveredTags returns the tags that this site has delivered to a repository.
func (t *Tracker) deliveredTags(repo string) (tags []deliveredTag, err error) {
	err = t.Refs.EachOf(repo, func(name string, st refs.Stored) bool {
		if isDelivered(st) {
			tags = append(tags, tagOf(catalog.Ref{Repository: repo, Tag: name}, st))
		}
		return true
	})
	return tags, err
}

// findDropped returns the delivered tags in the repositories that the group no longer gets. The result has the
// newest maxTags of them, followed by one tag for each repository that has more. If the registry does not
// answer, findDropped relies on the stored states.
func (t *Tracker) findDropped(ctx context.Context, snap *catalog.Snapshot) (found []deliveredTag, _ error) {
	// A whole catalog has all records of headquarters, so no repository is dropped.
	if snap.Whole() {
		return nil, nil
	}
	repos, err := t.Repositories()
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	for _, repo := range repos {
		if !desired.IsDropped(snap, repo) {
			continue
		}
		tags, err := t.deliveredTags(repo)
		if err != nil {
			return nil, err
		}
		found = append(found, t.stillListed(ctx, repo, tags)...)
	}

	slices.SortFunc(found, newestFirst)
	newest := found[:min(len(found), maxTags)]
	others := found[len(newest):]

	// The report lists the newest tags, with the digests that the registry serves now.
	for i, tag := range newest {
		served, _ := t.Registry.Observe(ctx, tag.Ref)
		newest[i].digest = cmp.Or(served, tag.digest)
	}

	// The report names only the repositories of the other tags, so one tag for each repository is enough.
	slices.SortFunc(others, func(x, y deliveredTag) int { return x.Compare(y.Ref) })
	others = slices.CompactFunc(others, func(x, y deliveredTag) bool { return x.Repository == y.Repository })
	return slices.Concat(newest, others), nil
}

// stillListed returns the tags that the registry still lists in a repository. It returns all of them if the
// registry does not answer. It modifies tags in place.
func (t *Tracker) stillListed(ctx context.Context, repo string, tags []deliveredTag) []deliveredTag {
	if len(tags) == 0 {
		return nil
	}

	listed, err := t.Registry.TagDigests(ctx, repo)
	if err != nil && !errors.Is(err, registry.ErrNotFound) {
		return tags
	}
	return slices.DeleteFunc(tags, func(tag deliveredTag) bool {
		_, exists := listed[tag.Tag]
		return !exists
	})
}

// repositoriesToRecheck returns the repositories that had outdated tags, and those that have changed between the
// catalogs previous and snap. The result may contain duplicates.
func (t *Tracker) repositoriesToRecheck(previous, snap *catalog.Snapshot) []string {
	repos := slices.Collect(maps.Keys(t.outdated))
	for record := range snap.Since(previous.Position().GetRevision()) {
		repos = append(repos, record.GetRepository())
	}
	return repos
}

// updateOutdated updates t.outdated for the given repositories. The site removes outdated tags by itself, but
// they stay in the registry during a freeze, and until newer images have arrived.
func (t *Tracker) updateOutdated(snap *catalog.Snapshot, repos []string) error {
	slices.Sort(repos)
	for _, repo := range slices.Compact(repos) {
		tags, err := t.deliveredTags(repo)
		if err != nil {
			return err
		}
		t.outdated[repo] = slices.DeleteFunc(tags, func(x deliveredTag) bool { return !t.isOutdated(snap, x) })
		if len(t.outdated[repo]) == 0 {
			delete(t.outdated, repo)
		}
	}
	return nil
}

// isOutdated reports whether a delivered tag is outdated. The group must no longer keep the tag, and one of these
// must be true:
//
//   - The tag has another image than its record.
//   - subscribe.tags does not select the tag.
func (t *Tracker) isOutdated(snap *catalog.Snapshot, tag deliveredTag) bool {
	record, ok := snap.Get(tag.Ref)
	if !ok {
		return false
	}

	// ShownBy returns the digest that the record assigns to the group. A tombstone, the record of a deleted tag,
	// assigns none.
	hasOtherImage := !catalog.Tombstone(record) && catalog.ShownBy(record, t.Config.Group) != tag.digest
	isSelected := t.Desired.IsSelectedAt(t.Config.Group, tag.Ref)
	if hasOtherImage || !isSelected {
		return !t.Desired.KeepsIn(snap, tag.Ref)
	}
	return false
}

// summarize returns a report that lists the first maxTags tags. For the other tags it names only their
// repositories. If there are too many repositories, it names their projects, and if there are too many
// projects, the pattern "**".
func summarize(tags []deliveredTag) *treev1.Leftovers {
	report := &treev1.Leftovers{}
	repos := map[string]bool{}
	projects := map[string]bool{}
	for i, tag := range tags {
		if i < maxTags {
			listed := &treev1.LeftoverTag{Repository: tag.Repository, Tag: tag.Tag, Digest: tag.digest}
			report.Tags = append(report.Tags, listed)
			continue
		}

		project, _, nested := strings.Cut(tag.Repository, "/")
		if nested {
			project += "/**"
		}
		repos[tag.Repository] = true
		projects[project] = true
	}

	switch {
	case len(repos) <= maxUnlisted:
		report.Unlisted = slices.Sorted(maps.Keys(repos))
	case len(projects) <= maxUnlisted:
		report.Unlisted = slices.Sorted(maps.Keys(projects))
	default:
		report.Unlisted = []string{"**"}
	}
	return report
}
