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

// Doctor is the document of `doctor`.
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
	Mend   string `json:"mend"`
	Error  string `json:"error,omitempty"` // the full error, if detail summarizes one
}

// Add adds the checks of a site.
func (d *Doctor) Add(r *adminv1.DoctorResponse) {
	s := CheckedSite{Site: r.GetSite(), Group: r.GetGroup(), Checks: checksOf(r.GetChecks())}
	d.Sites = append(d.Sites, s)
	slices.SortStableFunc(d.Sites, func(a, b CheckedSite) int {
		return cmp.Or(strings.Compare(a.Group, b.Group), strings.Compare(a.Site, b.Site))
	})
}

func checksOf(list []*adminv1.Check) []Check {
	out := []Check{}
	for _, c := range list {
		out = append(out, Check{Name: c.GetName(), State: c.GetState(), Detail: c.GetDetail(), Mend: c.GetMend(), Error: c.GetError()})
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

// Text returns one line for each check, and then what to do.
func (d *Doctor) Text(s Style) string {
	var checks, passed []siteCheck
	for _, x := range d.Sites {
		for _, c := range x.Checks {
			checks = append(checks, siteCheck{c, x.Site})
		}
	}
	if s.Fold {
		checks, passed = triage(checks, siteCheck.concern)
	}
	var rows [][]cell
	var todo todos
	for _, c := range checks {
		rows = append(rows, []cell{plain(c.site), plain(c.Name), {text: c.State, color: checkColor(c.State)}, plain(c.Detail)})
	}
	for _, c := range slices.Concat(checks, passed) {
		todo.add(c.site+", "+c.Name, c.Mend)
	}
	text := foldedText("check", slices.Repeat([]string{CheckOK}, len(passed)), len(rows) > 0)
	if len(rows) == 0 && len(passed) > 0 {
		return "Checked " + Plural(len(d.Sites), "site") + ": " + text + todo.text(s, 0)
	}
	return table(s, []string{"SITE", "CHECK", "STATE", "DETAIL"}, rows) + text + todo.text(s, 0)
}
