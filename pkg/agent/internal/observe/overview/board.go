package overview

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The board says which version of each application each site serves. DESIGN.md describes the model.

const (
	// Callers that poll share one board. It is reused for minBoardAge, or for longer if it has many images and sites,
	// so that its computation takes a small share of a processor.
	minBoardAge        = 500 * time.Millisecond
	boardAgePerVerdict = 200 * time.Microsecond
)

// board has the state of all applications at all sites, without the clusters. It is never modified once it is complete.
type board struct {
	asOf time.Time
	// expires is when callers that poll get a new board.
	expires time.Time

	groups      []*boardGroup
	groupOfSite map[string]string
	rows        []*boardRow
}

// boardGroup is a group that has a registry.
type boardGroup struct {
	path  string
	sites []string
	// A group has clusters, or is reachable, if that is true of any of its sites.
	hasClusters, isReachable bool

	// questions has the images of all applications that a group with clusters should serve. refsOf has the same by digest.
	questions []runningQuestion
	refsOf    map[string][]catalog.Ref
}

// boardRow has the states of one application.
type boardRow struct {
	*application
	entries []*adminv1.BoardEntry
	// wanted has the images that each group with clusters should serve.
	wanted map[string][]taggedImage
}

// boardCache has the last board.
type boardCache struct {
	mu   sync.Mutex
	last *board
}

// Board returns the versions at the requested groups. It asks those groups what their clusters run.
func (o *Overview) Board(ctx context.Context, req *adminv1.BoardRequest) *adminv1.BoardResponse {
	b := o.currentBoard(req.GetPolling())
	resp := &adminv1.BoardResponse{AsOf: timestamppb.New(b.asOf), CutOff: o.CutOff(), NoRoot: o.Router.WhyNoLeader()}

	groups := b.selectGroups(req.GetGroups())
	isSelected := map[string]bool{}
	for _, g := range groups {
		isSelected[g.path] = true
	}

	clusters := o.askClusters(ctx, groups, req.GetPolling())
	for _, g := range groups {
		resp.Groups = append(resp.Groups, clusters.describeGroup(g))
	}

	for _, row := range b.rows {
		entries := row.entries
		if len(groups) < len(b.groups) {
			entries = limitEntries(entries, func(site string) bool { return isSelected[b.groupOfSite[site]] })
		}
		if len(entries) == 0 {
			continue
		}

		resp.Applications = append(resp.Applications, &adminv1.BoardApplication{
			Name:       row.name,
			Repository: row.repository,
			Tag:        row.tag,
			Entries:    entries,
			Clusters:   clusters.findings(row, groups),
		})
	}
	return resp
}

// selectGroups returns the groups with the given paths, or all groups if no path is given.
func (b *board) selectGroups(paths []string) []*boardGroup {
	if len(paths) == 0 {
		return b.groups
	}
	return slices.DeleteFunc(slices.Clone(b.groups), func(g *boardGroup) bool { return !slices.Contains(paths, g.path) })
}

// limitEntries returns copies of the entries that have only the selected sites.
func limitEntries(entries []*adminv1.BoardEntry, isSelected func(site string) bool) (limited []*adminv1.BoardEntry) {
	for _, entry := range entries {
		entry = proto.CloneOf(entry)
		entry.Sites = slices.DeleteFunc(entry.Sites, func(site string) bool { return !isSelected(site) })
		if len(entry.Sites) > 0 {
			limited = append(limited, entry)
		}
	}
	return limited
}

// currentBoard returns a new board, or the last one if the caller polls and that one has not expired.
func (o *Overview) currentBoard(isPolling bool) *board {
	o.boards.mu.Lock()
	defer o.boards.mu.Unlock()

	last := o.boards.last
	if isPolling && last != nil && time.Now().Before(last.expires) {
		return last
	}
	o.boards.last = o.newBoard()
	return o.boards.last
}

// newBoard computes a board from the catalog and from the last reports of the sites.
func (o *Overview) newBoard() *board {
	snap := o.Node.Catalog()
	applications := o.applications(snap)
	view := o.Node.Health(refsOf(applications)...)
	b := &board{asOf: view.AsOf, groupOfSite: map[string]string{}}
	b.groups = boardGroups(view.Sites)

	hasClusters := map[string]bool{}
	for _, g := range b.groups {
		hasClusters[g.path] = g.hasClusters
	}

	var sites []boardSite
	for _, h := range view.Sites {
		if !isWitness(h) {
			b.groupOfSite[h.GetSite()] = h.GetGroup()
			sites = append(sites, boardSite{
				name:        h.GetSite(),
				report:      status.ReportFor(view, h),
				hasClusters: hasClusters[h.GetGroup()],
			})
		}
	}

	images := 0
	for _, app := range applications {
		b.rows = append(b.rows, o.newRowBuilder(view, app).build(sites))
		images += len(app.versions[0].images)
	}
	for _, g := range b.groups {
		g.addQuestions(b.rows)
	}

	verdicts := time.Duration(len(sites) * images)
	b.expires = time.Now().Add(max(minBoardAge, verdicts*boardAgePerVerdict))
	return b
}

// refsOf returns the refs of all versions of the applications, each once.
func refsOf(applications []*application) (refs []catalog.Ref) {
	for _, app := range applications {
		for _, v := range app.versions {
			for _, image := range v.images {
				refs = append(refs, image.ref)
			}
		}
	}
	slices.SortFunc(refs, catalog.Ref.Compare)
	return slices.Compact(refs)
}

// boardGroups returns the groups of the sites, which must be sorted by group. It leaves out the groups without a
// registry.
func boardGroups(sites []*treev1.SiteHealth) (groups []*boardGroup) {
	for _, h := range sites {
		if len(groups) == 0 || groups[len(groups)-1].path != h.GetGroup() {
			groups = append(groups, &boardGroup{path: h.GetGroup()})
		}

		g := groups[len(groups)-1]
		g.hasClusters = g.hasClusters || h.GetHasClusters()
		g.isReachable = g.isReachable || !IsSilent(h)
		if !isWitness(h) {
			g.sites = append(g.sites, h.GetSite())
		}
	}
	return slices.DeleteFunc(groups, func(g *boardGroup) bool { return len(g.sites) == 0 })
}
