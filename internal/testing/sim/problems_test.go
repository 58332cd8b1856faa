package sim

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
)

const (
	// noticeTime is how long a fault may take to get into the list of problems.
	noticeTime = 45 * time.Second
	// linkCheckDelay is what a silent link may take in addition. By the manual it counts as dead only after noticeTime, and
	// a stream checks that every three seconds. Messages that were under way arrive for up to one more.
	linkCheckDelay = 4 * time.Second
)

// lasting returns a fault that has its start in since for as long as it lasts.
func (s *sim) lasting(r *rand.Rand, at *group, lock, what string, since *time.Time, inject, heal func()) action {
	begin := func() {
		inject()
		s.locked(func() { *since = time.Now() })
	}
	end := func() {
		s.locked(func() { *since = time.Time{} })
		heal()
	}
	return s.fault(r, at, lock, what, begin, end)
}

// checkListed checks that the answer of a group has each lasting fault of a site among its problems, whatever else fails
// there. Since every answer must, no problem ends early. s.mu is held.
func (t *site) checkListed(reader *group, tree *adminv1.TreeResponse, m *adminv1.TreeMember, asked time.Time) {
	g, isSilent := t.group, states.OfSite(m).IsSilent()
	hasLasted := func(since time.Time) bool { return !since.IsZero() && asked.Sub(since) > noticeTime }

	// require looks for a cause with one of some prefixes. A silent site shows only that, and without any it must be silent.
	require := func(fault string, since time.Time, prefixes ...string) {
		if !hasLasted(since) {
			return
		}
		explains := func(p problem.Problem) bool {
			if isSilent {
				return p.Subject.Group == g.path || slices.Contains(p.Affected, g.path)
			}
			isPrefix := func(prefix string) bool { return strings.HasPrefix(p.Cause, prefix) }
			return p.Subject.Site == t.name && slices.ContainsFunc(prefixes, isPrefix)
		}
		listed := errorsIn(tree)
		if slices.ContainsFunc(listed, explains) {
			t.s.reach(faultListed)
			return
		}
		mayBeUnnoticed := g.parent.pathImpairedSince(since) && !hasLasted(since.Add(noticeTime))
		if !t.s.excused(newsDelayed, mayBeUnnoticed) {
			t.s.violated("explained: %s of %s is not among the problems %v: %v", fault, t.name, idsOf(listed), m)
		}
	}

	if t.isPoweredOff && !t.agentDown.IsZero() {
		require("the dead machine", t.agentDown.Add(linkCheckDelay)) // its links are silent
	} else {
		require("the dead agent", t.agentDown)
	}
	if reader != g && !g.fallback && !g.linkDown.IsZero() {
		require("the broken link", g.linkDown.Add(linkCheckDelay))
	}
	if isSilent || hasLasted(t.agent.began) {
		// The manual lists timed-out among the causes of a registry that does not answer. A silent link to it gives that one.
		require("the dead registry", t.registryDown, "registry-", "timed-out")
	}
	if refused := t.logRefused.Load(); refused != nil && refused.After(t.agent.began) {
		require("the full disk", *refused, cause.DiskFull)
	}
}

// checkProblemsEnd waits until headquarters lists no error.
func (s *sim) checkProblemsEnd() {
	s.until("headquarters lists no error", func() error {
		trees, err := ask(s.hq(), all((*process).Tree), &adminv1.TreeRequest{})
		if err != nil {
			return err
		}
		listed := errorsIn(trees[0])
		return unless(len(listed) == 0, "it lists %v", idsOf(listed))
	})
}

func errorsIn(tree *adminv1.TreeResponse) []problem.Problem {
	return filter(problem.List(problem.Facts{Tree: tree}), func(p problem.Problem) bool { return p.Severity == problem.Error })
}

func idsOf(problems []problem.Problem) (ids []string) {
	for _, p := range problems {
		ids = append(ids, p.ID())
	}
	return ids
}
