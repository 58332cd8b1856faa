package rollout

import (
	"log/slog"
	"net/url"
	"regexp"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// logStep writes a log line if a rollout starts, pauses, fails, is rolled back or ends. It ignores all other
// steps.
func logStep(logger *slog.Logger, s Step) {
	phase := s.Kind
	reason := catalog.StepReason(s.step)
	switch s.Kind {
	case "started":
		if kindOf(s.step) == catalogv1.RolloutStep_KIND_STARTED_DESPITE_ROLLBACK {
			return // The previous step has already logged the start.
		}
		phase = s.step.GetPhase()
	case "superseded":
		phase = s.step.GetPhase()
		reason = s.step.GetText()
		if phase != catalog.RolloutAborted && phase != catalog.RolloutRolledBack {
			return // The rollout continues with its other refs.
		}
	case "paused", "failed", "aborted", "rolling-back", "rolled-back", "succeeded":
		// The name of the step serves as the phase.
	default:
		return
	}

	// A rollout has no items if all groups already served its images. Name the unchanged refs then.
	items := s.rollout.GetItems()
	if len(items) == 0 {
		items = s.rollout.GetUnchanged()
	}
	ref := ""
	if len(items) > 0 {
		ref = items[0].GetRepository() + ":" + items[0].GetTag()
	}

	logger = logger.With("rollout", s.rollout.GetId(), "ref", ref, "count", len(items), "phase", phase,
		"actor", s.step.GetActor())
	if s.Kind == "started" {
		logger.Info("a rollout started")
		return
	}
	reason = phrase.PrintableLine(withoutPaths(s.rollout, reason), maxMessageReason)
	logger.Info("a rollout changed its phase", "reason", reason)
}

// addressPath matches a URL with a path, a query or a fragment. Its group is the scheme and the host.
var addressPath = regexp.MustCompile(`(https?://[^/?#\s]+)[/?#]\S*`)

// withoutPaths shortens the URLs in a text to their scheme and host, because the URL of a check may contain a
// secret.
func withoutPaths(r *catalogv1.Rollout, text string) string {
	for _, w := range r.GetPlan().GetWaves() {
		for _, g := range slices.Concat(w.GetBefore(), w.GetAfter()) {
			if u, err := url.Parse(g.GetCheck().GetUrl()); err == nil && u.Host != "" {
				text = strings.ReplaceAll(text, g.GetCheck().GetUrl(), u.Scheme+"://"+u.Host)
			}
		}
	}

	// A long text may have been cut in the middle of a URL, which the exact replacement above misses.
	return addressPath.ReplaceAllString(text, "$1")
}
