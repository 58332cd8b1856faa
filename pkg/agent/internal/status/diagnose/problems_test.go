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
		{Cause: "quota", Summary: "the quota is used up", Fix: "raise it", Manual: "causes.md#quota"},
	})
	if want := []Check{failed, Warn("problem: quota", "the quota is used up", "raise it; see causes.md#quota")}; !slices.Equal(got, want) {
		t.Errorf("got %+v", got)
	}
}

func TestChecksBelow(t *testing.T) {
	got := checksBelow([]view.Problem{
		{Cause: "quota", Subject: view.Subject{Site: "sz"}, Summary: "it is used up", Fix: "raise it", Manual: "a"},
		{Cause: "behind", Subject: view.Subject{Group: "hq/hn"}, State: "behind", Manual: "b"},
		{Cause: "quota", Subject: view.Subject{Site: "gz"}},
	})
	want := []Check{
		Warn("below: quota", "sz: it is used up; fanoutctl status lists 1 more", "raise it; see a"),
		Warn("below: behind", "hq/hn: behind", "run fanoutctl describe hq/hn; see b"),
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %+v", got)
	}
}
