package view

import (
	"path/filepath"
	"strings"
)

// FinishedRotation is the document of `ca rotate --finish`.
type FinishedRotation struct {
	RotatedAuthority
	// Checked is true if an agent of headquarters was asked about the sites. Otherwise the lists are empty.
	Checked bool `json:"checked"`
	RotationSites
}

// RotationSites are the sites that need a person when the trust in an old authority ends.
type RotationSites struct {
	// CutOff have no certificate of the new authority, and can't get one by themselves.
	CutOff RotationSiteList `json:"cutOff,omitempty"`
	// Unknown have not reported the authority of their certificates, and may not get a new one by themselves.
	Unknown RotationSiteList `json:"unknown,omitempty"`
	// TrustOld trust the old authority until somebody replaces their file in tls.ca. The list includes the sites that
	// have not reported whom they trust.
	TrustOld RotationSiteList `json:"trustOld,omitempty"`
}

// RotationSite is a site of RotationSites.
type RotationSite struct {
	// Site is empty for a group whose sites are not known.
	Site  string `json:"site,omitempty"`
	Group string `json:"group"`
}

// RotationSiteList is one of the lists in RotationSites.
type RotationSiteList []RotationSite

// String names all sites with their groups.
func (l RotationSiteList) String() string {
	names := make([]string, len(l))
	for i, s := range l {
		names[i] = s.Site + " (" + s.Group + ")"
		if s.Site == "" {
			names[i] = "all of " + s.Group
		}
	}
	return Clean(strings.Join(names, ", "))
}

// Text says what is left to do at which sites.
func (r FinishedRotation) Text(s Style) string {
	if len(r.CutOff)+len(r.Unknown)+len(r.TrustOld) == 0 {
		return r.RotatedAuthority.Text(s)
	}
	text := "ended the trust in the old authority in " + Clean(r.Dir) + "\n"
	const fix = "Give each a certificate from \"fanoutctl ca issue\", or let it join again with a new token.\n"
	if len(r.CutOff) > 0 {
		text += "\nThese sites are cut off: " + r.CutOff.String() + "\n" + fix
	}
	if len(r.Unknown) > 0 {
		text += "\nThese sites are cut off if their certificates are from the old authority: " + r.Unknown.String() + "\n" + fix
	}
	if len(r.TrustOld) > 0 {
		text += "\nThese sites still trust the old authority: " + r.TrustOld.String() + "\n" +
			"Copy " + Clean(filepath.Join(r.Dir, "ca.crt")) + " to the file in tls.ca of each. The agent reads it by itself.\n"
	}
	return text
}
