package causes

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Reasons why a group does not show the newest release of a record: promotions, rollouts and freezes.

// Staged adds to a reason that only the tag waits.
func Staged(why *sentence.Sentence) *sentence.Sentence {
	return sentence.New("staged", "%s; its content is there", why)
}

// Held explains why a group does not show the newest release of a record yet.
func Held(raw *catalogv1.Record) *treev1.Trouble {
	if recovery.IsUndecided(raw) {
		return New(cause.NewerThanBackup, undecidedTag, fixUndecided)
	}
	id := raw.GetReleases()[len(raw.GetReleases())-1].GetRollout()
	if id == "" {
		return New(cause.Promotion,
			Staged(sentence.New("held-or-rolled-back", "it has not been promoted yet, or it was rolled back")),
			sentence.New("fix-ask-headquarters", "run fanoutctl why at an agent of headquarters, which knows more"))
	}
	return New(cause.Wave, Staged(sentence.New("held-by-wave", "it waits for a wave of rollout %s", id)), fixShowRollout(id))
}

func fixShowRollout(id string) *sentence.Sentence {
	return sentence.New("fix-show-rollout", "run fanoutctl rollout show %s to see what the rollout waits for", id)
}

// Promote is the advice to promote refs. They may be followed by flags.
func Promote(refs string) *sentence.Sentence {
	return sentence.New("fix-promote", "run fanoutctl promote %s", refs)
}

// PromoteAFix is the advice for an image that should not ship again.
func PromoteAFix() *sentence.Sentence {
	return sentence.New("fix-promote-a-fix", "push a fixed image and promote that")
}

// Advice says how the newest release of a record comes to the groups that did not get it.
type Advice struct {
	Fix *sentence.Sentence
	// Promotes means that Fix advises to promote the same image again.
	Promotes bool
}

// missedRollout returns the problem of a group that a rollout will not reach.
func missedRollout(why *sentence.Sentence, advice Advice) *treev1.Trouble {
	t := New(cause.Wave, Staged(why), advice.Fix)
	t.Promotes = advice.Promotes
	return t
}

// NoWave explains, at headquarters, that the plan leaves a group out. again is how the release comes to the group.
func NoWave(r *catalogv1.Rollout, advice Advice) *treev1.Trouble {
	advice.Fix = sentence.New("fix-no-wave", "add the group to a wave of the plan, then %s", advice.Fix)
	return missedRollout(sentence.New("no-wave", "its group is in no wave of rollout %s", r.GetId()), advice)
}

// LeftOut explains, at headquarters, that a group was skipped or has failed, and that the rollout has continued.
func LeftOut(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, getAdvice func() Advice) *treev1.Trouble {
	why := sentence.New("left-out", "rollout %s left out its group", r.GetId())
	if g.GetReason() != "" {
		why = sentence.Colon(why, sentence.Quote(g.GetReason()))
	}
	if !catalog.Ended(r) && g.GetWave() >= r.GetWave() {
		return New(cause.Wave, Staged(why),
			sentence.New("fix-retry", "run fanoutctl rollout retry %s %s", r.GetId(), g.GetGroup()))
	}
	return missedRollout(why, getAdvice())
}

// Behind explains, at headquarters, that another rollout has taken over a part of this one, and comes first.
func Behind(r, successor *catalogv1.Rollout) *treev1.Trouble {
	why := sentence.New("behind-rollout", "it waits for rollout %s, which took over a part of rollout %s, and is %s",
		successor.GetId(), r.GetId(), sentence.State(successor.GetPhase()))
	return New(cause.Wave, Staged(why), fixShowRollout(successor.GetId()))
}

// WaveEnded explains, at headquarters, that a rollout ended before a group's wave. r is nil if it is not stored whole any
// more.
func WaveEnded(id string, r *catalogv1.Rollout, getAdvice func() Advice) *treev1.Trouble {
	if r == nil {
		return missedRollout(sentence.New("rollout-ended", "rollout %s ended before it got there", id), getAdvice())
	}
	var t *treev1.Trouble
	if catalog.RefusedBy(r) != nil {
		t = Undone(r)
	} else {
		t = missedRollout(sentence.New("rollout-ended-as", "rollout %s, which is %s, ended before it got there",
			r.GetId(), sentence.State(r.GetPhase())), getAdvice())
	}
	if !r.GetSettled() {
		t.Mend, t.MendSentence = sentence.Fields(
			sentence.New("fix-or-roll-back", "%s, or run fanoutctl rollout rollback %s", Fix(t), r.GetId()))
	}
	return t
}

// Undone explains, at headquarters, that a group does not get the image of a rollout, since it was rolled back or refused
// by a gate.
func Undone(r *catalogv1.Rollout) *treev1.Trouble {
	outcome := describeRollback(catalog.UndoneOf(r))
	if wave := catalog.RefusedBy(r); wave != nil && catalog.UndoneOf(r) == nil {
		outcome = sentence.Detailed(sentence.New("refused-by-gate", "refused by a gate of wave %s", wave.GetName()),
			sentence.Quote(wave.GetReason()))
	}
	return New(cause.Back, sentence.New("rolled-back", "its newest image was %s", outcome), PromoteAFix())
}

func describeRollback(u *catalogv1.Undone) *sentence.Sentence {
	s := sentence.New("rolled-back-by", "rolled back by %s", u.GetBy())
	if u.GetAt() != nil {
		s = sentence.New("rolled-back-at", "rolled back by %s at %s", u.GetBy(), formatTime(u.GetAt().AsTime()))
	}
	return sentence.Detailed(s, sentence.Quote(u.GetReason()))
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// HeldFor explains, at headquarters, what a site waits for that gets an image only with a promotion. back is the rollout
// that was rolled back with the image, or whose gate refused it; nil: there is none. It returns other problems unchanged.
func HeldFor(t *treev1.Trouble, ref catalog.Ref, rolledBack *catalogv1.Rollout) *treev1.Trouble {
	advisesPromotion := Exact(t) == cause.Promotion || t.GetPromotes()
	switch {
	case rolledBack != nil && advisesPromotion:
		return Undone(rolledBack)
	case Exact(t) == cause.Promotion:
		return New(cause.Promotion, Staged(sentence.New("held-for-promotion", "it has not been promoted yet")),
			Promote(ref.String()))
	}
	return t
}

// UnderRollout explains why a change at headquarters is not published: what happened to the ref, such as "pushed here".
func UnderRollout(what *sentence.Sentence) *treev1.Trouble {
	return New(cause.Rollout, sentence.New("under-rollout", "it was %s while a rollout changes it", what),
		sentence.New("fix-under-rollout", "wait for the end of the rollout"))
}

// MovesTogether explains why a tag waits for other refs of its rollout.
func MovesTogether() *treev1.Trouble {
	return New(cause.Together,
		sentence.New("moves-together", "its tag changes together with other refs of the rollout, which are not ready there"),
		sentence.New("fix-moves-together", "run fanoutctl why for the other refs of the rollout"))
}

// Frozen explains why a freeze keeps a tag as it is.
func Frozen(f *catalogv1.Freeze, until time.Time) *treev1.Trouble {
	return New(cause.Frozen, sentence.New("frozen", "its tag is frozen %s", DescribeFreeze(f, until)),
		sentence.New("fix-frozen", "to end the freeze sooner, run fanoutctl thaw %s at an agent of %s or above it",
			f.GetGroup(), f.GetGroup()))
}

// FrozenAfterRollback adds, at headquarters, how a frozen site loses an image that was rolled back. It returns other problems
// unchanged.
func FrozenAfterRollback(t *treev1.Trouble, rolledBack *catalogv1.Rollout) *treev1.Trouble {
	undone := catalog.UndoneOf(rolledBack)
	if t.GetCause() != cause.Frozen || undone == nil || undone.GetFrozen() != nil {
		return t
	}
	return New(cause.Frozen,
		sentence.New("frozen-back", "%s; the site keeps an image that was %s", Summary(t), describeRollback(undone)),
		sentence.New("fix-frozen-back", "to take it back there, too, run fanoutctl rollout rollback %s --frozen", rolledBack.GetId()))
}

// DescribeFrozen describes the freeze of a group with its exceptions.
func DescribeFrozen(f *catalogv1.Freeze) string {
	text := "frozen " + DescribeFreeze(f, f.GetUntil().AsTime()).GetText()
	for i, exception := range f.GetExceptions() {
		if i == 0 {
			text += ", except for images that were rolled back: "
		} else {
			text += ", "
		}
		text += "rollout " + exception.GetRollout() + " by " + exception.GetBy()
		if exception.GetReason() != "" {
			text += " (" + exception.GetReason() + ")"
		}
	}
	return text
}

// DescribeFreeze returns in which group something was frozen, by whom, until when and why.
func DescribeFreeze(f *catalogv1.Freeze, until time.Time) *sentence.Sentence {
	s := sentence.New("freeze", "in %s until %s", f.GetGroup(), formatTime(until))
	if f.GetBy() != "" {
		s = sentence.New("freeze-by", "in %s by %s until %s", f.GetGroup(), f.GetBy(), formatTime(until))
	}
	return sentence.Detailed(s, sentence.Value(f.GetReason()))
}
