package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Diff is the document of `diff`, which compares two sites with each other.
type Diff struct {
	SchemaVersion int  `json:"schemaVersion"`
	Equal         bool `json:"equal"`
	// Compared lists what was compared: "catalog", "tags" and "referrers". Later versions may add more.
	Compared []string  `json:"compared"`
	A        DiffSide  `json:"a"`
	B        DiffSide  `json:"b"`
	Refs     []DiffRef `json:"refs"`
}

// DiffSide is one of the two sites in a Diff.
type DiffSide struct {
	Site     string `json:"site"`
	Group    string `json:"group"`
	Epoch    string `json:"epoch"`
	Revision uint64 `json:"revision"`
	// View is a digest over the site's catalog, and Shown is a digest over what its registry serves. Both
	// cover only the repositories to which both sites subscribe.
	View  string `json:"view"`
	Shown string `json:"shown"`
	// Refs is the number of refs that were compared.
	Refs uint64 `json:"refs"`
	// Witness means that the site has no registry, so only its catalog is compared.
	Witness bool `json:"witness"`
}

// DiffRef is a ref that differs between the two sites.
type DiffRef struct {
	Ref string     `json:"ref"`
	A   DiffAtSite `json:"a"`
	B   DiffAtSite `json:"b"`
}

// DiffAtSite is the state of a ref at one site. Digest is the digest in the site's catalog, and Shown is the
// digest in its registry. Each is empty if there is none.
type DiffAtSite struct {
	Digest    string `json:"digest"`
	Revision  uint64 `json:"revision"`
	Shown     string `json:"shown"`
	Referrers uint32 `json:"referrers"`
}

// DiffOf compares two sites by their results of `verify`. Their digests (View and Shown) decide whether they are
// equal. Refs names the refs that differ only if the responses have listed the individual refs.
func DiffOf(a, b VerifiedSite) Diff {
	sideOf := func(x VerifiedSite) DiffSide {
		return DiffSide{
			Site:     x.Site,
			Group:    x.Group,
			Epoch:    x.Epoch,
			Revision: x.Revision,
			View:     x.View,
			Shown:    x.Shown,
			Refs:     x.Refs,
			Witness:  x.State == VerifyWitness,
		}
	}
	diff := Diff{
		SchemaVersion: SchemaVersion,
		A:             sideOf(a),
		B:             sideOf(b),
		Equal:         a.View == b.View && a.Shown == b.Shown,
		Compared:      []string{"catalog", "tags", "referrers"},
		Refs:          []DiffRef{},
	}

	// A witness has no registry, so only the catalogs can be compared.
	onlyCatalogs := len(diff.witnesses()) > 0
	if onlyCatalogs {
		diff.Equal = a.View == b.View
		diff.Compared = []string{"catalog"}
	}

	diff.Refs = append(diff.Refs, differingRefs(a.refs, b.refs, onlyCatalogs)...)
	return diff
}

// differingRefs returns the refs that differ between two sites, sorted by name. If onlyCatalogs is set, it ignores what
// the registries serve.
func differingRefs(refsA, refsB []*adminv1.VerifiedRef, onlyCatalogs bool) []DiffRef {
	byName := map[string]*DiffRef{}
	entryFor := func(ref string) *DiffRef {
		if byName[ref] == nil {
			byName[ref] = &DiffRef{Ref: ref}
		}
		return byName[ref]
	}
	for _, r := range refsA {
		entryFor(r.GetRef()).A = diffAtSiteOf(r)
	}
	for _, r := range refsB {
		entryFor(r.GetRef()).B = diffAtSiteOf(r)
	}

	var differing []DiffRef
	for _, entry := range byName {
		// Revisions are not compared. They can differ for the same digest, depending on how a group caught up.
		catalogsDiffer := entry.A.Digest != entry.B.Digest
		registriesDiffer := entry.A.Shown != entry.B.Shown || entry.A.Referrers != entry.B.Referrers
		comparedRegistriesDiffer := !onlyCatalogs && registriesDiffer
		if catalogsDiffer || comparedRegistriesDiffer {
			differing = append(differing, *entry)
		}
	}

	slices.SortFunc(differing, func(x, y DiffRef) int { return strings.Compare(x.Ref, y.Ref) })
	return differing
}

// diffAtSiteOf converts the state of a ref at one site.
func diffAtSiteOf(r *adminv1.VerifiedRef) DiffAtSite {
	return DiffAtSite{
		Digest:    r.GetWant(),
		Revision:  r.GetRevision(),
		Shown:     r.GetShown(),
		Referrers: r.GetReferrers(),
	}
}

// witnesses returns the names of the compared sites that have no registry.
func (d Diff) witnesses() (names []string) {
	for _, x := range []DiffSide{d.A, d.B} {
		if x.Witness && !slices.Contains(names, Clean(x.Site)) {
			names = append(names, Clean(x.Site))
		}
	}
	return names
}

// catalogsText describes the result for two sites of which at least one is a witness. a and b are the labels
// of the sites.
func (d Diff) catalogsText(a, b string, witnesses []string) string {
	outcome := "are equal"
	if !d.Equal {
		outcome = "differ"
	}
	text := fmt.Sprintf("The catalogs of %s and %s %s\n", a, b, outcome)
	for _, name := range witnesses {
		text += name + " is a witness and has no registry to compare\n"
	}
	return text
}

// Text reports whether the sites are equal. If they are not, it adds a table with two rows for each ref that
// differs.
func (d Diff) Text(s Style) string {
	text := d.summaryText()
	if d.Equal || len(d.Refs) == 0 {
		return text
	}
	return text + "\n" + d.table(s)
}

// summaryText says whether the sites are equal, and what was compared.
func (d Diff) summaryText() string {
	a := d.A.label()
	b := d.B.label()
	if witnesses := d.witnesses(); len(witnesses) > 0 {
		return d.catalogsText(a, b, witnesses)
	}

	if d.Equal {
		return fmt.Sprintf("%s and %s are equal: %s compared, with the same digests and referrers in both catalogs and registries\n",
			a, b, Plural(int(d.A.Refs), "ref")) +
			"Manifests and blobs were not checked; to check them, run: fanoutctl verify SITE\n"
	}

	catalogs := comparisonText("their catalogs", d.A.View == d.B.View)
	registries := comparisonText("the tags and referrers in their registries", d.A.Shown == d.B.Shown)
	return fmt.Sprintf("%s and %s differ: %s, %s\n", a, b, catalogs, registries)
}

// label returns the name of the site with its revision.
func (side DiffSide) label() string {
	return fmt.Sprintf("%s (revision %d)", Clean(side.Site), side.Revision)
}

// comparisonText says that the things in subject are equal, or that they differ.
func comparisonText(subject string, equal bool) string {
	if equal {
		return subject + " are equal"
	}
	return subject + " differ"
}

// table returns a table with two rows for each ref that differs, one for each site.
func (d Diff) table(s Style) string {
	var rows [][]cell
	for _, r := range d.Refs {
		rows = append(rows, d.A.row(r.Ref, r.A), d.B.row(r.Ref, r.B))
	}
	return table(s, []string{"REF", "SITE", "REVISION", "CATALOG", "REGISTRY", "REFERRERS"}, rows)
}

// row returns the row that displays the state of a ref at this site.
func (side DiffSide) row(ref string, atSite DiffAtSite) []cell {
	notServed := "(none)"
	if side.Witness {
		notServed = "(no registry)"
	}

	return []cell{
		plain(ref),
		plain(side.Site),
		number(nonzeroText(atSite.Revision)),
		plain(cmp.Or(atSite.Digest, "(none)")),
		plain(cmp.Or(atSite.Shown, notServed)),
		number(nonzeroText(uint64(atSite.Referrers))),
	}
}
