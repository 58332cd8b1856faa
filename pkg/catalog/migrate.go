package catalog

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A rollout has steps, which are the entries of its history, and an item for each of its refs. Before
// feature.TypedRollouts (level 4), some facts about a rollout were stored only in the text of its steps, and
// not in typed fields. This file has all code that reads such text.
//
// The machine migrates its rollouts when the group reaches that level, and when it restores an older catalog.
// But archived rollouts are never rewritten, and an older headquarters still sends rollouts without typed
// fields. So TypedStep, TakenOver and UndoneOf derive the same facts from the text when the fields are
// missing.
//
// The fields that feature.TypedReasons (level 6) added are never migrated. ObstacleOf and StepReason derive
// them instead.

// raiseLevel raises the group's feature level. From feature.TypedRollouts on, it also migrates the rollouts. From
// feature.SuspendedPurges on, it marks those purges, and returns their refs.
func (m *Machine) raiseLevel(level uint32) (changed []Ref) {
	if level <= m.groupLevel {
		return nil
	}
	m.groupLevel = level
	for _, r := range m.rollouts.Items() {
		m.rollouts.Set(m.migrated(r))
	}
	return m.suspendEarlierPurges()
}

// migrated returns a copy of a rollout in the form that the group's level requires.
func (s *state) migrated(r *catalogv1.Rollout) *catalogv1.Rollout {
	r = proto.CloneOf(r)
	if s.groupLevel < feature.TypedRollouts {
		return r
	}

	for i, step := range r.Steps {
		r.Steps[i] = TypedStep(step)
	}
	for _, it := range r.Items {
		it.Cover = coverOf(r, it)
	}
	r.Undone = proto.CloneOf(UndoneOf(r))
	return r
}

// kindOfWord maps the first word of a step's text to its kind. All other steps are warnings.
var kindOfWord = map[string]catalogv1.RolloutStep_Kind{
	"started":     catalogv1.RolloutStep_KIND_STARTED,
	"superseded":  catalogv1.RolloutStep_KIND_SUPERSEDED,
	"pause":       catalogv1.RolloutStep_KIND_PAUSED,
	"paused":      catalogv1.RolloutStep_KIND_PAUSED,
	"resume":      catalogv1.RolloutStep_KIND_RESUMED,
	"continue":    catalogv1.RolloutStep_KIND_CONTINUED,
	"approve":     catalogv1.RolloutStep_KIND_APPROVED,
	"reject":      catalogv1.RolloutStep_KIND_REJECTED,
	"skip":        catalogv1.RolloutStep_KIND_SKIPPED,
	"retry":       catalogv1.RolloutStep_KIND_RETRIED,
	"check":       catalogv1.RolloutStep_KIND_CHECKED,
	"wave":        catalogv1.RolloutStep_KIND_WAVE,
	"joined":      catalogv1.RolloutStep_KIND_JOINED,
	"back":        catalogv1.RolloutStep_KIND_BACK,
	"succeeded":   catalogv1.RolloutStep_KIND_SUCCEEDED,
	"failed":      catalogv1.RolloutStep_KIND_FAILED,
	"abort":       catalogv1.RolloutStep_KIND_ABORTED,
	"aborted":     catalogv1.RolloutStep_KIND_ABORTED,
	"rollback":    catalogv1.RolloutStep_KIND_ROLLING_BACK,
	"rolling":     catalogv1.RolloutStep_KIND_ROLLING_BACK,
	"rolled":      catalogv1.RolloutStep_KIND_ROLLED_BACK,
	"rolled-back": catalogv1.RolloutStep_KIND_ROLLED_BACK,
}

// TypedStep returns a step with its kind and the fields of that kind, even if it was written before feature
// level 4. The result is shared and must not be modified.
func TypedStep(step *catalogv1.RolloutStep) *catalogv1.RolloutStep {
	if step == nil || step.Kind != catalogv1.RolloutStep_KIND_UNSPECIFIED {
		return step
	}

	// The first word of the text determines the kind. The comment on each case shows the text that it parses.
	typed := &catalogv1.RolloutStep{At: step.At, Actor: step.Actor, Text: step.Text, Phase: step.Phase, Wave: step.Wave}
	firstWord, rest, _ := strings.Cut(step.Text, " ")
	typed.Kind = kindOfWord[strings.TrimSuffix(firstWord, ":")]
	switch typed.Kind {
	case catalogv1.RolloutStep_KIND_UNSPECIFIED: // The word is not in kindOfWord.
		typed.Kind = catalogv1.RolloutStep_KIND_WARNING
	case catalogv1.RolloutStep_KIND_STARTED: // "started", or "started although images were rolled back: REASON"
		if rest != "" {
			typed.Kind = catalogv1.RolloutStep_KIND_STARTED_DESPITE_ROLLBACK
		}
	case catalogv1.RolloutStep_KIND_WAVE: // "wave NAME: PHASE"
		typed.WavePhase = rest[strings.LastIndexByte(rest, ' ')+1:]
	case catalogv1.RolloutStep_KIND_JOINED: // "joined: GROUP: wave NAME"
		typed.Joined, _, _ = strings.Cut(rest, ": ")
	case catalogv1.RolloutStep_KIND_BACK: // "back: REFS: rollout ID, which had taken it over, was rolled back"
		_, afterRefs, _ := strings.Cut(rest, ": rollout ")
		if id, _, ok := strings.Cut(afterRefs, ","); ok {
			typed.ReturnedBy = id
		}
	case catalogv1.RolloutStep_KIND_PAUSED: // "pause: PERSON, who started it, was revoked"
		person, _, ok := strings.Cut(rest, ", who ")
		// A person's own reason for a pause may contain the same words, so the actor must be fanout itself.
		if ok && firstWord == "pause:" && step.Actor == fanoutActor {
			typed.LostRight = person
		}
	}
	return typed
}

// StepReason returns the reason why a rollout stopped or went back in a step. For a step from before feature
// level 6, it takes the reason from the text.
func StepReason(s *catalogv1.RolloutStep) string {
	if s.GetReason() != "" {
		return s.Reason
	}
	_, reason, _ := strings.Cut(s.GetText(), ": ")
	return reason
}

// ObstacleOf returns the blocker, such as a budget or a freeze, that keeps a rollout from changing a group.
// For a group that was stored before feature level 6, it derives the blocker from the text of the reason.
func ObstacleOf(g *catalogv1.RolloutGroup) catalogv1.Obstacle {
	if g.GetObstacle() != catalogv1.Obstacle_OBSTACLE_UNSPECIFIED {
		return g.Obstacle
	}
	return blockerFromText(g.GetReason())
}

// blockerFromText derives a blocker from the text of a group's reason, in the same way as versions up to
// 0.3.0.
func blockerFromText(reason string) catalogv1.Obstacle {
	switch {
	case strings.HasPrefix(reason, WaitsForBudget):
		return catalogv1.Obstacle_OBSTACLE_BUDGET
	case strings.HasPrefix(reason, ObservedFrozen):
		return catalogv1.Obstacle_OBSTACLE_FREEZE
	}
	return catalogv1.Obstacle_OBSTACLE_NONE
}

// coverOf returns why an item is covered, or nil if it is not. An item is covered if a later rollout has put its
// own layer above the item's layer in the record.
func coverOf(r *catalogv1.Rollout, it *catalogv1.RolloutItem) *catalogv1.Cover {
	isCovered := it.GetSupersededBy() != ""
	if isCovered && it.GetCover() != nil {
		return it.Cover
	}
	return coverFromSteps(r, it)
}

// coverFromSteps derives the cover of an item from the steps of its rollout r. There are three kinds:
//
//   - Shared: r was rolled back, but the later rollout needs the same image.
//   - Takeover: the later rollout took the ref while r was running, and a step says so.
//   - Follow-up: there is no such step for the item.
func coverFromSteps(r *catalogv1.Rollout, it *catalogv1.RolloutItem) *catalogv1.Cover {
	switch {
	case it.GetSupersededBy() == "":
		return nil // No later rollout covers the item.
	case it.Shared:
		return &catalogv1.Cover{Kind: catalogv1.Cover_KIND_SHARED}
	}

	for _, step := range slices.Backward(r.GetSteps()) {
		if id, ok := parseTakeover(step.GetText(), itemRef(it)); ok {
			return &catalogv1.Cover{Kind: catalogv1.Cover_KIND_TAKEOVER, TakenBy: id, TakenAt: step.GetAt()}
		}
	}
	return &catalogv1.Cover{Kind: catalogv1.Cover_KIND_FOLLOW_UP}
}

// parseTakeover reports whether the text of a step says that the rollout with the returned ID took over ref. Such a
// text is "superseded by ID for REFS", or "superseded by ID" if it took over all refs.
func parseTakeover(text string, ref Ref) (id string, ok bool) {
	rest, ok := strings.CutPrefix(text, "superseded by ")
	if !ok {
		return "", false
	}

	id, refs, hasRefs := strings.Cut(rest, " for ")
	if !hasRefs {
		return id, true
	}
	if strings.HasSuffix(refs, "…") {
		return id, true // The list was too long and was cut off, so it counts for every ref.
	}
	return id, slices.Contains(strings.Split(refs, ", "), ref.String())
}

// undoneFromSteps returns who rolled back a rollout, when and why, for a rollout from before feature level 3.
func undoneFromSteps(r *catalogv1.Rollout) *catalogv1.Undone {
	for _, s := range slices.Backward(r.Steps) {
		verb, reason, _ := strings.Cut(s.GetText(), ": ")
		if verb == SteerRollback || verb == "rolling back" {
			return &catalogv1.Undone{By: s.Actor, At: s.At, Reason: reason}
		}
	}

	// The step of the rollback was dropped, because the rollout had too many steps. Use the rollout's reason
	// instead.
	u := &catalogv1.Undone{By: fanoutActor, At: r.Ended, Reason: r.Reason}
	if rest, ok := strings.CutPrefix(r.Reason, "rolled back by "); ok {
		u.By, u.Reason, _ = strings.Cut(rest, ": ")
	}
	return u
}
