package seed

import (
	"iter"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// healthBatch is the number of refs whose states at all sites are read at a time.
const healthBatch = 1000

// need is a record that matters for a seed disk, in one of two ways. If sites lack its content, the disk must
// bring that content. If the group has its content, the disk can leave out the blobs that other images share
// with it.
//
// Sites can select platforms with subscribe.platforms. Each entry of the two lists is one such selection, with
// its platforms joined by spaces, such as "linux/amd64 linux/arm64". The empty entry selects all platforms.
type need struct {
	record *catalogv1.Record
	// lackingPlatforms has the selections of the sites that lack the content.
	lackingPlatforms []string
	// presentPlatforms has the selections of the sites that have the content.
	presentPlatforms []string
}

// allPlatforms is the selection that includes all platforms.
const allPlatforms = ""

// isPresent reports whether a site of the group has the content for a selection of platforms, so that no disk
// is needed for it.
func (n need) isPresent(selection string) bool {
	return slices.Contains(n.presentPlatforms, selection) || slices.Contains(n.presentPlatforms, allPlatforms)
}

// needsHere returns the records whose content this site lacks, the newest first.
func (s *Service) needsHere() (needs []need, _ error) {
	if err := s.requireRegistry(); err != nil {
		return nil, err
	}

	snap := s.Node.Catalog()
	switch {
	case !desired.IsComplete(snap):
		return nil, status.Errorf(codes.FailedPrecondition, "group %s has not received all records yet, so it does not know "+
			"what it needs; they come over the link: wait until 'fanoutctl tree' shows it attached", s.Config.Group)
	case s.Config.Mode == config.ModeShadow && s.Desired.TakeoverIDs() == "":
		// A site in shadow mode delivers only to the repositories that it has taken over, and this site has none.
		return nil, status.Errorf(codes.FailedPrecondition, "%s is in shadow mode, and does not change its registry", s.Config.Site)
	}

	platforms := []string{strings.Join(s.Config.Subscribe.Platforms, " ")}
	for repo := range snap.Repositories("**") {
		for ref, revision := range snap.Refs(repo) {
			if !s.isUndelivered(ref, revision) {
				continue
			}
			if record, _ := snap.Get(ref); s.isMissingHere(record) {
				needs = append(needs, need{record: record, lackingPlatforms: platforms})
			}
		}
	}
	return newestFirst(needs), nil
}

// isUndelivered reports whether this site still has to deliver the record with a ref and a revision. It is
// cheap, since it needs no decoded record.
func (s *Service) isUndelivered(ref catalog.Ref, revision uint64) bool {
	switch s.Refs.Pending(ref).GetState() {
	case refs.Held, refs.Accepted, refs.Drifted:
		// The tag differs from the catalog, but no content is being fetched for it.
		return false
	case "":
		// The ref is not pending. It is delivered, unless this site has not processed the revision yet.
		return revision > s.Refs.Reached()
	}
	return true
}

// isMissingHere reports whether this site still has to fetch the content of a record. All of these must be
// true:
//   - The record is not delivered yet.
//   - It has not expired, and retention has not deleted its tag at this site.
//   - The group's tag filters and subscribe.keep include it.
//   - Its repository is not in shadow mode.
//   - It passes the check of its signature.
func (s *Service) isMissingHere(record *catalogv1.Record) bool {
	ref := catalog.RefOf(record)
	return s.isUndelivered(ref, record.GetRevision()) &&
		!s.Desired.MayLack(s.Config.Site, record) &&
		s.Desired.Keeps(ref) &&
		!s.Desired.Shadows(ref.Repository) &&
		s.Node.CheckRecord(record) == nil
}

// needsBelow returns the records that matter for the seed disk of a group, the newest first. These are the
// records that a site in or below the group lacks, and the records that a site of the group itself has. Blobs
// that the group has need not be on the disk.
func (s *Service) needsBelow(group string) (needs []need, _ error) {
	snap := s.Node.Catalog()
	if !s.Node.IsRoot() {
		return nil, status.Errorf(codes.Unavailable, "group %s has no root now", s.Config.Group)
	}
	if _, known := snap.Group(group); !known {
		return nil, s.unknownGroupError(group)
	}

	groups := s.Node.Subtree(group)
	subscribed := func(repo string) bool {
		return slices.ContainsFunc(groups, func(g *catalogv1.Group) bool { return s.Subscribes(g.GetPath(), repo) })
	}

	for batch := range batches(snap, subscribed) {
		batchRefs := make([]catalog.Ref, len(batch))
		for i, record := range batch {
			batchRefs[i] = catalog.RefOf(record)
		}
		view := s.Node.Health(batchRefs...)

		for _, record := range batch {
			n := s.needOfGroup(view, group, record)
			if len(n.lackingPlatforms) > 0 || len(n.presentPlatforms) > 0 {
				needs = append(needs, n)
			}
		}
	}
	return newestFirst(needs), nil
}

// needOfGroup finds the platforms for which the sites in and below a group lack or have a record's content. view
// has the reports of the sites about that record.
func (s *Service) needOfGroup(view tree.HealthView, group string, record *catalogv1.Record) need {
	n := need{record: record}
	for _, health := range view.Sites {
		isWitness := health.GetRegistryType() == "none"
		if isWitness || !grouppath.Within(health.GetGroup(), group) {
			continue
		}
		switch states.Of(s.SiteRef(view, health, catalog.RefOf(record), record)) {
		case states.Unsubscribed, states.Expired, states.Accepted, states.Drifted:
			// The site needs nothing. Unsubscribed also covers grants, subscribe.keep and tag filters.
		case states.Delivered, states.Held:
			// The site has the content. Count that only for sites of the group itself: content that only a
			// group further below has would still have to cross the link.
			if health.GetGroup() == group {
				n.presentPlatforms = addPlatforms(n.presentPlatforms, health.GetPlatforms())
			}
		default:
			n.lackingPlatforms = addPlatforms(n.lackingPlatforms, health.GetPlatforms())
		}
	}

	n.lackingPlatforms = slices.DeleteFunc(n.lackingPlatforms, n.isPresent)
	return n
}

// batches yields the records of the wanted repositories in batches of at most healthBatch, so that they are
// not all decoded at once. The last batch may be empty.
func batches(snap *catalog.Snapshot, wanted func(repo string) bool) iter.Seq[[]*catalogv1.Record] {
	return func(yield func([]*catalogv1.Record) bool) {
		var batch []*catalogv1.Record
		for repo := range snap.Repositories("**") {
			if !wanted(repo) {
				continue
			}
			for rec := range snap.Repository(repo) {
				batch = append(batch, rec)
				if len(batch) == healthBatch {
					if !yield(batch) {
						return
					}
					batch = nil
				}
			}
		}
		yield(batch)
	}
}

// unknownGroupError returns the error for a name that is not a group below this agent's group.
func (s *Service) unknownGroupError(group string) error {
	view := s.Node.Health()
	switch {
	case grouppath.Within(s.Config.Group, group):
		return status.Errorf(codes.InvalidArgument, "%s is not below group %s, which this agent belongs to; connect to an agent "+
			"of a group above it", group, s.Config.Group)
	case overview.FindSite(view, group) != nil:
		return status.Errorf(codes.InvalidArgument, "%s is a site, not a group; use --for %s", group,
			overview.FindSite(view, group).GetGroup())
	}
	return status.Error(codes.NotFound, overview.UnknownName("group", group, overview.GroupNames(view),
		"a new group is known once its agent has connected to its parent and has said what it subscribes to, so start that "+
			"agent first; 'fanoutctl tree' lists the groups"))
}

// addPlatforms adds a site's selection of platforms to one of the lists of a need, unless the list already has
// it.
func addPlatforms(values, platforms []string) []string {
	if p := strings.Join(platforms, " "); !slices.Contains(values, p) {
		return append(values, p)
	}
	return values
}

// newestFirst sorts needs in place, and returns them.
func newestFirst(needs []need) []need {
	slices.SortStableFunc(needs, func(a, b need) int { return catalog.CompareAge(a.record, b.record) })
	return needs
}
