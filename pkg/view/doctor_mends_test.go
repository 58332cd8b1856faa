package view

import (
	"strings"
	"testing"
)

// TestDoctor_Ending: the text ends with what needs attention. Failures come first, and each finding and fix is shown once.
func TestDoctor_Ending(t *testing.T) {
	fine := Check{Name: "quorum", State: CheckOK, Detail: "three members"}
	backup := Check{Name: "backup", State: CheckWarn, Detail: "none was made", Mend: "make one"}
	troubled := []CheckedSite{
		{Site: "a", Checks: []Check{
			fine, backup,
			{Name: "rights", State: "unknown", Detail: "Harbor does not list them"},
			{Name: "clock of c", State: CheckFail, Detail: "no answer", Mend: "start c", Error: "from a"},
			{Name: "disk", State: CheckFail, Detail: "it is full", Mend: "make room"},
		}},
		{Site: "b", Checks: []Check{
			backup, {Name: "clock of c", State: CheckFail, Detail: "no answer", Mend: "start c", Error: "from b"},
		}},
		{Site: "c", Checks: []Check{{Name: "agent", State: CheckFail, Detail: "it is down", Mend: "start c"}}},
	}
	const findings = `
What to do
Failed at a, b (clock of c): no answer
Failed at c (agent): it is down
  Fix: start c

Failed at a (disk): it is full
  Fix: make room

Warning at a, b (backup): none was made
  Fix: make one

Not checked at a (rights): Harbor does not list them
`
	for _, c := range []struct {
		sites         []CheckedSite
		count, ending string
	}{
		{troubled, "Checked 3 sites: 1 check is ok; --all lists it.\n", findings},
		{troubled[2:], "Checked 1 site: no check is ok.\n", "\nWhat to do\nFailed at c (agent): it is down\n  Fix: start c\n"},
		{[]CheckedSite{{Checks: []Check{fine}}}, "Checked 1 site: 1 check is ok; --all lists it.\n", "\nNothing needs attention.\n"},
		{nil, "", "Nothing was checked.\n"},
	} {
		d := &Doctor{Sites: c.sites}
		if got := d.Text(Style{Fold: true}); got != c.count+c.ending {
			t.Errorf("on a terminal:\n%swant:\n%s", got, c.count+c.ending)
		}
		if got := d.Text(Style{}); !strings.HasSuffix(got, c.ending) || strings.Count(got, CheckWarn) != d.Count(CheckWarn) {
			t.Errorf("in a pipe:\n%swant all rows, and then:\n%s", got, c.ending)
		}
	}
}
