package view

import (
	"slices"
	"time"
)

// siteList is the document of `get sites`. It has the sites of a Tree as a flat list.
type siteList struct {
	SchemaVersion int          `json:"schemaVersion"`
	AsOf          *time.Time   `json:"asOf,omitempty"`
	Items         []listedSite `json:"items"`
	// Limits explains why the document may be incomplete.
	Limits

	// wide adds the columns of Picture.Wide to the text.
	wide bool
}

// listedSite is a Member together with its place in the tree.
type listedSite struct {
	Member
	Group string `json:"group"`
	// Root means that the site leads its group.
	Root bool `json:"root"`
}

// Sites returns the sites that have one of the names, or all sites if there are no names. They are in the order of
// the tree. Of the options, only Wide applies.
func (p Picture) Sites(names ...string) siteList {
	doc := siteList{
		SchemaVersion: SchemaVersion,
		AsOf:          p.AsOf,
		Items:         []listedSite{},
		Limits:        p.Limits,
		wide:          p.Wide,
	}
	for _, placed := range p.arrange() {
		group := placed.group
		for _, m := range group.Members {
			if len(names) == 0 || slices.Contains(names, m.Site) {
				doc.Items = append(doc.Items, listedSite{Member: m, Group: group.Group, Root: m.Site == group.Root})
			}
		}
	}
	return doc
}

// Text returns a table with one row for each site, followed by warnings if it may be incomplete. The first three
// columns have one word each, so that scripts can cut them.
func (d siteList) Text(s Style) string {
	columns := Picture{Tree: Tree{AsOf: d.AsOf}, Wide: d.wide}
	head := append([]string{"NAME", "GROUP"}, columns.statusHeadings()...)

	var rows [][]cell
	for _, site := range d.Items {
		row := []cell{plain(site.Site), plain(site.Group)}
		rows = append(rows, append(row, columns.statusCells(site.Member)...))
	}

	if !d.wide {
		head, rows = dropOptionalColumns(s.Width, head, rows)
	}
	return table(s, head, rows) + d.Limits.text(s, d.AsOf)
}
