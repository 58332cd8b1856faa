package rollout

import (
	"cmp"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A step is an entry in the history of a rollout, such as "started" or "paused". This file turns steps into chat
// messages. A step is either a question, which asks a person to act (questionOf), or an outcome, which only informs
// (outcomeOf). The first argument of sentence.New is the ID of the sentence, and the second is its English text.

const (
	// maxMessageRefs, maxMessageReason and maxMessageActor limit the parts of a message that come from users or from
	// other systems, in characters.
	maxMessageRefs   = 120
	maxMessageReason = 240
	maxMessageActor  = 40
	// maxUntestedRefs is how many refs a message lists that no canary (an early group that tests the release)
	// has run.
	maxUntestedRefs = 5

	// maxHandoverAge is the maximum age of a step that a new leader still reports in a chat. The previous
	// leader has probably reported older steps, and people should not get a message twice.
	maxHandoverAge = 2 * time.Minute
)

// stepMessage contains the parts of a chat message about a step.
type stepMessage struct {
	// headline describes what happened. It is nil if the step needs no message.
	headline *sentence.Sentence
	// reason replaces the step's own reason, unless it is nil.
	reason *sentence.Sentence
	// actions are the lines that tell people what to do.
	actions []*sentence.Sentence
	// isQuestion is true if the step asks a person to act.
	isQuestion bool
	// isUnanswered is true if the rollout still waits for that person.
	isUnanswered bool
}

// messageOf returns the chat message for a step: a few lines on what happened, and who must do what. It
// returns nil for a step that needs no attention.
func messageOf(s Step, names notify.Names, now time.Time) notify.Message {
	msg := questionOf(s)
	if !msg.isQuestion {
		msg = outcomeOf(s, names)
	}
	if msg.headline == nil || !msg.stillMatters(s, now) {
		return nil
	}

	stepReason := phrase.PrintableLine(catalog.StepReason(s.step), maxMessageReason)
	reason := cmp.Or(msg.reason, sentence.Stored(stepReason, s.rollout.GetWhy()))
	title := sentence.New("chat-step", "fanout: %s %s", titleOf(s.rollout), msg.headline)
	health := healthOf(s.rollout, reason.GetText(), names)
	return append(notify.Message{title, reason, health}, msg.actions...)
}

// stillMatters reports whether the message for a step should be sent. Of the steps from before this term of
// leadership, only the open questions and the recent outcomes matter.
func (m stepMessage) stillMatters(s Step, now time.Time) bool {
	if s.inThisTerm {
		return true
	}
	if m.isQuestion {
		return m.isUnanswered
	}
	return now.Sub(s.step.GetAt().AsTime()) <= maxHandoverAge
}

// byActor returns the phrase " by NAME" for the person who caused a step. It returns nil for a step that
// fanout took itself.
func (s Step) byActor() *sentence.Sentence {
	if s.step.GetActor() == "fanout" {
		return nil
	}
	return sentence.New("chat-by", " by %s", phrase.PrintableLine(s.step.GetActor(), maxMessageActor))
}

// command returns a line with a purpose, followed by a "fanoutctl rollout" command for the step's rollout.
func (s Step) command(purpose *sentence.Sentence, verb string, args ...string) *sentence.Sentence {
	words := append([]string{"fanoutctl", "rollout", verb, s.rollout.GetId()}, args...)
	return sentence.Colon(purpose, sentence.Value(strings.Join(words, " ")))
}

// questionOf returns the message for a step that asks a person to act: the rollout waits for an approval or
// for a group, or it is paused. For other steps, isQuestion is false in the result.
func questionOf(s Step) stepMessage {
	r := s.rollout
	wave := s.step.GetWave()

	msg := stepMessage{isQuestion: true}
	var stillWaits bool
	switch {
	case catalog.TypedStep(s.step).GetWavePhase() == catalog.WaveAwaitingApproval:
		stillWaits = r.GetPhase() == catalog.RolloutAwaitingApproval
		msg.headline = sentence.New("chat-approval", "waits for approval")
		msg.reason = sentence.New("chat-wave", "wave %s; %s", wave, progressOf(r, nil /* names */))
		msg.actions = append(msg.actions,
			s.command(sentence.New("chat-approve", "An approver has to decide"), "approve"),
			s.command(sentence.New("chat-or", "or"), "reject"))

	case s.step.GetAwaited() != "": // The wave waits for the group with this path.
		stillWaits = slices.ContainsFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return g.GetAwaited() })
		msg.headline = sentence.New("chat-waits", "waits in wave %s", wave)
		msg.actions = append(msg.actions,
			s.command(sentence.New("chat-skip", "To continue without that group"), "skip", s.step.GetAwaited()))

	case s.Kind == "paused":
		stillWaits = r.GetPhase() == catalog.RolloutPaused
		msg.headline = sentence.New("chat-paused", "is paused%s", s.byActor())
		msg.actions = s.pauseActions()

	default:
		return stepMessage{}
	}

	// If a later step has the same kind, the rollout waits because of that one.
	msg.isUnanswered = stillWaits && isLastOfKind(s)
	return msg
}

// pauseActions returns the lines that tell people how to go on after a step has paused the rollout.
func (s Step) pauseActions() (actions []*sentence.Sentence) {
	if isByFanout := s.byActor() == nil; isByFanout {
		actions = append(actions, s.command(sentence.New("chat-find-cause", "Somebody has to find the cause"), "show"))
	}
	if catalog.FailedCheck(s.rollout) {
		actions = append(actions,
			s.command(sentence.New("chat-repeat-check", "Then repeat the check"), "resume"),
			s.command(sentence.New("chat-past-check", "or continue without it"), "continue", "--past check --reason WHY"))
	} else {
		actions = append(actions, s.command(sentence.New("chat-resume", "Then continue"), "resume"))
	}
	return append(actions, s.command(sentence.New("chat-or-back", "or go back"), "rollback"))
}

// outcomeOf returns the message for a step that only informs people, such as the start or the end of a
// rollout. The headline is nil if the step needs no message.
func outcomeOf(s Step, names notify.Names) (msg stepMessage) {
	r := s.rollout
	follow := sentence.New("chat-follow", "Follow it")

	switch s.Kind {
	case "started":
		msg.headline = sentence.New("chat-started", "started%s", s.byActor())
		msg.reason = sentence.New("chat-waves", "waves %s", waveNames(r))
		msg.actions = append(msg.actions, s.command(follow, "watch"))

	case "failed":
		msg.headline = sentence.New("chat-failed", "has failed; groups keep what they show")
		next := sentence.New("chat-promote-again", "Somebody has to promote it again, or go back")
		if isRefusedByGate := catalog.RefusedBy(r) != nil; isRefusedByGate {
			next = sentence.New("chat-promote-fix", "Somebody has to promote a fixed image, or go back")
		}
		msg.actions = append(msg.actions, s.command(next, "rollback"))

	case "rolling-back":
		if s.step.GetPhase() == catalog.RolloutRolledBack {
			// After the rollback had ended, somebody repeated it with --frozen.
			msg.headline = sentence.New("chat-frozen-back", "also goes back in frozen groups%s", s.byActor())
			msg.actions = append(msg.actions, s.command(follow, "show"))
		} else {
			msg.headline = sentence.New("chat-rolling-back", "is being rolled back%s", s.byActor())
			msg.actions = append(msg.actions, s.command(follow, "watch"))
		}

	case "rolled-back":
		return rollbackEndOf(s, names)

	case "back":
		// A late group has caught up, or refs have returned from another rollout. The last such step can end a
		// rollback, too.
		if isLastOfKind(s) {
			return rollbackEndOf(s, names)
		}

	case "succeeded":
		msg.headline = sentence.State(catalog.RolloutSucceeded)
		msg.reason = progressOf(r, names)
		if refs := running.Untested(r); len(refs) > 0 {
			msg.actions = append(msg.actions,
				sentence.New("chat-untested", "No canary ran %s", sentence.List(refs, maxUntestedRefs)))
		}
		msg.actions = append(msg.actions, s.leftOutActions()...)

	case "aborted":
		msg.headline = sentence.New("chat-aborted", "was aborted%s; groups keep what they show", s.byActor())
		msg.actions = append(msg.actions, s.command(sentence.New("chat-go-back", "To go back"), "rollback"))

	case "superseded":
		msg.headline = sentence.New("chat-superseded", "is %s", sentence.Stored(s.step.GetText(), s.step.GetWhat()))
		msg.reason = sentence.New("chat-newer", "the newer rollout was started%s", s.byActor())
	}
	return msg
}

// rollbackEndOf is outcomeOf for a step that may end a rollback: "rolled-back", or the last "back".
func rollbackEndOf(s Step, names notify.Names) (msg stepMessage) {
	r := s.rollout
	if facts := problem.RolloutOf(r); len(facts.KeptBy) > 0 {
		// Some groups had the bad image before the rollout, so the rollback has left it there.
		msg.headline = sentence.New("chat-kept", "is still served after its rollback")
		msg.reason = sentence.New("chat-kept-by", "%s had the image before the rollout", names.List(facts.KeptBy))
		msg.actions = append(msg.actions,
			sentence.New("chat-rollback-kept", "to take the image back, run: %s", facts.KeptFix))
		return msg
	}

	// A late return is worth a message only if it completes the rollback in all groups.
	isComplete := r.GetPhase() == catalog.RolloutRolledBack && len(leftOutGroups(r)) == 0
	if s.Kind == "back" && !isComplete {
		return stepMessage{}
	}

	msg.headline = sentence.New("step-rolled-back", "rolled back")
	msg.reason = progressOf(r, names)
	msg.actions = s.leftOutActions()
	return msg
}

// leftOutActions returns the line that points to the groups that a rollout has left out, or nil if there are none.
func (s Step) leftOutActions() []*sentence.Sentence {
	if len(leftOutGroups(s.rollout)) == 0 {
		return nil
	}
	return []*sentence.Sentence{s.command(sentence.New("chat-left-out", "See the groups that are left out"), "show")}
}

func countGroups(n int) *sentence.Sentence {
	if n == 1 {
		return sentence.New("one-group", "1 group")
	}
	return sentence.New("some-groups", "%s groups", n)
}

// healthOf returns a line on how the release runs in the clusters, which names the group with the worst state.
// It returns nil if no cluster reports, or if the message's reason already describes that state.
func healthOf(r *catalogv1.Rollout, reason string, names notify.Names) *sentence.Sentence {
	// concerned are the groups in which the release is not healthy. After a rollback, they are the groups in which
	// it may still run.
	var concerned []*catalogv1.RolloutGroup
	healthy := 0
	rolledBack := r.GetPhase() == catalog.RolloutRolledBack
	for _, g := range r.GetGroups() {
		switch {
		case g.GetRunning() == nil, g.GetRunning().GetState() == running.Unused:
			// No cluster of the group reports the release.
		case g.GetRunning().GetState() == running.Healthy && !rolledBack:
			healthy++
		default:
			concerned = append(concerned, g)
		}
	}

	if len(concerned) == 0 {
		if healthy == 0 {
			return nil
		}
		return sentence.New("chat-healthy", "Workloads are healthy in %s", countGroups(healthy))
	}

	worst := slices.MinFunc(concerned, func(a, b *catalogv1.RolloutGroup) int {
		return running.Compare(a.GetRunning(), b.GetRunning())
	})
	group := names.Of(worst.GetGroup())
	description := reasons.Running(worst.GetRunning())
	if strings.Contains(reason, description.GetText()) {
		return nil
	}

	others := len(concerned) - 1
	if rolledBack {
		return stillRunsLine(group, worst.GetRunning().GetState(), description, others)
	}
	line := sentence.New("chat-workloads", "Workloads in %s: %s", group, description)
	if others == 0 {
		return line
	}
	return sentence.New("chat-not-healthy", "%s. Not healthy either: %s", line, countGroups(others))
}

// stillRunsLine returns the line on a group in which a rolled-back release may still run. state and description
// are those of its workloads, and others is the number of further such groups.
func stillRunsLine(group, state string, description *sentence.Sentence, others int) *sentence.Sentence {
	var line *sentence.Sentence
	if state == running.Unknown {
		line = sentence.New("chat-may-run", "It may still run in %s: %s", group, description)
	} else {
		line = sentence.New("chat-still-runs", "It still runs in %s: %s", group, description)
	}

	if others == 0 {
		return line
	}
	return sentence.New("chat-not-back", "%s. Not back either: %s", line, countGroups(others))
}

// isLastOfKind reports whether the rollout has no later step of the same kind as s.
func isLastOfKind(s Step) bool {
	steps := s.rollout.GetSteps()
	for i := len(steps) - 1; i >= 0 && steps[i] != s.step; i-- {
		if kindNameOf(steps[i]) == s.Kind {
			return false
		}
	}
	return true
}

// titleOf returns a short name for what a rollout delivers.
func titleOf(r *catalogv1.Rollout) string {
	return phrase.PrintableLine(problem.Title(r), maxMessageRefs)
}

func waveNames(r *catalogv1.Rollout) string {
	var names []string
	for _, w := range r.GetWaves() {
		names = append(names, w.GetName())
	}
	return strings.Join(names, ", ")
}

// leftOutGroups returns the groups that have not reached the rollout's goal.
func leftOutGroups(r *catalogv1.Rollout) (out []string) {
	for _, g := range r.GetGroups() {
		if isShortOfGoal(r, g) {
			out = append(out, g.GetGroup())
		}
	}
	return out
}

// isShortOfGoal reports whether a group has not reached the rollout's goal. Usually the goal is to succeed. After a
// rollback, it is to return to the previous images, which concerns only a group that got the release.
func isShortOfGoal(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	if r.GetPhase() == catalog.RolloutRolledBack {
		return everReleased(g) && g.GetPhase() != catalog.GroupRolledBack
	}
	return g.GetPhase() != catalog.GroupSucceeded
}

// progressOf describes how far a rollout has got:
//
//   - While it runs, how many groups are done.
//   - After its end, which groups are left out.
//   - If no group is left out, which groups keep a rolled-back image.
//
// names may be nil while the rollout runs.
func progressOf(r *catalogv1.Rollout, names notify.Names) *sentence.Sentence {
	leftOut := leftOutGroups(r)
	if !catalog.Ended(r) {
		all := len(r.GetGroups())
		return sentence.New("chat-done", "%s of %s done", all-len(leftOut), countGroups(all))
	}
	if len(leftOut) > 0 {
		return sentence.New("chat-not-in", "not in %s", names.List(leftOut))
	}

	var keeping []string
	for _, g := range r.GetGroups() {
		if len(catalog.Kept(r, g)) > 0 {
			keeping = append(keeping, g.GetGroup())
		}
	}
	if len(keeping) > 0 {
		return sentence.New("chat-all-except", "in all groups, except where the image was before: %s", names.List(keeping))
	}
	return sentence.New("chat-all", "in all groups")
}
