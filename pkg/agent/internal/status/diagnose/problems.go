package diagnose

import (
	"cmp"
	"fmt"
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/causes"
	"github.com/fanout-io/fanout/pkg/view"
)

// probed are the causes for which doctor has a check of its own. That applies the same rule to newer facts, and knows
// the names of the files.
var probed = []string{
	"certificate-expires", "http-certificate-expires", "registry-certificate-expires", "account-expires", "disk-low",
	"settings-faulty", "registry-open", "existing-images",
	causes.CauseUnheard, // the agent answers, so it has only just started
}

// withProblems adds the problems of a site that no check has found. They are warnings, since only a failed check changes
// the exit code.
func withProblems(checks []Check, problems []view.Problem) []Check {
	for _, p := range problems {
		found := slices.ContainsFunc(checks, func(c Check) bool { return c.State != CheckOK && p.Fix != "" && c.Fix == p.Fix })
		if !found && !slices.Contains(probed, p.Cause) {
			checks = append(checks, Warn("problem: "+p.Cause, cmp.Or(p.Summary, p.State), problemFix(p)))
		}
	}
	return checks
}

// checksBelow returns one warning for each cause among the problems of the groups below. It describes the first of them.
func checksBelow(problems []view.Problem) (checks []Check) {
	count := map[string]int{}
	var firsts []view.Problem
	for _, p := range problems {
		if count[p.Cause] == 0 {
			firsts = append(firsts, p)
		}
		count[p.Cause]++
	}
	for _, p := range firsts {
		detail := cmp.Or(p.Subject.Site, p.Subject.Group) + ": " + cmp.Or(p.Summary, p.State)
		if others := count[p.Cause] - 1; others > 0 {
			detail += fmt.Sprintf("; fanoutctl status lists %d more", others)
		}
		checks = append(checks, Warn("below: "+p.Cause, detail, problemFix(p)))
	}
	return checks
}

// problemFix returns what to do about a problem of a site or a group, and where to read more.
func problemFix(p view.Problem) string {
	command := cmp.Or(p.Command, "fanoutctl describe "+cmp.Or(p.Subject.Site, p.Subject.Group))
	return cmp.Or(p.Fix, "run "+command) + "; see " + p.Manual
}

// stopsRecords are the causes with which a site can't store new records.
var stopsRecords = []string{"disk-full", "disk-error", "raft-log"}

// recordProblem returns the problem that keeps records from a hop, or nil if none is known.
func (w *Why) recordProblem(h *adminv1.WhyHop) *treev1.Trouble {
	for _, p := range w.Overview.ProblemsAt(h.GetGroup(), h.GetSite(), h.GetRoot()) {
		if slices.Contains(stopsRecords, p.Cause) {
			return causes.New(p.Cause, sentence.Colon(p.Subject.Site, sentence.Quote(p.Summary)), sentence.Quote(p.Fix))
		}
	}
	return nil
}
