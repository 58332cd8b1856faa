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
// steps in the rollout's history.
func logStep(logger *slog.Logger, s Step) {
	switch s.Kind {
	case "started":
		if kindOf(s.step) == catalogv1.RolloutStep_KIND_STARTED_DESPITE_ROLLBACK {
			return // The previous step has already logged the start.
		}
		stepLogger(logger, s, s.step.GetPhase()).Info("a rollout started")

	case "superseded":
		// Another rollout has taken over refs. That is logged only if it has ended this rollout.
		phase := s.step.GetPhase()
		if phase == catalog.RolloutAborted || phase == catalog.RolloutRolledBack {
			logPhaseChange(logger, s, phase, s.step.GetText())
		}

	case "paused", "failed", "aborted", "rolling-back", "rolled-back", "succeeded":
		// The kind of the step serves as the phase.
		logPhaseChange(logger, s, s.Kind, catalog.StepReason(s.step))
	}
}

func logPhaseChange(logger *slog.Logger, s Step, phase, reason string) {
	reason = phrase.PrintableLine(withoutPaths(s.rollout, reason), maxMessageReason)
	stepLogger(logger, s, phase).Info("a rollout changed its phase", "reason", reason)
}

// stepLogger returns a logger that names the rollout of a step, its first ref, the phase and the actor.
func stepLogger(logger *slog.Logger, s Step, phase string) *slog.Logger {
	// A rollout has no items if all groups already served its images. Name the unchanged refs then.
	items := s.rollout.GetItems()
	if len(items) == 0 {
		items = s.rollout.GetUnchanged()
	}
	ref := ""
	if len(items) > 0 {
		ref = items[0].GetRepository() + ":" + items[0].GetTag()
	}

	return logger.With("rollout", s.rollout.GetId(), "ref", ref, "count", len(items), "phase", phase,
		"actor", s.step.GetActor())
}

// addressPath matches a URL with a path, a query or a fragment. Its group is the scheme and the host.
var addressPath = regexp.MustCompile(`(https?://[^/?#\s]+)[/?#]\S*`)

// withoutPaths shortens the URLs in a text to their scheme and host, because the URL of a check may contain a
// secret.
func withoutPaths(r *catalogv1.Rollout, text string) string {
	for _, w := range r.GetPlan().GetWaves() {
		for _, g := range slices.Concat(w.GetBefore(), w.GetDuring(), w.GetAfter()) {
			if u, err := url.Parse(g.GetCheck().GetUrl()); err == nil && u.Host != "" {
				text = strings.ReplaceAll(text, g.GetCheck().GetUrl(), u.Scheme+"://"+u.Host)
			}
		}
	}

	// A long text may have been cut in the middle of a URL, which the exact replacement above misses.
	return addressPath.ReplaceAllString(text, "$1")
}
