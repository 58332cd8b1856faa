package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// These are the values of VerifiedSite.State. Later versions may add more.
const (
	VerifyEqual       = "equal"
	VerifyDifferent   = "different"
	VerifyUnreachable = "unreachable"
	VerifyWitness     = "witness"
	// VerifyUnknown means that no difference was found, but the check was not complete.
	VerifyUnknown = "unknown"
	// VerifyAccepted means that all differences are local changes that the configuration accepts.
	VerifyAccepted = "accepted"
)

// Verify is the document of `verify`, which compares the registries of sites with the catalog.
type Verify struct {
	SchemaVersion int            `json:"schemaVersion"`
	Sites         []VerifiedSite `json:"sites"`
}

// VerifiedSite is the result for one site.
type VerifiedSite struct {
	Site  string `json:"site"`
	Group string `json:"group"`
	State string `json:"state"`
	// Reason explains why the state is unreachable or unknown.
	Reason string `json:"reason"`

	// Epoch and Revision identify the version of the catalog that the site has.
	Epoch    string `json:"epoch"`
	Revision uint64 `json:"revision"`
	// View is a digest over the site's catalog, which says what the site should serve. Shown is a digest over
	// what the site's registry really serves. Both are computed in the same way, so they can be compared.
	View  string `json:"view"`
	Shown string `json:"shown"`

	// Refs, Manifests and Blobs count what was checked. Bytes is the amount of data that was read and hashed.
	Refs      uint64 `json:"refs"`
	Manifests uint64 `json:"manifests"`
	Blobs     uint64 `json:"blobs"`
	Bytes     int64  `json:"bytes"`

	// Repaired is the number of refs that were fixed. Differences lists the differences that remain.
	Repaired    uint64       `json:"repaired"`
	Differences []Difference `json:"differences"`

	// refs has the state of each ref, if the request asked for that list. DiffOf compares these lists.
	refs []*adminv1.VerifiedRef
}

// Difference is a difference between a site and the catalog. If Ref is empty, it concerns the whole site.
type Difference struct {
	Ref string `json:"ref"`
	// Kind is a fixed word such as "missing-tag" or "wrong-bytes".
	Kind string `json:"kind"`
	// Digest identifies the content that is missing or wrong. Shown is what the registry serves instead, if
	// anything.
	Digest string `json:"digest"`
	Shown  string `json:"shown"`
	Reason string `json:"reason"`
	// Accepted means that the difference is a local change that the configuration accepts.
	Accepted bool `json:"accepted"`
	// Error is the full error, if Reason is only a summary of it.
	Error string `json:"error,omitempty"`
}

// Add adds one message of the response stream to the document. The messages of several sites may be
// interleaved.
func (v *Verify) Add(m *adminv1.VerifyResponse) {
	i := slices.IndexFunc(v.Sites, func(site VerifiedSite) bool { return site.Site == m.GetSite() })
	if i < 0 {
		i = len(v.Sites)
		v.Sites = append(v.Sites, VerifiedSite{
			Site:        m.GetSite(),
			Group:       m.GetGroup(),
			State:       VerifyUnknown,
			Differences: []Difference{},
		})
	}

	site := &v.Sites[i]
	switch {
	case m.GetRef() != nil:
		site.refs = append(site.refs, m.GetRef())
	case m.GetDifference() != nil:
		d := m.GetDifference()
		site.Differences = append(site.Differences, Difference{
			Ref:      d.GetRef(),
			Kind:     d.GetKind(),
			Digest:   d.GetDigest(),
			Shown:    d.GetShown(),
			Reason:   d.GetReason(),
			Accepted: d.GetAccepted(),
			Error:    d.GetError(),
		})
	case m.GetDone() != nil:
		d := m.GetDone()
		site.State = d.GetState()
		site.Reason = d.GetReason()
		site.Epoch = d.GetEpoch()
		site.Revision = d.GetRevision()
		site.View = d.GetView()
		site.Shown = d.GetShown()
		site.Refs = d.GetRefs()
		site.Manifests = d.GetManifests()
		site.Blobs = d.GetBlobs()
		site.Bytes = d.GetBytes()
		site.Repaired = d.GetRepaired()
	}
}

// Sort sorts the sites, with parents before children.
func (v *Verify) Sort() {
	slices.SortStableFunc(v.Sites, func(a, b VerifiedSite) int {
		byPath := slices.Compare(strings.Split(a.Group, "/"), strings.Split(b.Group, "/"))
		return cmp.Or(byPath, strings.Compare(a.Site, b.Site))
	})
}

// Count returns the number of sites in a state.
func (v *Verify) Count(state string) (n int) {
	for i := range v.Sites {
		if v.Sites[i].State == state {
			n++
		}
	}
	return n
}

func verifyColor(state string) string {
	switch state {
	case VerifyEqual, VerifyAccepted:
		return green
	case VerifyDifferent:
		return red
	case VerifyUnreachable, VerifyUnknown:
		return yellow
	}
	return dim
}

// Text returns a table of the sites, and a table of the differences if there are any.
func (v *Verify) Text(s Style) string {
	var rows, diffs [][]cell
	for i := range v.Sites {
		site := &v.Sites[i]
		rows = append(rows, []cell{
			plain(site.Site),
			plain(site.Group),
			{text: site.State, color: verifyColor(site.State)},
			number(countText(site.Revision)),
			number(countText(site.Refs)),
			number(countText(site.Manifests)),
			number(countText(site.Blobs)),
			number(bytesText(site.Bytes)),
			number(nonzeroText(uint64(len(site.Differences)))),
			number(nonzeroText(site.Repaired)),
			plain(site.Reason),
		})
		for _, d := range site.Differences {
			diffs = append(diffs, []cell{
				plain(site.Site), plain(cmp.Or(d.Ref, "(the site)")), plain(d.Kind), plain(d.Digest), plain(d.Reason),
			})
		}
	}

	head := []string{
		"SITE", "GROUP", "STATE", "REVISION", "REFS", "MANIFESTS", "BLOBS", "READ", "DIFFERENCES", "REPAIRED", "REASON",
	}
	text := table(s, head, rows)
	if len(diffs) > 0 {
		text += "\n" + table(s, []string{"SITE", "REF", "KIND", "DIGEST", "REASON"}, diffs)
	}
	return text
}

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

// DiffOf compares two verified sites. It also compares their individual refs, if the responses have listed
// them.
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
	label := func(x DiffSide) string { return fmt.Sprintf("%s (revision %d)", Clean(x.Site), x.Revision) }
	witnesses := d.witnesses()

	hasRefsToList := !d.Equal && len(d.Refs) > 0
	if len(witnesses) > 0 && !hasRefsToList {
		return d.catalogsText(label(d.A), label(d.B), witnesses)
	}
	if d.Equal {
		return fmt.Sprintf("%s and %s are equal: %s compared, with the same digests and referrers in both catalogs and registries\n",
			label(d.A), label(d.B), Plural(int(d.A.Refs), "ref")) +
			"Manifests and blobs were not checked; to check them, run: fanoutctl verify SITE\n"
	}

	// View is a digest over a site's catalog, and Shown is one over what its registry serves.
	verdict := func(subject string, equal bool) string {
		if equal {
			return subject + " are equal"
		}
		return subject + " differ"
	}
	text := fmt.Sprintf("%s and %s differ: %s, %s\n", label(d.A), label(d.B),
		verdict("their catalogs", d.A.View == d.B.View),
		verdict("the tags and referrers in their registries", d.A.Shown == d.B.Shown))
	if len(d.Refs) == 0 {
		return text
	}

	if len(witnesses) > 0 {
		text = d.catalogsText(label(d.A), label(d.B), witnesses)
	}
	return text + "\n" + d.table(s)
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
