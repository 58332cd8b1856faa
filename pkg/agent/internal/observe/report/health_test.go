package report

import "testing"

func TestDescribeLost(t *testing.T) {
	for n, want := range map[int]string{
		1: "a push here lost a conflict that is not resolved: see 'fanoutctl conflicts'",
		2: "2 pushes here lost conflicts that are not resolved: see 'fanoutctl conflicts'",
	} {
		if got := describeLost(n).GetText(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
