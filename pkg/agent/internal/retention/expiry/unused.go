package expiry

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the records whose tags no site has. There are two kinds of candidates: expired records, and
// records that subscribe.keep or subscribe.tags makes needless. Requests name the candidates by their
// revisions.
//
// A group's leader first rules out the candidates that its own registry has. Then it asks each peer (another
// member or a child group) about the remaining candidates.
//
// An expired image is not delivered to any further site, so the leader remembers which peer does not have
// which expired image. A record can thus be removed even if the sites are never all connected at the same
// time.

const (
	// maxRevisionsPerRequest is the maximum number of revisions in one Unused request.
	maxRevisionsPerRequest = 50_000
	// askTimeout is how long headquarters waits for the answer of a peer. Each tier of groups below it waits
	// half as long as the tier above.
	askTimeout = 4 * time.Minute
	// maxTimeoutHalvings limits how often askTimeout is halved in a deep tree.
	maxTimeoutHalvings = 5
)

// peer is another member of this group if site is set, or a child group with all groups below it if group is
// set. It includes the catalog's epoch, because revisions are valid only within an epoch.
type peer struct{ epoch, site, group string }

// Unused handles another agent's request for the records that are unused here. See findUnused.
func (c *Collector) Unused(ctx context.Context, req *adminv1.UnusedRequest) (*adminv1.UnusedResponse, error) {
	asked, ok := fromRuns(req.GetRuns(), maxRevisionsPerRequest)
	if !ok {
		return nil, status.Errorf(codes.InvalidArgument, "runs must be pairs that name at most %d revisions", maxRevisionsPerRequest)
	}

	unused := c.findUnused(ctx, req.GetEpoch(), asked, req.GetHere())
	return &adminv1.UnusedResponse{Runs: toRuns(unused)}, nil
}

// findUnused returns the candidates whose tags no site in this group or below it has. The candidates are
// sorted revisions of records in the given epoch. If onlyThisSite is true, no other site is considered.
// Otherwise this site must be the leader. It returns nil if this site can't answer.
func (c *Collector) findUnused(ctx context.Context, epoch string, candidates []uint64, onlyThisSite bool) []uint64 {
	snap := c.Node.Catalog()
	if snap.Position().GetEpoch() != epoch || !desired.IsComplete(snap) {
		return nil
	}
	if !onlyThisSite && !c.Node.IsRoot() {
		return nil
	}

	lists := tagLists{}
	absentHere := slices.DeleteFunc(slices.Clone(candidates), func(r uint64) bool { return c.mayHave(ctx, snap, r, lists) })
	if onlyThisSite {
		return absentHere
	}
	return c.absentAtAllPeers(ctx, snap, absentHere)
}

// absentAtAllPeers asks the peers about the candidates, and returns those whose tags no peer has.
func (c *Collector) absentAtAllPeers(ctx context.Context, snap *catalog.Snapshot, candidates []uint64) []uint64 {
	// unanswered collects the revisions that a silent peer may have. They stay among the candidates until the end,
	// so that the other peers are still asked. The answers of those peers are then known in the next round.
	var unanswered []uint64
	allPeers := c.peers(snap)
	for _, p := range allPeers {
		toAsk := c.possiblyPresentAt(snap, p, candidates)
		if len(toAsk) == 0 {
			continue
		}

		absent, err := c.askAbsent(ctx, p, toAsk)
		if err != nil {
			c.Logger.Debug("expired records stay, since a site may have them", "error", err)
			unanswered = union(unanswered, toAsk)
			continue
		}
		c.rememberAbsent(snap, p, absent)
		present := without(toAsk, absent)
		candidates = without(candidates, present)
	}

	// Forget the peers that no longer exist.
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.knownAbsent, func(p peer, _ []uint64) bool { return !slices.Contains(allPeers, p) })
	return without(candidates, unanswered)
}

// mayHave reports whether this site's registry may have the tag of the record with the given revision. It
// returns true when in doubt.
func (c *Collector) mayHave(ctx context.Context, snap *catalog.Snapshot, revision uint64, lists tagLists) bool {
	if revision > snap.Position().GetRevision() {
		return true // The record has not arrived here yet.
	}
	rec := snap.At(revision)
	if rec == nil {
		return false // The group does not subscribe to the ref, or the record has changed since.
	}
	if c.Registry == nil {
		return false // This site is a witness.
	}
	if c.Comparing() {
		return true // The stored states may differ from the registry.
	}
	if c.mayBeOnItsWay(rec, revision) {
		return true
	}

	ref := catalog.RefOf(rec)
	st, err := c.Refs.Stored(ref)
	if err != nil {
		return true
	}
	if st.Known || !catalog.Expired(rec) {
		return st.TagMayExist()
	}

	// The ref has no stored state, but the registry may still have the tag. That happens after the agent has
	// lost its data: it indexes the registry's images first, and takes over an expired tag only in a later
	// sweep. So consult the index and the registry's list.
	indexed, err := c.Store.MayHold(rec.GetRepository(), catalog.TagDigest(rec))
	if err != nil {
		return true
	}
	return indexed && c.mayBeListed(ctx, ref, lists)
}

// mayBeOnItsWay reports whether this site may still set the tag of rec, the record with the given revision.
func (c *Collector) mayBeOnItsWay(rec *catalogv1.Record, revision uint64) bool {
	ref := catalog.RefOf(rec)

	// No new delivery begins for a record that has expired.
	if hasExpired := catalog.Optional(rec); !hasExpired {
		isUnprocessed := revision > c.Refs.Reached()
		if isUnprocessed || c.Refs.Pending(ref) != nil {
			return true
		}
	}

	// A running delivery sets the tag, even if the group no longer keeps it.
	return c.Refs.IsRunning(ref)
}

// tagLists caches the registry's lists of tags, by repository.
type tagLists map[string]tagList

type tagList struct {
	tags   map[string]bool
	failed bool // whether the list could not be read
}

// mayBeListed reports whether the registry lists a tag, or has failed to list its repository. It requests the
// list only if lists does not have it yet.
func (c *Collector) mayBeListed(ctx context.Context, ref catalog.Ref, lists tagLists) bool {
	list, ok := lists[ref.Repository]
	if !ok {
		list = c.readTagList(ctx, ref.Repository)
		lists[ref.Repository] = list
	}
	return list.failed || list.tags[ref.Tag]
}

// readTagList requests the tags of a repository. A repository that does not exist has none.
func (c *Collector) readTagList(ctx context.Context, repo string) tagList {
	tags := map[string]bool{}
	for tag, err := range c.Registry.Tags(ctx, repo) {
		if err != nil {
			return tagList{tags: tags, failed: !errors.Is(err, registry.ErrNotFound)}
		}
		tags[tag] = true
	}
	return tagList{tags: tags}
}

// peers returns the other members that have a registry, and the child groups. A group further down also counts
// as a child if it is attached directly to this site, or if its own parent is unknown.
func (c *Collector) peers(snap *catalog.Snapshot) (all []peer) {
	epoch := snap.Position().GetEpoch()

	for _, m := range snap.Members() {
		hasData := m.GetIncarnation() != "" // The incarnation is the ID of the member's data directory.
		isWitness := m.GetRegistryType() == "none"
		if m.GetSite() != c.Config.Site && hasData && !isWitness {
			all = append(all, peer{epoch: epoch, site: m.GetSite()})
		}
	}

	attached := map[string]bool{}
	for _, t := range c.Node.Tunnels() {
		attached[t.Group] = true
	}

	for g := range snap.Groups() {
		path := g.GetPath()
		if !grouppath.Below(path, c.Config.Group) {
			continue
		}
		parent := grouppath.Parent(path)
		_, isParentKnown := snap.Group(parent)
		if parent == c.Config.Group || attached[path] || !isParentKnown {
			all = append(all, peer{epoch: epoch, group: path})
		}
	}
	return all
}

// possiblyPresentAt returns the revisions about which a peer must be asked. It leaves out a revision in these
// cases:
//
//   - The peer is known not to have the tag.
//   - The revision has no record.
//   - The peer is a child group, and does not request the record's repository.
func (c *Collector) possiblyPresentAt(snap *catalog.Snapshot, p peer, revisions []uint64) []uint64 {
	group, isGroup := snap.Group(p.group)
	return slices.DeleteFunc(without(revisions, c.knownAbsentAt(p)), func(r uint64) bool {
		rec := snap.At(r)
		if rec == nil {
			return true
		}
		return isGroup && !catalog.MatchScope(group.GetDemand(), rec.GetRepository())
	})
}

// knownAbsentAt returns the revisions of the expired records whose tags a peer is known not to have.
func (c *Collector) knownAbsentAt(p peer) []uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	const noLimit = -1
	known, _ := fromRuns(c.knownAbsent[p], noLimit)
	return known
}

// rememberAbsent records that a peer does not have the tags of the revisions in absent. It keeps only the
// revisions of records that are currently expired.
func (c *Collector) rememberAbsent(snap *catalog.Snapshot, p peer, absent []uint64) {
	known := union(c.knownAbsentAt(p), absent)
	known = slices.DeleteFunc(known, func(r uint64) bool { return !catalog.Expired(snap.At(r)) })

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.knownAbsent == nil {
		c.knownAbsent = map[peer][]uint64{}
	}
	c.knownAbsent[p] = toRuns(known)
}

// askAbsent asks a peer about the given revisions, and returns those whose tags it does not have. It returns
// an error if the peer runs an older version that does not support the request.
func (c *Collector) askAbsent(ctx context.Context, p peer, asked []uint64) ([]uint64, error) {
	depth := strings.Count(c.Config.Group, "/")
	ctx, cancel := context.WithTimeout(ctx, askTimeout>>min(depth, maxTimeoutHalvings))
	defer cancel()

	client := c.Router.Child(p.group)
	isMember := p.site != ""
	if isMember {
		client = c.Router.Site(ctx, p.site)
	}
	// With Here, a member answers only for its own site.
	req := &adminv1.UnusedRequest{Epoch: p.epoch, Runs: toRuns(asked), Here: isMember}
	resp, err := client.Unused(peers.OnBehalf(ctx, "site "+c.Config.Site), req)

	// Return the intersection of the request and the answer, which could name other revisions.
	absent, _ := fromRuns(resp.GetRuns(), maxRevisionsPerRequest)
	present := without(asked, absent)
	return without(asked, present), err
}
