package rollout

import (
	"fmt"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// Bounds of what others wrote in a message, in characters. Together with the rest it fits into the smallest message
	// that a service takes, which has 2,048 bytes.
	maxMessageRefs   = 120
	maxMessageReason = 240
	// maxMessageHealth is in bytes.
	maxMessageHealth = 300
	// handover is how old a step may be that a new root reports in a chat. The previous root has probably reported
	// older ones, and people should not get a message twice.
	handover = 2 * time.Minute
)

// messageOf returns the chat message for a step: a few lines on what happened, and who must do what. It is empty for
// steps that need no attention.
func messageOf(s Step, now time.Time) string {
	r := s.rollout
	reason := catalog.StepReason(s.step)
	by := ""
	if actor := s.step.GetActor(); actor != "fanout" {
		by = " by " + phrase.PrintableLine(actor, 40)
	}
	asks, waits := false, false // asks a person, and is not answered yet
	var what string
	var todo []string
	command := func(do, verb string) { todo = append(todo, do+": fanoutctl rollout "+verb+" "+r.GetId()) }
	switch {
	case s.Kind == "started":
		what, reason = "started"+by, "waves "+waveNames(r)
		command("Follow it", "watch")
	case catalog.TypedStep(s.step).GetWavePhase() == catalog.WaveAwaitingApproval:
		asks, waits = true, r.GetPhase() == catalog.RolloutAwaitingApproval && isLast(s)
		what, reason = "waits for approval", "wave "+s.step.GetWave()+"; "+progressOf(r)
		command("An approver has to decide", "approve")
		command("or", "reject")
	case s.step.GetAwaited() != "":
		asks, waits = true, slices.ContainsFunc(r.GetGroups(), (*catalogv1.RolloutGroup).GetAwaited) && isLast(s)
		what = "waits in wave " + s.step.GetWave()
		todo = append(todo, "To continue without that group: fanoutctl rollout skip "+r.GetId()+" "+s.step.GetAwaited())
	case s.Kind == "paused":
		asks, waits = true, r.GetPhase() == catalog.RolloutPaused && isLast(s)
		what = "is paused" + by
		if by == "" {
			command("Somebody has to find the cause", "show")
		}
		if catalog.FailedCheck(r) {
			command("Then repeat the check", "resume")
			todo = append(todo, "or continue without it: fanoutctl rollout continue "+r.GetId()+" --past check --reason WHY")
		} else {
			command("Then continue", "resume")
		}
		command("or go back", "rollback")
	case s.Kind == "failed":
		what = "has failed; groups keep what they show"
		next := "promote it again"
		if catalog.RefusedBy(r) != nil {
			next = "promote a fixed image"
		}
		command("Somebody has to "+next+", or go back", "rollback")
	case s.Kind == "rolling-back" && s.step.GetPhase() == catalog.RolloutRolledBack: // with --frozen, later
		what = "also goes back in frozen groups" + by
		command("Follow it", "show")
	case s.Kind == "back" && r.GetPhase() == catalog.RolloutRolledBack && len(leftOut(r)) == 0 && isLast(s):
		what, reason = "rolled back", progressOf(r)
	case s.Kind == "rolling-back":
		what = "is being rolled back" + by
		command("Follow it", "watch")
	case s.Kind == "rolled-back" || s.Kind == "succeeded":
		what, reason = strings.ReplaceAll(s.Kind, "-", " "), progressOf(r)
		if len(leftOut(r)) > 0 {
			command("See the groups that are left out", "show")
		}
	case s.Kind == "aborted":
		what = "was aborted" + by + "; groups keep what they show"
		command("To go back", "rollback")
	case s.Kind == "superseded":
		what, reason = "is "+s.step.GetText(), "the newer rollout was started"+by
	default:
		return ""
	}
	if !s.fresh && !waits && (asks || now.Sub(s.step.GetAt().AsTime()) > handover) {
		return ""
	}
	reason = phrase.PrintableLine(reason, maxMessageReason)
	lines := append([]string{"fanout: " + titleOf(r) + " " + what, reason, healthOf(r, reason)}, todo...)
	return strings.Join(slices.DeleteFunc(lines, func(line string) bool { return line == "" }), "\n")
}

// healthOf returns a line on how the release runs, with the worst group. It is empty if no cluster reports, or if the
// reason of the message has those words.
func healthOf(r *catalogv1.Rollout, reason string) string {
	var concerned []*catalogv1.RolloutGroup
	healthy, rolledBack := 0, r.GetPhase() == catalog.RolloutRolledBack
	for _, g := range r.GetGroups() {
		switch {
		case g.GetRunning() == nil:
		case g.GetRunning().GetState() == running.Healthy && !rolledBack:
			healthy++
		default:
			concerned = append(concerned, g)
		}
	}
	if len(concerned) == 0 {
		if healthy == 0 {
			return ""
		}
		return "Workloads are healthy in " + phrase.Count(healthy, "group")
	}
	worst := slices.MinFunc(concerned, func(a, b *catalogv1.RolloutGroup) int {
		return running.Compare(a.GetRunning(), b.GetRunning())
	})
	lead, others, words := "Workloads in ", "Not healthy either: ", reasons.Running(worst.GetRunning()).GetText()
	switch {
	case strings.Contains(reason, words):
		return ""
	case rolledBack && worst.GetRunning().GetState() == running.Unknown:
		lead, others = "It may still run in ", "Not back either: "
	case rolledBack:
		lead, others = "It still runs in ", "Not back either: "
	}
	line := phrase.Clip(phrase.PrintableLine(lead+worst.GetGroup()+": "+words, maxMessageHealth), maxMessageHealth)
	if more := len(concerned) - 1; more > 0 {
		line += ". " + others + phrase.Count(more, "more group")
	}
	return line
}

// isLast reports whether no later step of the rollout is of the same kind.
func isLast(s Step) bool {
	steps := s.rollout.GetSteps()
	for i := len(steps) - 1; i >= 0 && steps[i] != s.step; i-- {
		if stepKind(steps[i]) == s.Kind {
			return false
		}
	}
	return true
}

// titleOf names what a rollout delivers.
func titleOf(r *catalogv1.Rollout) string {
	items := r.GetItems()
	if len(items) == 0 {
		items = r.GetUnchanged()
	}
	refs := items[0].GetRepository() + ":" + items[0].GetTag()
	if n := len(items) - 1; n > 0 {
		refs += fmt.Sprintf(" and %d more", n)
	}
	if f := r.GetRelease(); f != nil {
		return phrase.PrintableLine(f.GetName()+" "+f.GetVersion(), maxMessageRefs/2) + " (" + phrase.PrintableLine(refs, maxMessageRefs/2) + ")"
	}
	return phrase.PrintableLine(refs, maxMessageRefs)
}

func waveNames(r *catalogv1.Rollout) string {
	var names []string
	for _, w := range r.GetWaves() {
		names = append(names, w.GetName())
	}
	return strings.Join(names, ", ")
}

// leftOut returns the groups that don't have what the rollout should bring.
func leftOut(r *catalogv1.Rollout) (out []string) {
	want := catalog.GroupSucceeded
	if r.GetPhase() == catalog.RolloutRolledBack {
		want = catalog.GroupRolledBack
	}
	for _, g := range r.GetGroups() {
		if g.GetPhase() != want && (want == catalog.GroupSucceeded || g.GetAttempts() > 0) {
			out = append(out, g.GetGroup())
		}
	}
	return out
}

// progressOf returns how many groups have what they should have, and which do not after the end.
func progressOf(r *catalogv1.Rollout) string {
	out, all := leftOut(r), len(r.GetGroups())
	switch {
	case !catalog.Ended(r):
		return fmt.Sprintf("%d of %s done", all-len(out), phrase.Count(all, "group"))
	case len(out) == 0:
		var keep []string
		for _, g := range r.GetGroups() {
			if len(catalog.Kept(r, g)) > 0 {
				keep = append(keep, g.GetGroup())
			}
		}
		if len(keep) > 0 {
			return "in all groups, except where the image was before: " + strings.Join(keep, ", ")
		}
		return "in all groups"
	}
	return "not in " + strings.Join(out, ", ")
}
