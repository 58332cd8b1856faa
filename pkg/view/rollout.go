package view

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Rollouts is the document of `rollout list`.
type Rollouts struct {
	SchemaVersion int              `json:"schemaVersion"`
	AsOf          *time.Time       `json:"asOf,omitempty"`
	Rollouts      []RolloutSummary `json:"rollouts"`
}

// RolloutSummary is a rollout without the details of its waves and groups. A rollout moves some tags to new
// images, in one wave of groups after another. These images together are its release.
type RolloutSummary struct {
	ID    string       `json:"id"`
	Refs  []RolloutRef `json:"refs"`
	Phase string       `json:"phase"`

	// Wave is the name of the current or next wave. It is empty after the last wave.
	Wave string `json:"wave"`
	// WaveNumber is the number of that wave, starting at 1. If all waves are complete, it is the number of the
	// last one.
	WaveNumber int `json:"waveNumber"`
	WaveCount  int `json:"waveCount"`

	Started *time.Time `json:"started"`
	Ended   *time.Time `json:"ended,omitempty"`
	Plan    string     `json:"plan"`
	// Actor is the user who started the rollout.
	Actor  string `json:"actor"`
	Reason string `json:"reason"`
	// ResumePhase is the phase to which a paused rollout returns.
	ResumePhase string `json:"resumePhase,omitempty"`
	// OnResume is set if resuming the rollout would at once fail a wave, because groups have failed during the
	// pause. It is that wave's onFailure: pause, abort or rollback.
	OnResume string `json:"onResume,omitempty"`
	// SupersededBy is the ID of the rollout that replaced this one.
	SupersededBy string `json:"supersededBy,omitempty"`
	// Since is when Phase began. It is nil if that is not known.
	Since *time.Time `json:"since,omitempty"`

	// Release is the release file from which the rollout was started. It is nil if there was none.
	Release *Release `json:"release,omitempty"`
	// Unchanged are the refs that were promoted together with Refs, but that all groups already served.
	Unchanged []RolloutRef `json:"unchanged,omitempty"`
	// Versions describes which images Refs had before the rollout, and which they get. In a list, it covers at most
	// the first ref. PreviousRelease is the version of the release file that Release replaces. Both are set only by
	// RolloutsOf, and only if the request has asked for versions.
	Versions        []VersionChange `json:"versions,omitempty"`
	PreviousRelease string          `json:"previousRelease,omitempty"`

	// Awaited has the groups that can't get the release now. The wave still waits for these groups, because no
	// group has tested the release yet. It also has the groups of earlier waves that must become healthy again.
	Awaited []string `json:"awaited,omitempty"`
	// LeftBehind has the groups that a rollback no longer waits for, and that may still have the release.
	LeftBehind []string `json:"leftBehind,omitempty"`
	// KeptBy has the groups that still serve the release after its rollback, because they already served it
	// before the rollout. KeptFix is the command that removes the release from these groups.
	KeptBy  []string `json:"keptBy,omitempty"`
	KeptFix string   `json:"keptFix,omitempty"`
	// StillRunning has the groups whose clusters run the release although it was rolled back. MayStillRun has
	// the groups that ran it, and have no current report.
	StillRunning []string `json:"stillRunning,omitempty"`
	MayStillRun  []string `json:"mayStillRun,omitempty"`
	// WithoutTag lists some of the workloads that use a tag which the rollback has removed, each with its
	// group.
	WithoutTag []string `json:"withoutTag,omitempty"`
	// Untested has the refs whose images no group ran in the first wave that has AwaitHealthy. They passed that
	// wave without a test.
	Untested []string `json:"untested,omitempty"`

	// Sentences contains Reason in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`

	// These fields are needed only to derive the rollout's problems.
	unknownHealth []problem.UnknownHealth
	failedGroups  []string // the groups whose failure has paused the rollout
}

// RolloutRef is a ref that the rollout updates. The stored rollout calls it an item.
//
// The ref is superseded once a later rollout promotes the same ref. SupersededBy is then set, and the first of
// these cases that applies describes the ref:
//
//   - Shared: this rollout was rolled back, but the ref kept its image, because the later rollout needs the
//     same image.
//   - Superseded after the end: the later rollout changed the ref only after this rollout had ended.
//   - Taken over: the later rollout took control of the ref while this rollout was still running.
type RolloutRef struct {
	Ref    string `json:"ref"`
	Digest string `json:"digest"`
	// Source is the ref from which the digest was promoted.
	Source string `json:"source"`
	// SupersededBy is the ID of the later rollout. It is empty unless the ref is superseded.
	SupersededBy string `json:"supersededBy,omitempty"`
	// Shared marks the case "shared".
	Shared bool `json:"shared,omitempty"`

	// supersededAfterEnd marks the case "superseded after the end". A shared ref can have it set, too.
	supersededAfterEnd bool
}

// Rollout is the document of `rollout show`.
type Rollout struct {
	SchemaVersion int        `json:"schemaVersion"`
	AsOf          *time.Time `json:"asOf,omitempty"`
	RolloutSummary
	Waves []RolloutWave `json:"waves"`
	// Sites has a line for each ref at each site, as proof of delivery.
	Sites []RolloutSite `json:"sites"`
	// Steps is the history of the rollout, oldest first.
	Steps []RolloutStep `json:"steps"`

	// SharedWith has the refs that would stay if the rollout were rolled back now. It maps each of them to the
	// ID of the later rollout that needs the same image.
	SharedWith map[string]string `json:"sharedWith,omitempty"`
	// WithoutWave has the groups that don't get the release, since they are in no wave of the plan.
	WithoutWave []string `json:"withoutWave,omitempty"`
	// HalfWay has the IDs of other rollouts that reached only some groups. If this rollout is rolled back, each
	// such group returns to the image that the other rollout gave it.
	HalfWay []string `json:"halfWay,omitempty"`
	// Settled means that the rollout can't be rolled back any more.
	Settled bool `json:"settled"`
	// Undone describes who rolled the rollout back. It is nil if nobody did.
	Undone *RolloutDecision `json:"undone,omitempty"`
	// PastFreezes describes who extended the rollback to frozen groups. It is nil if frozen groups keep their
	// tags.
	PastFreezes *RolloutDecision `json:"pastFreezes,omitempty"`

	timezone string // the time zone of the plan, in which Text displays windows
}

// RolloutDecision records who decided to roll a rollout back or to ignore one of its rules, and why.
type RolloutDecision struct {
	// Past is the rule that the rollout ignores: "window", "failures" or "freezes". It is empty for the
	// decision to roll back.
	Past   string     `json:"past,omitempty"`
	By     string     `json:"by"`
	At     *time.Time `json:"at"`
	Reason string     `json:"reason"`
}

// RolloutStep is one entry of the rollout's history.
type RolloutStep struct {
	At    *time.Time `json:"at"`
	Actor string     `json:"actor"`
	Text  string     `json:"text"`
	// Sentences contains Text in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`
}

// RolloutsOf converts the response of Rollouts to the document with the list of rollouts.
func RolloutsOf(resp *adminv1.RolloutsResponse) Rollouts {
	doc := Rollouts{SchemaVersion: SchemaVersion, AsOf: timeOrNil(resp.GetAsOf()), Rollouts: []RolloutSummary{}}
	for _, x := range resp.GetRollouts() {
		versions := resp.GetVersions()[x.GetId()]
		summary := summaryOf(x)
		summary.Versions = versionsOf(versions.GetChanges())
		summary.PreviousRelease = versions.GetPreviousRelease()
		doc.Rollouts = append(doc.Rollouts, summary)
	}
	return doc
}

// summaryOf converts a rollout without the details of its waves and groups.
func summaryOf(rollout *catalogv1.Rollout) RolloutSummary {
	summary := RolloutSummary{
		ID:           rollout.GetId(),
		Refs:         []RolloutRef{},
		Phase:        rollout.GetPhase(),
		WaveNumber:   min(int(rollout.GetWave())+1, len(rollout.GetWaves())),
		WaveCount:    len(rollout.GetWaves()),
		Started:      timeOrNil(rollout.GetStarted()),
		Ended:        timeOrNil(rollout.GetEnded()),
		Plan:         rollout.GetPlan().GetName(),
		Actor:        rollout.GetActor(),
		Reason:       rollout.GetReason(),
		Sentences:    storedSentences(rollout),
		ResumePhase:  rollout.GetResumePhase(),
		SupersededBy: rollout.GetSupersededBy(),
		Release:      releaseOf(rollout.GetRelease()),
	}
	if i := int(rollout.GetWave()); i < len(rollout.GetWaves()) {
		summary.Wave = rollout.GetWaves()[i].GetName()
	}

	for _, item := range rollout.GetItems() {
		ref := rolloutRefOf(item)
		ref.supersededAfterEnd = wasSupersededAfterEnd(rollout, item)
		summary.Refs = append(summary.Refs, ref)
	}
	for _, item := range rollout.GetUnchanged() {
		summary.Unchanged = append(summary.Unchanged, rolloutRefOf(item))
	}

	// Package problem works out which groups hold the rollout up, or still have its release.
	facts := problem.RolloutOf(rollout)
	summary.Since = facts.Since
	summary.Awaited = facts.Awaited
	if wave, _ := running.FailsOnResume(rollout); wave != nil {
		summary.OnResume = wave.GetOnFailure()
	}
	summary.LeftBehind = facts.LeftBehind
	summary.StillRunning = facts.StillRunning
	summary.MayStillRun = facts.MayStillRun
	summary.unknownHealth = facts.UnknownHealth
	summary.WithoutTag = facts.WithoutTag
	summary.Untested = running.Untested(rollout)
	summary.failedGroups = facts.Failed
	summary.KeptBy = facts.KeptBy
	summary.KeptFix = facts.KeptFix

	return summary
}

// wasSupersededAfterEnd reports whether a later rollout has changed a ref, but only after this rollout had ended.
func wasSupersededAfterEnd(rollout *catalogv1.Rollout, item *catalogv1.RolloutItem) bool {
	if item.GetSupersededBy() == "" || !catalog.Ended(rollout) {
		return false
	}
	// The time is zero unless the ref was taken over while this rollout was running.
	_, takenAt := catalog.TakenOver(rollout, item)
	return takenAt.IsZero()
}

func rolloutRefOf(item *catalogv1.RolloutItem) RolloutRef {
	return RolloutRef{
		Ref:          item.GetRepository() + ":" + item.GetTag(),
		Digest:       item.GetTarget().GetDigest(),
		Source:       item.GetSourceRepository() + ":" + item.GetSourceTag(),
		SupersededBy: item.GetSupersededBy(),
		Shared:       item.GetShared(),
	}
}

// RolloutOf converts one rollout to its document. sites has the current state of the refs at each site, and
// asOf is the time of the response. Both can be nil.
func RolloutOf(rollout *catalogv1.Rollout, sites []*adminv1.RolloutSite, asOf *time.Time) Rollout {
	rollout = withUnreachedGroupsSkipped(rollout)
	doc := Rollout{
		SchemaVersion:  SchemaVersion,
		AsOf:           asOf,
		RolloutSummary: summaryOf(rollout),
		Waves:          []RolloutWave{},
		Sites:          []RolloutSite{},
		Steps:          []RolloutStep{},
		Settled:        rollout.GetSettled(),
		timezone:       rollout.GetPlan().GetTimezone(),
	}

	if u := rollout.GetUndone(); u != nil {
		doc.Undone = &RolloutDecision{By: u.GetBy(), At: timeOrNil(u.GetAt()), Reason: u.GetReason()}
		if x := u.GetFrozen(); x != nil {
			doc.PastFreezes = &RolloutDecision{
				Past:   x.GetPast(),
				By:     x.GetBy(),
				At:     timeOrNil(x.GetAt()),
				Reason: x.GetReason(),
			}
		}
	}

	for i, w := range rollout.GetWaves() {
		doc.Waves = append(doc.Waves, waveOf(rollout, i, w, asOf))
	}
	for _, g := range rollout.GetGroups() {
		if i := int(g.GetWave()); i < len(doc.Waves) {
			doc.Waves[i].Groups = append(doc.Waves[i].Groups, rolloutGroupOf(rollout, g))
		}
	}

	for _, site := range sites {
		for i := range site.GetRefs() {
			doc.Sites = append(doc.Sites, siteLineOf(rollout, doc.RolloutSummary, site, i))
		}
	}
	doc.Sites = append(doc.Sites, linesOfUnknownSites(rollout, sites)...)

	for _, s := range rollout.GetSteps() {
		doc.Steps = append(doc.Steps, RolloutStep{
			At:        timeOrNil(s.GetAt()),
			Actor:     s.GetActor(),
			Text:      s.GetText(),
			Sentences: Sentences{Text: sentenceOf(s.GetText(), sentence.Stored(s.GetText(), s.GetWhat()))},
		})
	}

	return doc
}

// withUnreachedGroupsSkipped marks groups as skipped if the rollout ended before their turn. It never modifies its
// argument: if there are such groups, it returns a changed copy.
func withUnreachedGroupsSkipped(rollout *catalogv1.Rollout) *catalogv1.Rollout {
	waitingPhases := []string{catalog.GroupPending, catalog.GroupStaging, catalog.GroupStaged}
	isUnreached := func(g *catalogv1.RolloutGroup) bool {
		return g.GetAttempts() == 0 && slices.Contains(waitingPhases, g.GetPhase())
	}
	if !catalog.Ended(rollout) || !slices.ContainsFunc(rollout.GetGroups(), isUnreached) {
		return rollout
	}

	rollout = proto.CloneOf(rollout)
	for _, g := range rollout.GetGroups() {
		if isUnreached(g) {
			g.Phase = catalog.GroupSkipped
			g.Reason = "the rollout ended before its turn"
			g.Waited = nil
		}
	}
	return rollout
}

// secondsOf converts a duration to seconds. It returns 0 if d is nil or invalid.
func secondsOf(d *durationpb.Duration) float64 {
	if d == nil || !d.IsValid() {
		return 0
	}
	return d.AsDuration().Seconds()
}

// Over reports whether the rollout has ended.
func (r RolloutSummary) Over() bool { return catalog.Ended(&catalogv1.Rollout{Phase: r.Phase}) }

// Partial returns the groups that make a successful rollout only a partial success:
//
//   - groups that the rollout skipped or did not complete
//   - groups in which the release is failing, if their wave awaits health
//
// The caller must check that the rollout has succeeded.
func (r Rollout) Partial() (groups []string) {
	for _, w := range r.Waves {
		for _, g := range w.Groups {
			if g.Phase != catalog.GroupSucceeded || w.isReleaseFailingIn(g) {
				groups = append(groups, g.Group)
			}
		}
	}
	return groups
}
