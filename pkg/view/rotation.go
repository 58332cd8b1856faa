package view

import (
	"path/filepath"
	"strings"
)

// FinishedRotation is the document of `ca rotate --finish`, which ends the trust in the old certificate
// authority after it was replaced by a new one.
type FinishedRotation struct {
	RotatedAuthority
	// Checked is true if an agent of headquarters was asked about the sites. If it is false, the lists in
	// RotationSites are empty.
	Checked bool `json:"checked"`
	RotationSites
}

// RotationSites lists the sites at which a person has to act when the trust in the old certificate authority
// ends.
type RotationSites struct {
	// CutOff lists the sites that have no certificate from the new authority, and can't get one by themselves.
	CutOff RotationSiteList `json:"cutOff,omitempty"`
	// Unknown lists the sites that have not reported which authority issued their certificates, and that may
	// be unable to get a new certificate by themselves.
	Unknown RotationSiteList `json:"unknown,omitempty"`
	// TrustOld lists the sites that trust the old authority until somebody replaces the file that their key
	// tls.ca names. It includes the sites that have not reported which authorities they trust.
	TrustOld RotationSiteList `json:"trustOld,omitempty"`
}

// RotationSite is an entry of a list in RotationSites.
type RotationSite struct {
	// Site is the name of the site. It is empty if the entry stands for a whole group whose sites are not
	// known.
	Site  string `json:"site,omitempty"`
	Group string `json:"group"`
}

// RotationSiteList is one of the lists in RotationSites.
type RotationSiteList []RotationSite

// String returns the names of all sites with their groups, separated by commas.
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

// Text describes what is left to do, and at which sites.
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
