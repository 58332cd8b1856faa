package causes

import (
	"slices"
	"testing"
)

func TestLastingCausesExist(t *testing.T) {
	for _, name := range lastingForImage {
		if !slices.ContainsFunc(All, func(c Cause) bool { return c.Name == name }) {
			t.Errorf("%s is no cause", name)
		}
	}
}
