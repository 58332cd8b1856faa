package diagnose

import (
	"slices"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
)

func TestWithProblems(t *testing.T) {
	failed := Fail("registry", "it does not answer", "start it")
	got := withProblems([]Check{failed}, []view.Problem{
		{Cause: "registry-unreachable", Fix: "start it"},
		{Cause: "certificate-expires"},
		{Cause: "quota", Summary: "the quota is used up", Fix: "raise it"},
	})
	if want := []Check{failed, Warn("problem: quota", "the quota is used up", "raise it")}; !slices.Equal(got, want) {
		t.Errorf("got %+v", got)
	}
}
