package diagnose

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/rules/notice"
	"github.com/fanout-io/fanout/internal/testing/problemtest"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/view"
)

const repositoryRoot = "../../../../.."

// TestProblems_EachCauseInDoctor: doctor has one line for the problem with its link, whether or not a probe has found it.
func TestProblems_EachCauseInDoctor(t *testing.T) {
	for _, c := range problemtest.Cases(t, repositoryRoot) {
		problems := c.Problems()
		probe := Fail("probe", c.English, "fix it").withCause(c.Cause)
		for state, before := range map[string][]Check{CheckWarn: nil, CheckFail: {probe}} {
			response := &adminv1.DoctorResponse{Site: "hq-a", Group: "hq"}
			for _, check := range withProblems(before, problems, "hq") {
				response.Checks = append(response.Checks, check.Message())
			}
			var doctor view.Doctor
			doctor.Add(response)
			text := strings.Join(strings.Fields(doctor.Text(view.Style{})), " ")
			if len(response.GetChecks()) != 1 || doctor.Count(state) != 1 || !strings.Contains(text, c.Link) {
				t.Errorf("%s: want one check with the state %s and the link: %s", c.Cause, state, text)
			}
			if before == nil && !strings.Contains(text, problems[0].Summary.GetText()) {
				t.Errorf("%s: doctor lacks %q: %s", c.Cause, problems[0].Summary.GetText(), text)
			}
		}
	}
}

// TestProblems_EachCauseInWhy: why blames a problem only for its effects, and only once it has begun to fail.
func TestProblems_EachCauseInWhy(t *testing.T) {
	blamedFor := map[string]string{
		"disk-full": "record-not-received", "disk-error": "record-not-received", "raft-log": "record-not-received",
		"signing-key-expires": "record-unsigned", "authority-expires": "unreachable", "certificate-expires": "no-parent",
	}
	for _, c := range problemtest.Cases(t, repositoryRoot) {
		ask := func(group, site, effect string) *adminv1.WhyResponse {
			resp := &adminv1.WhyResponse{Answer: "It waits.", Cause: effect, Hops: []*adminv1.WhyHop{{Group: group, Site: site}}}
			addProblemToAnswer(resp, c.Problems())
			return resp
		}
		effect, holdsUp := blamedFor[c.Cause]
		if !holdsUp {
			if got := ask("hq", "hq-a", "record-not-received"); got.GetExactCause() != "" {
				t.Errorf("%s holds up no record: %v", c.Cause, got)
			}
			continue
		}
		for _, e := range c.Tree.GetGroups()[0].GetMembers()[0].GetExpiries() {
			if got := ask("hq", "hq-a", effect); got.GetExactCause() != "" {
				t.Errorf("%s is blamed before the end: %v", c.Cause, got)
			}
			e.NotAfter = c.Tree.GetAsOf()
		}
		p, got := c.Problems()[0], ask("hq", "hq-a", effect)
		namesIt := strings.Contains(got.GetAnswer(), p.Summary.GetText()) && got.GetMend() == p.Fix.GetText()
		if !namesIt || got.GetCause() != effect || got.GetExactCause() != c.Cause {
			t.Errorf("%s: got %v", c.Cause, got)
		}
		for _, got := range []*adminv1.WhyResponse{ask("hq/gd", "gd-a", effect), ask("hq", "hq-a", "quota")} {
			if got.GetExactCause() != "" {
				t.Errorf("%s is blamed for another route or another effect: %v", c.Cause, got)
			}
		}
	}
}

func TestWithProblems(t *testing.T) {
	checks := []Check{pass("access", "no roles apply"), pass("disk", "it has room again").withCause("disk-low")}
	var got []string
	for _, c := range withProblems(checks, []problem.Problem{
		{Cause: "disk-low", Subject: problem.Subject{Group: "hq", Site: "hq-a"}},
		{Cause: "disk-low", Subject: problem.Subject{Group: "hq/sz", Site: "sz"}, Summary: sentence.Quote("it is low"), Fix: sentence.Quote("free it")},
		{Cause: "behind", Subject: problem.Subject{Group: "hq/hn"}, State: "behind"},
		{Cause: "disk-low", Subject: problem.Subject{Group: "hq/gz", Site: "gz"}},
		{Cause: "access-open", Summary: sentence.Quote("it is open"), Command: "it"},
	}, "hq") {
		got = append(got, fmt.Sprintf("%s|%s|%s|%s", c.Name, c.State, c.Detail, c.Message().GetMend()))
	}
	want := []string{
		"disk|ok|it has room again|",
		"below: disk-low|warn|sz: it is low; fanoutctl status lists 1 more|free it; see docs/reference/causes.md#disk-low",
		"below: behind|warn|hq/hn: behind|run fanoutctl describe hq/hn; see docs/reference/causes.md#behind",
		"access|warn|it is open|run it; see docs/reference/causes.md#access-open",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q", got)
	}
}

// TestJudge: advice changes no exit code, and what has failed before still fails.
func TestJudge(t *testing.T) {
	now := time.Now()
	free := func(mib int64) []problem.Problem {
		return problem.OfDisk(&treev1.Disk{Free: mib << 20, Total: 40 << 30})
	}
	key := func(left time.Duration) []problem.Problem {
		return problem.OfExpiry(notice.SigningKey, now.Add(left), 0, now)
	}
	for _, c := range []struct {
		cause string
		found []problem.Problem
		want  string
	}{
		{"disk-low", free(4000), CheckOK},
		{"disk-low", free(1500), CheckWarn},
		{"disk-low", free(256), CheckWarn},
		{"disk-low", free(255), CheckFail},
		{"signing-key-expires", key(time.Hour), CheckWarn},
		{"signing-key-expires", key(-time.Hour), CheckFail},
	} {
		got := applyProblems(pass("check", "").withCause(c.cause), c.found).Message()
		if linked := strings.HasSuffix(got.GetMend(), "#"+c.cause); got.GetState() != c.want || linked == (c.want == CheckOK) {
			t.Errorf("%s: got %v, want %s", c.cause, got, c.want)
		}
	}
}
