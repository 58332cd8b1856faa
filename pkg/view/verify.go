package view

import (
	"cmp"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// These are the values of VerifiedSite.State. Later versions may add more.
const (
	VerifyEqual       = "equal"
	VerifyDifferent   = "different"
	VerifyUnreachable = "unreachable"
	// VerifyWitness means that the site has no registry to check.
	VerifyWitness = "witness"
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
	site := v.findOrAddSite(m.GetSite(), m.GetGroup())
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

// findOrAddSite returns the entry of a site. A new entry has the state VerifyUnknown, until the site reports that
// it is done.
func (v *Verify) findOrAddSite(name, group string) *VerifiedSite {
	for i := range v.Sites {
		if v.Sites[i].Site == name {
			return &v.Sites[i]
		}
	}

	v.Sites = append(v.Sites, VerifiedSite{Site: name, Group: group, State: VerifyUnknown, Differences: []Difference{}})
	return &v.Sites[len(v.Sites)-1]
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
