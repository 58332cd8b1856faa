package view

import (
	"fmt"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// ForgottenGroups is the document of `group forget`.
type ForgottenGroups struct {
	SchemaVersion int      `json:"schemaVersion"`
	DryRun        bool     `json:"dryRun"`
	Groups        []string `json:"groups"`
	Sites         []string `json:"sites"`
	// Rollouts are the IDs of the rollouts that skip one of the groups.
	Rollouts []string `json:"rollouts"`
	// Revoked means that the certificates of the sites are revoked.
	Revoked bool `json:"revoked,omitempty"`
}

// ForgottenOf converts the response of ForgetGroup to its document. dryRun is the value from the request.
func ForgottenOf(resp *adminv1.ForgetGroupResponse, dryRun bool) ForgottenGroups {
	return ForgottenGroups{
		SchemaVersion: SchemaVersion,
		DryRun:        dryRun,
		Groups:        append([]string{}, resp.GetGroups()...),
		Sites:         append([]string{}, resp.GetSites()...),
		Rollouts:      append([]string{}, resp.GetRollouts()...),
		Revoked:       resp.GetRevoked(),
	}
}

// Text lists the groups, sites and rollouts.
func (f ForgottenGroups) Text(style Style) string {
	verb := "Removed"
	skipped := "Skipped in"
	if f.DryRun {
		verb = "Would remove"
		skipped = "Would be skipped in"
	}

	list := func(noun string, names []string) string {
		return Plural(len(names), noun) + " (" + Clean(strings.Join(names, ", ")) + ")"
	}
	text := fmt.Sprintf("%s: %s with %s\n", verb, list("group", f.Groups), list("site", f.Sites))
	if len(f.Rollouts) > 0 {
		text += fmt.Sprintf("%s %s\n", skipped, list("rollout", f.Rollouts))
	}

	switch {
	case f.Revoked && f.DryRun:
		text += "Would revoke the certificates of these sites.\n"
	case f.Revoked:
		text += "Revoked the certificates of these sites. To let one return, run: fanoutctl ca unrevoke site SITE --group GROUP\n"
	}
	return text
}
