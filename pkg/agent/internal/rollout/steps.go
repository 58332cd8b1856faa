package rollout

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/region"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/notify"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// StepFinder finds the steps of rollouts that have not been reported in this term of leadership. A step is an
// entry in a rollout's history.
//
// The previous leader may not have reported its last steps. So the search starts notify.StepAge before the term's
// first snapshot, and a step may be reported twice, with the same ID.
type StepFinder struct {
	report func(Step)
	// began is the time of the catalog's clock at the first update. That clock is the time of the catalog's
	// latest command.
	began time.Time
	// cursors records how far the steps of each rollout were reported, by rollout ID.
	cursors map[string]*stepCursor
}

// stepCursor is a position in the history of a rollout: the time of the last reported step, and the IDs of the
// reported steps that have this time.
type stepCursor struct {
	at       time.Time
	reported map[string]bool
}

// hasPassed reports whether the step with the given time and ID is behind the cursor.
func (c *stepCursor) hasPassed(at time.Time, id string) bool {
	if at.Equal(c.at) {
		return c.reported[id]
	}
	return at.Before(c.at)
}

// advance moves the cursor past the step with the given time and ID.
func (c *stepCursor) advance(at time.Time, id string) {
	if at.After(c.at) {
		c.at = at
		c.reported = map[string]bool{}
	}
	c.reported[id] = true
}

// Step is one step of a rollout.
type Step struct {
	// Id identifies the step. Every leader computes the same ID.
	Id string
	// Kind is one of the names in StepKinds.
	Kind    string
	rollout *catalogv1.Rollout
	step    *catalogv1.RolloutStep
	// inThisTerm is true if the step happened during this term of leadership.
	inThisTerm bool
}

func newStepFinder(report func(Step)) *StepFinder {
	return &StepFinder{report: report, cursors: map[string]*stepCursor{}}
}

// Update reports the steps that are new.
func (f *StepFinder) Update(snap *catalog.Snapshot) {
	// Turning the catalog's clock back also changes the times of the steps, so the search must start again.
	isFirstUpdate := f.began.IsZero()
	clockTurnedBack := snap.Clock().Before(f.began)
	if isFirstUpdate || clockTurnedBack {
		clear(f.cursors)
		f.began = snap.Clock()
		for _, r := range endedSince(snap, f.began.Add(-notify.StepAge)) {
			f.updateRollout(snap, r)
		}
	}

	inCatalog := map[string]bool{}
	for _, r := range snap.Rollouts() {
		inCatalog[r.GetId()] = true
		f.updateRollout(snap, r)
	}

	// Forget the cursors of the rollouts that Snapshot.Rollouts no longer lists.
	for id := range f.cursors {
		if !inCatalog[id] {
			delete(f.cursors, id)
		}
	}
}

// endedSince returns the archived rollouts that ended after a time, oldest first. Snapshot.Rollouts lists only
// the running rollouts and the last ended ones. The catalog moves the others to its archive.
func endedSince(snap *catalog.Snapshot, since time.Time) (out []*catalogv1.Rollout) {
	for _, a := range slices.Backward(snap.Archived()) {
		if !a.GetEnded().AsTime().After(since) {
			break
		}
		// An archive that can't be read is skipped. "fanoutctl rollout list --all" reports it.
		if r, err := catalog.Unarchive(a); err == nil {
			out = append(out, r)
		}
	}
	slices.Reverse(out)
	return out
}

// updateRollout reports the new steps of one rollout.
func (f *StepFinder) updateRollout(snap *catalog.Snapshot, r *catalogv1.Rollout) {
	cursor := f.cursors[r.GetId()]
	if cursor == nil {
		cursor = &stepCursor{at: f.began.Add(-notify.StepAge), reported: map[string]bool{}}
		f.cursors[r.GetId()] = cursor
	}

	for i, id := range stepIDs(r) {
		s := r.GetSteps()[i]
		at := s.GetAt().AsTime()
		if cursor.hasPassed(at, id) {
			continue
		}

		cursor.advance(at, id)

		// WithKept adds the images that groups still serve after a rollback. It may return a copy, and the step
		// must be the one of that copy, so that its position can be found.
		withKept := WithKept(snap, r)
		f.report(Step{
			Id:         id,
			Kind:       kindNameOf(s),
			rollout:    withKept,
			step:       withKept.GetSteps()[i],
			inThisTerm: at.After(f.began),
		})
	}
}

// stepIDs returns the IDs of a rollout's steps. An ID contains the step's time, and its number among the steps
// with the same time.
//
// The catalog drops the oldest steps of a long history, so some steps with the earliest remaining time may be
// missing. Numbering the remaining ones would give them the IDs of dropped steps. So they get a hash of their
// actor and text instead of a number.
func stepIDs(r *catalogv1.Rollout) []string {
	steps := r.GetSteps()
	out := make([]string, len(steps))
	// A complete history begins with the start of the rollout.
	isTruncated := len(steps) > 0 && kindOf(steps[0]) != catalogv1.RolloutStep_KIND_STARTED

	// runStart is the index of the first step that has the same time as the current one.
	runStart := 0
	for i, s := range steps {
		at := s.GetAt().AsTime()
		if !at.Equal(steps[runStart].GetAt().AsTime()) {
			runStart = i
		}

		hasEarliestTime := runStart == 0
		if isTruncated && hasEarliestTime {
			sum := sha256.Sum256([]byte(s.GetActor() + "\n" + s.GetText()))
			out[i] = fmt.Sprintf("%s/%d.%x", r.GetId(), at.UnixNano(), sum[:8])
		} else {
			out[i] = fmt.Sprintf("%s/%d.%d", r.GetId(), at.UnixNano(), i-runStart+1)
		}
	}
	return out
}

// StepKinds contains the name that each kind of step has in events and notifications.
var StepKinds = map[catalogv1.RolloutStep_Kind]string{
	catalogv1.RolloutStep_KIND_STARTED:                  "started",
	catalogv1.RolloutStep_KIND_STARTED_DESPITE_ROLLBACK: "started",
	catalogv1.RolloutStep_KIND_SUPERSEDED:               "superseded",
	catalogv1.RolloutStep_KIND_PAUSED:                   "paused",
	catalogv1.RolloutStep_KIND_RESUMED:                  "resumed",
	catalogv1.RolloutStep_KIND_CONTINUED:                "continued",
	catalogv1.RolloutStep_KIND_APPROVED:                 "approved",
	catalogv1.RolloutStep_KIND_REJECTED:                 "rejected",
	catalogv1.RolloutStep_KIND_SKIPPED:                  "skipped",
	catalogv1.RolloutStep_KIND_RETRIED:                  "retried",
	catalogv1.RolloutStep_KIND_CHECKED:                  "checked",
	catalogv1.RolloutStep_KIND_WAVE:                     "wave",
	catalogv1.RolloutStep_KIND_JOINED:                   "joined",
	catalogv1.RolloutStep_KIND_BACK:                     "back",
	catalogv1.RolloutStep_KIND_WARNING:                  "group",
	catalogv1.RolloutStep_KIND_SUCCEEDED:                "succeeded",
	catalogv1.RolloutStep_KIND_FAILED:                   "failed",
	catalogv1.RolloutStep_KIND_ABORTED:                  "aborted",
	catalogv1.RolloutStep_KIND_ROLLING_BACK:             "rolling-back",
	catalogv1.RolloutStep_KIND_ROLLED_BACK:              "rolled-back",
	catalogv1.RolloutStep_KIND_FINALIZED:                "finalized",
}

// kindOf returns the kind of a step.
func kindOf(s *catalogv1.RolloutStep) catalogv1.RolloutStep_Kind {
	return catalog.TypedStep(s).GetKind()
}

// kindNameOf returns the name of a step's kind. A kind that only a newer version defines is treated as a
// warning, whose name is "group".
func kindNameOf(s *catalogv1.RolloutStep) string { return cmp.Or(StepKinds[kindOf(s)], "group") }

// StepReason returns the field "reason" of the event for a kind of step. For example, "rolled-back" gives
// "RolloutRolledBack".
func StepReason(kind string) string {
	out := "Rollout"
	for part := range strings.SplitSeq(kind, "-") {
		out += strings.ToUpper(part[:1]) + part[1:]
	}
	return out
}

// stepData is the data of a notification about a step.
type stepData struct {
	Rollout string `json:"rollout"`
	// Release is the name and the version from the release file, if there is one.
	Release string    `json:"release,omitempty"`
	Refs    []itemRef `json:"refs"`
	Plan    string    `json:"plan,omitempty"`
	Kind    string    `json:"kind"`
	Text    string    `json:"text"`
	Actor   string    `json:"actor"`
	// Phase is the phase of the rollout after the step.
	Phase string `json:"phase"`
	// Wave is the name of the current or next wave.
	Wave string `json:"wave,omitempty"`
}

// itemRef is a ref that a rollout moves, with the digest of its new image.
type itemRef struct {
	Ref    string `json:"ref"`
	Digest string `json:"digest"`
}

// eventMessage returns the message of the event for a step.
func (s Step) eventMessage() *sentence.Sentence {
	return sentence.New("step-event", "rollout %s: %s, by %s",
		s.rollout.GetId(), sentence.Stored(s.step.GetText(), s.step.GetWhat()), s.step.GetActor())
}

// eventTypeOfStep returns the type of the event for a kind of step.
func eventTypeOfStep(kind string) string {
	switch kind {
	case "failed", "paused", "rolling-back", "group": // "group" is the name of KIND_WARNING
		return "Warning"
	}
	return "Normal"
}

// reportStep sends a notification about a step to all configured targets. If the step happened in this term of
// leadership, it also logs the step and records an event.
func (r *Runner) reportStep(s Step) {
	if s.inThisTerm {
		var refs []string
		for _, item := range s.notificationData().Refs {
			refs = append(refs, item.Ref)
		}
		logStep(r.Logger, s)
		r.Events.AddSentence(eventTypeOfStep(s.Kind), StepReason(s.Kind), refs, s.eventMessage(), "" /* errorText */)
	}

	var groups []string
	for _, g := range s.rollout.GetGroups() {
		groups = append(groups, g.GetGroup())
	}

	r.Notify.AddStep(groups, func(top string) *notify.Step {
		return s.notificationFor(r.Node.Catalog(), top, r.Env.Now())
	})
}

// notificationFor returns the notification about a step for the region with the given top group, or for the whole
// tree if top is empty. It returns nil if the step is only about other regions.
func (s Step) notificationFor(snap *catalog.Snapshot, top string, now time.Time) *notify.Step {
	if top != "" {
		includes := func(group string) bool { return grouppath.Within(group, top) }
		rollout, step := region.New(snap, includes).LimitStep(s.rollout, s.step)
		if step == nil {
			return nil
		}
		s.rollout = rollout
		s.step = step
	}

	event := notify.Event{
		ID:      s.Id,
		Type:    "io.fanout.rollout." + s.Kind,
		Subject: s.rollout.GetId(),
		Time:    s.step.GetAt().AsTime(),
		Data:    s.notificationData(),
	}
	names := groupconfig.DisplayNames(snap.GroupConfigs())
	return &notify.Step{Event: event, Message: messageOf(s, names, now)}
}

func (s Step) notificationData() stepData {
	data := stepData{
		Rollout: s.rollout.GetId(),
		Plan:    s.rollout.GetPlan().GetName(),
		Kind:    s.Kind,
		Text:    s.step.GetText(),
		Actor:   s.step.GetActor(),
		Phase:   s.step.GetPhase(),
		Wave:    s.step.GetWave(),
	}
	if release := s.rollout.GetRelease(); release != nil {
		data.Release = release.GetName() + " " + release.GetVersion()
	}

	// If all groups already served the promoted images, the rollout has no items. Name those refs instead.
	items := s.rollout.GetItems()
	if len(items) == 0 {
		items = s.rollout.GetUnchanged()
	}
	for _, it := range items {
		ref := it.GetRepository() + ":" + it.GetTag()
		data.Refs = append(data.Refs, itemRef{Ref: ref, Digest: it.GetTarget().GetDigest()})
	}
	return data
}
