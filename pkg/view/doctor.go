package view

import (
	"cmp"
	"slices"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// States of a check. More may be added.
const (
	CheckOK   = "ok"
	CheckWarn = "warn"
	CheckFail = "fail"
)

// Doctor is the document of `doctor`, which checks the setup of sites.
type Doctor struct {
	SchemaVersion int           `json:"schemaVersion"`
	Sites         []CheckedSite `json:"sites"`
}

// CheckedSite has the checks of one site.
type CheckedSite struct {
	Site   string  `json:"site"`
	Group  string  `json:"group"`
	Checks []Check `json:"checks"`
}

// Check is the result of one check.
type Check struct {
	Name   string `json:"name"`
	State  string `json:"state"`
	Detail string `json:"detail"`
	// Mend describes how to fix what the check found. It is empty if the state is ok.
	Mend string `json:"mend"`
	// Error is the full error, if Detail is only a summary of it.
	Error string `json:"error,omitempty"`
}

// Add adds the checks of a site. It keeps the sites sorted by group and name.
func (d *Doctor) Add(resp *adminv1.DoctorResponse) {
	s := CheckedSite{Site: resp.GetSite(), Group: resp.GetGroup(), Checks: checksOf(resp.GetChecks())}
	d.Sites = append(d.Sites, s)
	slices.SortStableFunc(d.Sites, func(a, b CheckedSite) int {
		return cmp.Or(strings.Compare(a.Group, b.Group), strings.Compare(a.Site, b.Site))
	})
}

// checksOf converts checks. It never returns nil, so that JSON has an empty list and not null.
func checksOf(list []*adminv1.Check) []Check {
	out := []Check{}
	for _, c := range list {
		out = append(out, Check{
			Name:   c.GetName(),
			State:  c.GetState(),
			Detail: c.GetDetail(),
			Mend:   c.GetMend(),
			Error:  c.GetError(),
		})
	}
	return out
}

// Count returns the number of checks in a state.
func (d *Doctor) Count(state string) (n int) {
	for _, s := range d.Sites {
		for _, c := range s.Checks {
			if c.State == state {
				n++
			}
		}
	}
	return n
}

func checkColor(state string) string {
	switch state {
	case CheckOK:
		return green
	case CheckWarn:
		return yellow
	case CheckFail:
		return red
	}
	return dim
}

// siteCheck is a check with the name of its site.
type siteCheck struct {
	Check
	site string
}

// concern returns how much attention the check needs.
func (c Check) concern() concern {
	switch c.State {
	case CheckFail:
		return concernFailed
	case CheckWarn:
		return concernWarning
	case CheckOK:
		return concernNone
	}
	return concernUnknown
}

// Text returns one line for each check or, if Style.Fold is set, only the number of passed checks. It ends
// with the checks that need attention, and their fixes.
func (d *Doctor) Text(style Style) string {
	var checks []siteCheck
	var rows [][]cell
	for _, x := range d.Sites {
		for _, c := range x.Checks {
			checks = append(checks, siteCheck{c, x.Site})
			stateCell := cell{text: c.State, color: checkColor(c.State)}
			rows = append(rows, []cell{plain(x.Site), plain(c.Name), stateCell, plain(c.Detail)})
		}
	}
	if len(checks) == 0 {
		return "Nothing was checked.\n"
	}

	// triage puts the most urgent checks first, and sets apart those that need no attention.
	notOK, passed := triage(checks, func(c siteCheck) concern { return c.concern() })
	advice := findingsText(style, findingsOf(notOK))
	if !style.Fold {
		return table(style, []string{"SITE", "CHECK", "STATE", "DETAIL"}, rows) + "\n" + advice
	}

	// foldedText takes the state of each hidden row, and returns a line that counts them, or "" for none.
	passedStates := slices.Repeat([]string{CheckOK}, len(passed))
	passedText := cmp.Or(foldedText("check", passedStates, false /* hasDisplayedRows */), "no check is ok.\n")
	return "Checked " + Plural(len(d.Sites), "site") + ": " + passedText + "\n" + advice
}

// finding is a check that is not ok, with all sites at which it has the same result.
type finding struct {
	Check
	sites []string
}

// findingsOf merges equal checks of different sites into one finding. Findings with the same fix follow each
// other, and the others keep their order.
func findingsOf(checks []siteCheck) (findings []finding) {
	for _, c := range checks {
		// Clear the error, which is not displayed, so that checks that differ only in it are merged.
		c.Error = ""
		if i := slices.IndexFunc(findings, func(f finding) bool { return f.Check == c.Check }); i >= 0 {
			findings[i].sites = append(findings[i].sites, c.site)
			continue
		}

		// Insert the finding after the last one with the same fix, or else at the end.
		insertAt := len(findings)
		for i, f := range findings {
			if f.sharesFix(c.Check) {
				insertAt = i + 1
			}
		}
		findings = slices.Insert(findings, insertAt, finding{c.Check, []string{c.site}})
	}
	return findings
}

// sharesFix reports whether the finding has a fix, and c has the same one.
func (f finding) sharesFix(c Check) bool { return f.Mend != "" && f.Mend == c.Mend }

// label returns the word with which the finding begins. It differs from the state, so that a script that
// searches the output for "warn" finds each check only once, in the table.
func (f finding) label() string {
	switch f.State {
	case CheckFail:
		return "Failed"
	case CheckWarn:
		return "Warning"
	}
	return "Not checked"
}

// findingsText describes what is wrong and how to fix it. Several findings with the same fix form one
// paragraph, which ends with that fix.
func findingsText(style Style, findings []finding) string {
	if len(findings) == 0 {
		return "Nothing needs attention.\n"
	}

	var paragraphs []string
	text := ""
	for i, f := range findings {
		what := " at " + strings.Join(f.sites, ", ") + " (" + f.Name + "): " + f.Detail
		text += style.paint(checkColor(f.State), f.label()) + Clean(what) + "\n"
		nextHasSameFix := i+1 < len(findings) && f.sharesFix(findings[i+1].Check)
		if nextHasSameFix {
			continue // the paragraph goes on
		}

		if f.Mend != "" {
			text += "  Fix: " + Clean(f.Mend) + "\n"
		}
		paragraphs = append(paragraphs, text)
		text = ""
	}

	return style.paint(bold, "What to do") + "\n" + strings.Join(paragraphs, "\n")
}
