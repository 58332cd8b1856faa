package board

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Of converts the answer of an agent to its document.
func Of(resp *adminv1.BoardResponse, schemaVersion int) Board {
	doc := Board{
		SchemaVersion: schemaVersion,
		AsOf:          timeOrNil(resp.GetAsOf()),
		NoRoot:        resp.GetNoRoot(),
		Applications:  []Application{},
	}
	if c := resp.GetCutOff(); c != nil {
		doc.CutOff = &CutOff{Group: c.GetGroup(), Since: timeOrNil(c.GetSince())}
	}

	l := newLayout(resp.GetGroups())
	doc.Columns = l.columns
	for _, app := range resp.GetApplications() {
		doc.Applications = append(doc.Applications, l.application(app))
	}
	return doc
}

func timeOrNil(t *timestamppb.Timestamp) *time.Time {
	if t == nil {
		return nil
	}
	return new(t.AsTime())
}

// layout assigns the groups and the sites to columns.
type layout struct {
	columns []Column
	// columnOf has the index of the column of each group.
	columnOf map[string]int
	groupOf  map[string]*adminv1.BoardGroup // by site
}

// newLayout returns the layout for groups that are in the order of the tree.
func newLayout(groups []*adminv1.BoardGroup) layout {
	var paths []string
	for _, g := range groups {
		paths = append(paths, g.GetGroup())
	}
	top := grouppath.Common(paths)

	l := layout{columns: []Column{}, columnOf: map[string]int{}, groupOf: map[string]*adminv1.BoardGroup{}}
	for _, g := range groups {
		head := g.GetGroup()
		for head != top && grouppath.Parent(head) != top {
			head = grouppath.Parent(head)
		}
		if len(l.columns) == 0 || l.columns[len(l.columns)-1].Group != head {
			l.columns = append(l.columns, Column{Group: head})
		}

		last := len(l.columns) - 1
		l.columns[last].Groups = append(l.columns[last].Groups, Group{
			Group:        g.GetGroup(),
			Sites:        g.GetSites(),
			HasClusters:  g.GetHasClusters(),
			ClustersAsOf: timeOrNil(g.GetClustersAsOf()),
			Error:        g.GetError(),
		})
		l.columnOf[g.GetGroup()] = last
		for _, site := range g.GetSites() {
			l.groupOf[site] = g
		}
	}
	return l
}

// application converts an application to its row.
func (l layout) application(app *adminv1.BoardApplication) Application {
	row := Application{Name: app.GetName(), Repository: app.GetRepository(), Tag: app.GetTag(), Cells: []Cell{}}
	var all []Entry
	for _, entry := range app.GetEntries() {
		all = append(all, entryOf(entry, entry.GetSites()))
	}
	versions := servedVersions(all)
	usual := versions[:min(len(versions), 1)]

	for i, cell := range l.splitByColumn(app) {
		if len(cell.Entries) == 0 {
			continue
		}

		cell.Group = l.columns[i].Group
		cell.Versions = servedVersions(cell.Entries)
		cell.Marks = l.marksOf(cell)
		cell.Differs = len(cell.Marks) > 0 || !slices.Equal(cell.Versions, usual)
		row.Cells = append(row.Cells, cell)
	}
	return row
}

// splitByColumn returns the entries and the clusters of an application, with a cell for each column.
func (l layout) splitByColumn(app *adminv1.BoardApplication) []Cell {
	cells := make([]Cell, len(l.columns))
	for _, entry := range app.GetEntries() {
		sites := make([][]string, len(l.columns))
		for _, site := range entry.GetSites() {
			if group, isListed := l.groupOf[site]; isListed {
				i := l.columnOf[group.GetGroup()]
				sites[i] = append(sites[i], site)
			}
		}

		for i := range cells {
			if len(sites[i]) > 0 {
				cells[i].Entries = append(cells[i].Entries, entryOf(entry, sites[i]))
			}
		}
	}

	for _, c := range app.GetClusters() {
		if i, isListed := l.columnOf[c.GetGroup()]; isListed {
			cells[i].Clusters = append(cells[i].Clusters, Cluster{
				Group:   c.GetGroup(),
				Cluster: c.GetCluster(),
				Version: c.GetVersion(),
				State:   c.GetState(),
			})
		}
	}
	return cells
}

func entryOf(entry *adminv1.BoardEntry, sites []string) Entry {
	return Entry{
		Version:  entry.GetVersion(),
		Modified: entry.GetModified(),
		Want:     entry.GetWant(),
		State:    entry.GetState(),
		Behind:   isBehind(entry),
		Rollout:  entry.GetRollout(),
		Next:     entry.GetNext(),
		Phase:    entry.GetPhase(),
		Sites:    sites,
	}
}

// servedVersions returns the versions that the sites of entries are known to serve, the most common one first.
func servedVersions(entries []Entry) []string {
	versions := []string{}
	siteCounts := map[string]int{}
	for _, entry := range entries {
		if entry.Version == "" || states.Ref(entry.State) == states.Unknown {
			continue
		}
		if siteCounts[entry.Version] == 0 {
			versions = append(versions, entry.Version)
		}
		siteCounts[entry.Version] += len(entry.Sites)
	}

	slices.SortStableFunc(versions, func(a, b string) int { return cmp.Compare(siteCounts[b], siteCounts[a]) })
	return versions
}

// marksOf returns the marks of a cell that has its entries, its clusters and its versions.
func (l layout) marksOf(cell Cell) []Mark {
	has := map[Mark]bool{Mixed: len(cell.Versions) > 1}
	hasSilentClusters := func(site string) bool {
		group := l.groupOf[site]
		return group.GetHasClusters() && group.GetClustersAsOf() == nil
	}

	for _, entry := range cell.Entries {
		state := states.Ref(entry.State)
		has[Unknown] = has[Unknown] || state == states.Unknown || slices.ContainsFunc(entry.Sites, hasSilentClusters)
		has[Behind] = has[Behind] || entry.Behind
		has[Rollout] = has[Rollout] || entry.Phase != ""
		has[Mixed] = has[Mixed] || entry.Modified
	}

	for _, cluster := range cell.Clusters {
		if cluster.IsSilent() {
			has[Unknown] = true
		} else {
			has[Clusters] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(marksInOrder), func(m Mark) bool { return !has[m] })
}

func isBehind(entry *adminv1.BoardEntry) bool {
	state := states.Of(entry)
	if state.Is(states.Delivered, states.Unknown) {
		return false
	}

	// A site that fetches the next version still serves the right one.
	servesWanted := entry.GetVersion() == entry.GetWant() && !entry.GetModified()
	isFetching := state.Is(states.Waiting, states.Delivering)
	return !servesWanted || !isFetching
}
