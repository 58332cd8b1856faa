package skip

import (
	"slices"
	"testing"
)

func TestAllBut(t *testing.T) {
	for want, kept := range map[string][]int{
		"0-":       nil,
		"2-":       {0, 1},
		"0,2-4,7-": {6, 1, 5},
		"0-18,20-": {19},
	} {
		text := AllBut(kept).String()
		if text != want {
			t.Errorf("all but %v: got %q, want %q", kept, text, want)
		}

		list := AllBut(nil) // Set must replace this.
		if err := list.Set(text); err != nil {
			t.Fatal(err)
		}
		for number := range 30 {
			if list.Has(number) == slices.Contains(kept, number) {
				t.Errorf("%q has %d: %v", text, number, list.Has(number))
			}
		}
	}
}

func TestSet_Refuses(t *testing.T) {
	for _, text := range []string{"a", "-3", "5-2", "1,,2", "1-2-3", "1-x"} {
		if err := new(List).Set(text); err == nil {
			t.Errorf("%q is accepted", text)
		}
	}
}
