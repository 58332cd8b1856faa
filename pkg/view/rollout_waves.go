package view

import (
	"cmp"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// RolloutWave is one wave of a Rollout: its state, and its settings from the plan.
type RolloutWave struct {
	Name   string         `json:"name"`
	Phase  string         `json:"phase"`
	Reason string         `json:"reason"`
	Groups []RolloutGroup `json:"groups"`
	Gates  []RolloutGate  `json:"gates"`
	Opened *time.Time     `json:"opened,omitempty"`
	Closed *time.Time     `json:"closed,omitempty"`

	// MaxConcurrent is how many groups get the release at a time. MaxFailures is how many groups may fail
	// before the action in OnFailure is taken.
	MaxConcurrent uint32 `json:"maxConcurrent"`
	MaxFailures   uint32 `json:"maxFailures"`
	// SoakSeconds is the soak time, which is how long the rollout waits after the wave. SoakedSeconds is how much
	// of it has passed.
	SoakSeconds   float64 `json:"soakSeconds"`
	SoakedSeconds float64 `json:"soakedSeconds"`
	// DeadlineSeconds limits how long a group may take. It is 0 if there is no limit.
	DeadlineSeconds float64 `json:"deadlineSeconds"`
	// Window lists the time spans in which the wave may move tags. If it is empty, any time is allowed.
	Window []string `json:"window,omitempty"`
	// OnFailure is what the rollout does if too many groups fail, and OnOffline is what it does about a group
	// that is offline.
	OnFailure string `json:"onFailure"`
	OnOffline string `json:"onOffline"`
	// NeedsCanary means that the wave may skip all its groups only after some group has tested the release.
	NeedsCanary bool `json:"needsCanary,omitempty"`
	// AwaitHealthy means that a group counts as done only while its clusters report the release as healthy.
	AwaitHealthy bool `json:"awaitHealthy,omitempty"`

	// SoakStopped means that the wave is soaking, but that the soak time does not advance now.
	SoakStopped bool `json:"soakStopped,omitempty"`
	// WindowNext is when the window opens next, or the time of the document if the window is open. It is nil
	// if there is no window, or if it never opens.
	WindowNext *time.Time `json:"windowNext,omitempty"`
	// Exceptions are the decisions of people to ignore a rule in this wave.
	Exceptions []RolloutDecision `json:"exceptions,omitempty"`
	// Sentences contains Reason in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`

	// WindowZone is the time zone of Window.
	WindowZone string `json:"windowZone,omitempty"`

	// isCurrent means that this is the open wave, or the next one to open.
	isCurrent bool
}

// RolloutGroup is one group of a wave.
type RolloutGroup struct {
	Group  string `json:"group"`
	Phase  string `json:"phase"`
	Reason string `json:"reason"`
	// Before has the digest of each ref before the rollout, in the order of the refs. A digest is empty if the
	// tag did not exist.
	Before []string `json:"before"`
	// Released is when the group got the release, and Since is when it entered Phase.
	Released *time.Time `json:"released,omitempty"`
	Since    *time.Time `json:"since,omitempty"`
	// Attempts is how often the group got the release, including retries.
	Attempts uint32 `json:"attempts"`
	// WaitedSeconds is the time that counts against the wave's deadline. It is updated only from time to time.
	WaitedSeconds float64 `json:"waitedSeconds,omitempty"`
	// Running is the latest report of the group's clusters about the release, up to the end of the rollout.
	// After a rollback, it is set as long as the release may still run there.
	Running *workloads `json:"running,omitempty"`
	// Sentences contains Reason in a form that can be translated.
	Sentences Sentences `json:"sentences,omitzero"`

	isFrozen bool // a freeze keeps the rollout from changing the group
}

// RolloutGate is an approval or an automatic check before, during or after a wave.
type RolloutGate struct {
	// When is "before", "during" or "after".
	When string `json:"when"`
	// Kind is "approval", "check" or "baseline". A baseline gate records the answer of a URL before the
	// release, so that later checks can compare their answers with it.
	Kind string `json:"kind"`
	// Result is "waiting", "passed" or "failed". It is "pending" until the rollout reaches the gate.
	Result         string     `json:"result"`
	URL            string     `json:"url,omitempty"`
	By             string     `json:"by,omitempty"`
	Detail         string     `json:"detail,omitempty"`
	Attempts       uint32     `json:"attempts,omitempty"`
	TookSeconds    float64    `json:"tookSeconds,omitempty"`
	WaitedSeconds  float64    `json:"waitedSeconds,omitempty"`
	TimeoutSeconds float64    `json:"timeoutSeconds,omitempty"`
	At             *time.Time `json:"at,omitempty"`
	// Metric is set for checks with conditions.
	Metric *GateMetric `json:"metric,omitempty"`
	// Skipped is the reason that a person gave for continuing without the check.
	Skipped string `json:"skipped,omitempty"`

	baseline string // the value that a baseline gate has measured
}

// waveOf combines the state of the wave at index with its settings from the plan. The caller adds the groups.
func waveOf(rollout *catalogv1.Rollout, index int, wave *catalogv1.RolloutWave, asOf *time.Time) RolloutWave {
	plannedWave := &catalogv1.Wave{}
	if index < len(rollout.GetPlan().GetWaves()) {
		plannedWave = rollout.GetPlan().GetWaves()[index]
	}

	doc := RolloutWave{
		Name:            wave.GetName(),
		Phase:           wave.GetPhase(),
		Reason:          wave.GetReason(),
		Sentences:       storedSentences(wave),
		Groups:          []RolloutGroup{},
		Gates:           []RolloutGate{},
		Opened:          timeOrNil(wave.GetOpened()),
		Closed:          timeOrNil(wave.GetClosed()),
		MaxConcurrent:   plannedWave.GetMaxConcurrent(),
		MaxFailures:     plannedWave.GetMaxFailures(),
		SoakSeconds:     secondsOf(plannedWave.GetSoak()),
		SoakedSeconds:   secondsOf(wave.GetSoaked()),
		DeadlineSeconds: secondsOf(plannedWave.GetDeadline()),
		Window:          plannedWave.GetWindow().GetAllow(),
		OnFailure:       plannedWave.GetOnFailure(),
		OnOffline:       plannedWave.GetOnOffline(),
		NeedsCanary:     plannedWave.GetNeedsCanary(),
		AwaitHealthy:    plannedWave.GetAwaitHealthy(),
		isCurrent:       index == int(rollout.GetWave()),
	}
	doc.SoakStopped = doc.isCurrent && doc.Phase == catalog.WaveSoaking && running.SoakIsStopped(rollout)

	for _, x := range wave.GetExceptions() {
		doc.Exceptions = append(doc.Exceptions, RolloutDecision{
			Past:   x.GetPast(),
			By:     x.GetBy(),
			At:     timeOrNil(x.GetAt()),
			Reason: x.GetReason(),
		})
	}

	if len(doc.Window) > 0 {
		doc.WindowZone = cmp.Or(rollout.GetPlan().GetTimezone(), "UTC")
	}
	doc.WindowNext = windowNext(plannedWave.GetWindow(), rollout.GetPlan().GetTimezone(), asOf)

	doc.Gates = gatesOf(rollout, wave, plannedWave.GetBefore(), "before")
	doc.Gates = append(doc.Gates, gatesOf(rollout, wave, plannedWave.GetDuring(), "during")...)
	doc.Gates = append(doc.Gates, gatesOf(rollout, wave, plannedWave.GetAfter(), "after")...)
	return doc
}

// gatesOf combines the gates that the plan has before, during or after a wave with their results. It never
// returns nil.
func gatesOf(
	rollout *catalogv1.Rollout, wave *catalogv1.RolloutWave, plannedGates []*catalogv1.Gate, when string,
) []RolloutGate {
	gates := []RolloutGate{}
	for i, planned := range plannedGates {
		gate := pendingGateOf(rollout, planned, when)

		// The wave has results only for the gates that the rollout has reached.
		for _, result := range wave.GetGates() {
			if whenOf(result) == when && int(result.GetIndex()) == i {
				gate.setResult(planned, result)
			}
		}
		gates = append(gates, gate)
	}
	return gates
}

// whenOf returns the value of RolloutGate.When for the state of a gate.
func whenOf(result *catalogv1.RolloutGate) string {
	switch {
	case result.GetDuring():
		return "during"
	case result.GetAfter():
		return "after"
	}
	return "before"
}

// pendingGateOf converts a gate of the plan, as it is before the rollout reaches it.
func pendingGateOf(rollout *catalogv1.Rollout, planned *catalogv1.Gate, when string) RolloutGate {
	check := planned.GetCheck()
	if check == nil {
		return RolloutGate{When: when, Kind: "approval", Result: "pending"}
	}

	kind := "check"
	if check.GetBaseline() == catalog.BaselineMeasure {
		kind = "baseline"
	}
	return RolloutGate{
		When:           when,
		Kind:           kind,
		Result:         "pending",
		URL:            check.GetUrl(),
		TimeoutSeconds: secondsOf(check.GetTimeout()),
		Metric:         metricOf(check, nil /* gate */),
		Detail:         missingBaselineText(rollout, check),
	}
}

// setResult fills in what has happened at the gate since the rollout reached it.
func (g *RolloutGate) setResult(planned *catalogv1.Gate, result *catalogv1.RolloutGate) {
	g.Result = result.GetResult()
	g.By = result.GetBy()
	g.Detail = result.GetDetail()
	g.Attempts = result.GetAttempts()
	g.TookSeconds = secondsOf(result.GetTook())
	g.WaitedSeconds = secondsOf(result.GetWaited())
	g.At = timeOrNil(result.GetAt())
	g.Metric = metricOf(planned.GetCheck(), result)
	g.Skipped = result.GetSkipped()

	answers := result.GetAnswers()
	if g.Kind == "baseline" && len(answers) > 0 {
		g.baseline = answers[len(answers)-1].GetValue()
	}
}

// missingBaselineText warns that a check will be skipped because its baseline is missing. The baseline is the
// answer that a URL gave before the release, and the check compares its own answers with it. The result is "" if
// there is nothing to warn of.
func missingBaselineText(rollout *catalogv1.Rollout, check *catalogv1.Check) string {
	if check.GetBaseline() != catalog.BaselineCompare || catalog.Ended(rollout) {
		return ""
	}

	baseline := catalog.Baseline(rollout, check.GetUrl())
	if baseline.GetSkipped() != "" {
		return "will be skipped, since there is no baseline" // A person has skipped the measurement.
	}
	if baseline == nil && hasTriedBaseline(rollout, check.GetUrl()) {
		return "will be skipped, too, if you continue without the baseline"
	}
	return ""
}

// hasTriedBaseline reports whether a gate of the rollout has tried to measure the baseline of a URL.
func hasTriedBaseline(rollout *catalogv1.Rollout, url string) bool {
	for waveIndex, wave := range rollout.GetWaves() {
		for _, result := range wave.GetGates() {
			check := plannedCheckBefore(rollout, waveIndex, result)
			measuresBaseline := check.GetBaseline() == catalog.BaselineMeasure && check.GetUrl() == url
			wasTried := result.GetAttempts() > 0 || result.GetResult() == catalog.GateFailed
			if measuresBaseline && wasTried {
				return true
			}
		}
	}
	return false
}

// plannedCheckBefore returns the check of the plan to which the result of a gate belongs. It returns nil unless
// the plan has that gate as a check before the wave.
func plannedCheckBefore(rollout *catalogv1.Rollout, waveIndex int, result *catalogv1.RolloutGate) *catalogv1.Check {
	plannedWaves := rollout.GetPlan().GetWaves()
	if whenOf(result) != "before" || waveIndex >= len(plannedWaves) {
		return nil
	}

	plannedGates := plannedWaves[waveIndex].GetBefore()
	gateIndex := int(result.GetIndex())
	if gateIndex >= len(plannedGates) {
		return nil
	}
	return plannedGates[gateIndex].GetCheck()
}

// rolloutGroupOf converts the state of one group in a rollout.
func rolloutGroupOf(rollout *catalogv1.Rollout, group *catalogv1.RolloutGroup) RolloutGroup {
	before := group.GetBefore()
	if before == nil {
		before = []string{}
	}

	reason := group.GetReason()
	if keptRef, ok := refKeptAfterRollback(rollout, group); ok && reason == "" {
		reason = "keeps this image of " + keptRef + ", which it had before the rollout"
	}

	return RolloutGroup{
		Group:         group.GetGroup(),
		Phase:         group.GetPhase(),
		Reason:        reason,
		Before:        before,
		Released:      timeOrNil(group.GetReleased()),
		Since:         timeOrNil(group.GetSince()),
		Attempts:      group.GetAttempts(),
		WaitedSeconds: secondsOf(group.GetWaited()),
		isFrozen:      catalog.ObstacleOf(group) == catalogv1.Obstacle_OBSTACLE_FREEZE,
		Running:       workloadsOf(group.GetRunning()),
		Sentences:     storedSentences(group),
	}
}

// refKeptAfterRollback returns a ref whose new image the group keeps in spite of a rollback, because it had that
// image before the rollout.
func refKeptAfterRollback(rollout *catalogv1.Rollout, group *catalogv1.RolloutGroup) (ref string, ok bool) {
	// The stored rollout shows this if other groups go back to an older image.
	if refs := catalog.Kept(rollout, group); len(refs) > 0 {
		return refs[0], true
	}

	// Headquarters finds further cases in its catalog, and adds them to its response. It lists the images for the
	// whole rollout and only marks the groups, so the first image has to stand for the group's.
	if images := rollout.GetKept(); group.GetKeepsRelease() && len(images) > 0 {
		return images[0].GetRef(), true
	}
	return "", false
}
