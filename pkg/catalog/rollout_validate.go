package catalog

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file checks the form and the size of rollouts. validateStart checks what a command provides: the items,
// which are the refs to change, and the plan. validateRollout also checks the progress of a stored rollout.
//
// The types Wave and Gate are parts of the plan. RolloutWave, RolloutGate and RolloutGroup record the progress.
// The functions that check them are named accordingly.

// These constants limit a rollout. They keep the rollout, and each record that it changes, smaller than
// MaxItem, the largest entry of a snapshot.
const (
	// maxItems is the maximum number of refs in a rollout.
	maxItems = 256
	// maxWaves and maxPlanGroups are the maximum numbers of waves and of groups in a plan.
	maxWaves      = 64
	maxPlanGroups = 8192
	// maxPlanPaths is the maximum total length of the group paths in a plan, in bytes.
	maxPlanPaths = 384 << 10
	// maxBefore is the maximum number of groups times the number of items. RolloutGroup.Before stores a digest for
	// each such pair.
	maxBefore = 1 << 16

	// maxGates is the maximum number of gates before a wave, and also after it.
	maxGates = 16
	// maxSpans is the maximum number of time spans in a window.
	maxSpans = 32
	// maxConcurrency is the maximum value of a wave's max_concurrent.
	maxConcurrency = maxGroups
	// maxReason is the maximum length of a group's reason, in bytes.
	maxReason = 240

	// maxCheckInterval is the maximum time between two attempts of a check.
	maxCheckInterval = 24 * time.Hour
	// maxSoak is the maximum duration of a soak, and of the timeout of a check.
	maxSoak = 30 * 24 * time.Hour
	// maxWait is the maximum of other durations, such as a deadline or the elapsed time in one observation.
	maxWait = 366 * 24 * time.Hour
	// maxElapsed is the maximum of a sum of elapsed times.
	maxElapsed = 100 * maxWait
)

// validateStart checks a new rollout.
func validateStart(r *catalogv1.Rollout, actor string) *Refusal {
	if err := validateID("rollout", r.GetId()); err != nil {
		return err
	}
	if err := validateText(actor, r.GetTraceparent()); err != nil {
		return err
	}
	if err := validateItems(slices.Concat(r.Items, r.Unchanged)); err != nil {
		return err
	}
	if err := validatePlan(r.Plan); err != nil {
		return err
	}

	// r.Unchanged lists the refs whose images all groups have already. They count, too, since they can become
	// items later: see shareImages.
	refs := len(r.Items) + len(r.Unchanged)
	if n := countPlanGroups(r.Plan) * refs; n > maxBefore {
		return refuse(ErrInvalid, "%d refs at %d groups, at most %d together: promote fewer at once",
			refs, countPlanGroups(r.Plan), maxBefore)
	}
	return nil
}

// validateItems checks the items of a rollout, each by itself and all together.
func validateItems(items []*catalogv1.RolloutItem) *Refusal {
	if n := len(items); n == 0 || n > maxItems {
		return refuse(ErrInvalid, "%d refs: 1 to %d move together", n, maxItems)
	}

	seen := map[Ref]bool{}
	referrers := 0
	for _, item := range items {
		ref := itemRef(item)
		if err := ref.validate(); err != nil {
			return err
		}
		if err := validatePublishable(ref); err != nil {
			return err
		}
		if seen[ref] {
			return refuse(ErrInvalid, "%s is named twice", ref)
		}
		seen[ref] = true

		if s := item.SourceRepository; s != "" && !validRepository(s) {
			return refuse(ErrInvalid, "%s: source repository %s", ref, quote(s))
		}
		if s := item.SourceTag; s != "" && !validTag(s) {
			return refuse(ErrInvalid, "%s: source tag %s", ref, quote(s))
		}

		if err := validateDescriptor(ref.String(), item.Target); err != nil {
			return err
		}
		for _, d := range item.Referrers {
			if err := validateDescriptor(ref.String(), d); err != nil {
				return err
			}
		}
		referrers += len(item.Referrers)
	}

	if referrers > maxReferrers {
		return refuse(ErrInvalid, "%d referrers, at most %d can be moved together", referrers, maxReferrers)
	}
	return nil
}

func itemRef(it *catalogv1.RolloutItem) Ref { return Ref{it.GetRepository(), it.GetTag()} }

func countPlanGroups(p *catalogv1.Plan) int {
	n := 0
	for _, w := range p.GetWaves() {
		n += len(w.Groups)
	}
	return n
}

// validatePlan checks a plan. Each wave must have a unique name, and each group must be in only one wave.
func validatePlan(plan *catalogv1.Plan) *Refusal {
	if n := len(plan.GetWaves()); n == 0 || n > maxWaves {
		return refuse(ErrInvalid, "a plan with %d waves: write 1 to %d", n, maxWaves)
	}
	if err := validateText(plan.Name, plan.Timezone); err != nil {
		return err
	}

	waveNames := map[string]bool{}
	waveOfGroup := map[string]string{}
	pathBytes := 0
	for _, wave := range plan.Waves {
		if wave.GetName() == "" || waveNames[wave.Name] {
			return refuse(ErrInvalid, "wave %s: each needs a name of its own", quote(wave.GetName()))
		}
		waveNames[wave.Name] = true
		if err := validateWave(wave); err != nil {
			return err
		}

		for _, g := range wave.Groups {
			if err := validateGroupPath(g); err != nil {
				return err
			}
			if earlierWave, twice := waveOfGroup[g]; twice {
				return refuse(ErrInvalid, "group %s is in wave %s and again in wave %s", g, quote(earlierWave),
					quote(wave.Name))
			}
			waveOfGroup[g] = wave.Name
			pathBytes += len(g)
		}
	}

	if len(waveOfGroup) > maxPlanGroups || pathBytes > maxPlanPaths {
		return refuse(ErrInvalid, "a plan with %d groups, whose paths have %d bytes; at most %d with %d",
			len(waveOfGroup), pathBytes, maxPlanGroups, maxPlanPaths)
	}
	return validateConditional(plan)
}

// validateWave checks the plan of one wave, except for the paths of its groups.
func validateWave(wave *catalogv1.Wave) *Refusal {
	where := "wave " + quote(wave.Name)
	switch {
	case len(wave.Groups) == 0:
		return refuse(ErrInvalid, "%s has no groups", where)
	case wave.MaxConcurrent < 1 || wave.MaxConcurrent > maxConcurrency:
		return refuse(ErrInvalid, "%s: max_concurrent %d: write 1 to %d", where, wave.MaxConcurrent,
			maxConcurrency)
	case wave.MaxFailures > maxGroups:
		return refuse(ErrInvalid, "%s: max_failures %d: write 0 to %d", where, wave.MaxFailures, maxGroups)
	case !slices.Contains([]string{OnFailurePause, OnFailureAbort, OnFailureRollback}, wave.OnFailure):
		return refuse(ErrInvalid, "%s: on_failure %s: write %s, %s or %s", where, quote(wave.OnFailure),
			OnFailurePause, OnFailureAbort, OnFailureRollback)
	case !slices.Contains([]string{OnOfflineWait, OnOfflineSkip, OnOfflineFail}, wave.OnOffline):
		return refuse(ErrInvalid, "%s: on_offline %s: write %s, %s or %s", where, quote(wave.OnOffline),
			OnOfflineWait, OnOfflineSkip, OnOfflineFail)
	}

	if err := validateText(wave.Name); err != nil {
		return err
	}
	if err := validateDuration(where+": soak", wave.Soak, 0, maxSoak); err != nil {
		return err
	}
	if err := validateDuration(where+": deadline", wave.Deadline, 0, maxWait); err != nil {
		return err
	}

	if slices.ContainsFunc(wave.During, isApproval) {
		return refuse(ErrInvalid, "%s: an approval during the wave: put it before or after the wave", where)
	}
	for _, gates := range [][]*catalogv1.Gate{wave.Before, wave.During, wave.After} {
		if len(gates) > maxGates {
			return refuse(ErrInvalid, "%s: %d gates, at most %d before and %d after", where, len(gates),
				maxGates, maxGates)
		}
		for _, g := range gates {
			if err := validateGate(where, g); err != nil {
				return err
			}
		}
	}

	if wave.Window == nil {
		return nil
	}
	if n := len(wave.Window.Allow); n == 0 || n > maxSpans {
		return refuse(ErrInvalid, "%s: a window with %d spans: write 1 to %d", where, n, maxSpans)
	}
	return validateText(wave.Window.Allow...)
}

// validateGate checks the definition of a gate. Here and in the following functions, where names the checked
// object in the message of the refusal.
func validateGate(where string, g *catalogv1.Gate) *Refusal {
	switch k := g.GetKind().(type) {
	case *catalogv1.Gate_Approval:
		return nil
	case *catalogv1.Gate_Check:
		url := k.Check.GetUrl()
		if !strings.HasPrefix(url, "http://") && !strings.HasPrefix(url, "https://") {
			return refuse(ErrInvalid, "%s: check %s: write an address with http:// or https://", where,
				quote(url))
		}
		if err := validateText(k.Check.Url); err != nil {
			return err
		}
		if err := validateConditions(where, k.Check); err != nil {
			return err
		}
		err := validateDuration(where+": interval of a check", k.Check.Interval, time.Second, maxCheckInterval)
		if err != nil {
			return err
		}
		return validateDuration(where+": timeout of a check", k.Check.Timeout, time.Second, maxSoak)
	}
	return refuse(ErrInvalid, "%s: a gate that is neither an approval nor a check", where)
}

// These are the valid phases and results.
var (
	rolloutPhases = []string{
		RolloutPending, RolloutStaging, RolloutRunning, RolloutSoaking, RolloutAwaitingApproval,
		RolloutAwaitingWindow, RolloutPaused,
		RolloutSucceeded, RolloutFailed, RolloutAborted, RolloutRollingBack, RolloutRolledBack,
	}
	wavePhases = []string{
		WavePending, WaveAwaitingWindow, WaveAwaitingApproval, WaveChecking, WaveRunning, WaveSoaking,
		WaveSucceeded, WaveFailed, WaveSkipped,
	}
	groupPhases = []string{
		GroupPending, GroupStaging, GroupStaged, GroupRunning, GroupSucceeded, GroupFailed, GroupSkipped,
		GroupOffline, GroupRollingBack, GroupRolledBack,
	}
	gateResults = []string{GateWaiting, GatePassed, GateFailed}
)

// validateRollout checks a rollout from a snapshot or a saved catalog. It must be so consistent that the
// machine can continue it.
func validateRollout(rollout *catalogv1.Rollout) *Refusal {
	if err := validateStart(rollout, rollout.GetActor()); err != nil {
		return err
	}

	where := "rollout " + rollout.Id
	switch {
	case !slices.Contains(rolloutPhases, rollout.Phase):
		return refuse(ErrInvalid, "%s: phase %s", where, quote(rollout.Phase))
	case len(rollout.Waves) != len(rollout.Plan.Waves) || int(rollout.Wave) > len(rollout.Waves):
		return refuse(ErrInvalid, "%s: wave %d, %d waves of %d in the plan", where, rollout.Wave, len(rollout.Waves),
			len(rollout.Plan.Waves))
	case len(rollout.Groups) != countPlanGroups(rollout.Plan):
		return refuse(ErrInvalid, "%s: %d groups of %d in the plan", where, len(rollout.Groups), countPlanGroups(rollout.Plan))
	case len(rollout.Steps) > maxSteps:
		return refuse(ErrInvalid, "%s: %d steps", where, len(rollout.Steps))
	case Ended(rollout) != (rollout.Ended != nil):
		return refuse(ErrInvalid, "%s: %s, but its end says otherwise", where, rollout.Phase)
	}

	// The states of the waves and of the groups must be in the order of the plan.
	groupIndex := 0
	for i, w := range rollout.Plan.Waves {
		if err := validateRolloutWave(where, rollout.Waves[i], w); err != nil {
			return err
		}
		for _, path := range w.Groups {
			if err := validateRolloutGroup(where, rollout.Groups[groupIndex], path, uint32(i), len(rollout.Items)); err != nil {
				return err
			}
			groupIndex++
		}
	}

	for _, s := range rollout.Steps {
		if err := validateTime(where, s.GetAt()); err != nil {
			return err
		}
		if err := validateText(s.Actor, s.Text); err != nil {
			return err
		}
	}
	return validateRolloutDetails(where, rollout)
}

// validateRolloutDetails checks the times, the texts and the IDs of other rollouts that a stored rollout
// contains.
func validateRolloutDetails(where string, rollout *catalogv1.Rollout) *Refusal {
	for _, t := range []*timestamppb.Timestamp{rollout.Started, rollout.Ended} {
		if err := validateTime(where, t); err != nil {
			return err
		}
	}

	if rollout.SupersededBy != "" {
		if err := validateID("rollout", rollout.SupersededBy); err != nil {
			return err
		}
	}
	if err := validateReleaseFile(rollout.Release); err != nil {
		return err
	}

	for _, it := range rollout.Items {
		if it.SupersededBy != "" {
			if err := validateID("rollout", it.SupersededBy); err != nil {
				return err
			}
		}
	}

	if err := validateTime(where, rollout.GetUndone().GetAt()); err != nil {
		return err
	}
	return validateText(rollout.Reason, rollout.ResumePhase, rollout.GetUndone().GetBy(), rollout.GetUndone().GetReason())
}

// validateRolloutWave checks the state of a wave against its plan.
func validateRolloutWave(where string, wave *catalogv1.RolloutWave, plan *catalogv1.Wave) *Refusal {
	matchesPlan := wave.GetName() == plan.Name && len(wave.Gates) <= len(plan.Before)+len(plan.During)+len(plan.After)
	if !matchesPlan || !slices.Contains(wavePhases, wave.Phase) {
		return refuse(ErrInvalid, "%s: wave %s, phase %s, %d gates", where, quote(wave.GetName()),
			quote(wave.GetPhase()), len(wave.GetGates()))
	}

	for _, gate := range wave.Gates {
		if err := validateRolloutGate(where, gate, plan); err != nil {
			return err
		}
	}

	for _, exception := range wave.Exceptions {
		if err := validateText(exception.GetPast(), exception.GetBy(), exception.GetReason()); err != nil {
			return err
		}
		if err := validateTime(where, exception.GetAt()); err != nil {
			return err
		}
	}

	for _, t := range []*timestamppb.Timestamp{wave.Opened, wave.Closed} {
		if err := validateTime(where, t); err != nil {
			return err
		}
	}
	if err := validateDuration(where, wave.Soaked, 0, maxElapsed); err != nil {
		return err
	}
	return validateText(wave.Reason)
}

// validateRolloutGate checks the state of a gate against the plan of its wave.
func validateRolloutGate(where string, gate *catalogv1.RolloutGate, plan *catalogv1.Wave) *Refusal {
	planned := plannedGates(plan, gate)
	if int(gate.GetIndex()) >= len(planned) || !slices.Contains(gateResults, gate.Result) {
		return refuse(ErrInvalid, "%s: wave %s: gate %d of %d, %s", where, quote(plan.Name), gate.GetIndex(),
			len(planned), quote(gate.GetResult()))
	}

	if err := validateText(gate.By, gate.Detail, gate.Skipped, gate.AskedBy); err != nil {
		return err
	}
	if err := validateAnswers(where, gate.Answers...); err != nil {
		return err
	}
	if err := validateTime(where, gate.At); err != nil {
		return err
	}
	if err := validateDuration(where, gate.Took, 0, maxElapsed); err != nil {
		return err
	}
	return validateDuration(where, gate.Waited, 0, maxElapsed)
}

// validateRolloutGroup checks the state of a group. path and wave are the values that the plan has at this
// place, and items is the number of the rollout's items.
func validateRolloutGroup(where string, group *catalogv1.RolloutGroup, path string, wave uint32,
	items int) *Refusal {
	isExpectedGroup := group.GetGroup() == path && group.Wave == wave
	isWellFormed := slices.Contains(groupPhases, group.GetPhase()) && len(group.GetBefore()) == items &&
		len(group.GetReason()) <= maxReason
	if !isExpectedGroup || !isWellFormed {
		return refuse(ErrInvalid, "%s: group %s, phase %s, in the place of %s", where, quote(group.GetGroup()),
			quote(group.GetPhase()), path)
	}

	// Before has the digests that the group served before the rollout, or "" where it lacked the ref.
	for _, d := range group.Before {
		if d != "" && !ValidDigest(d) {
			return refuse(ErrInvalid, "%s: group %s showed %s", where, path, quote(d))
		}
	}
	for _, t := range []*timestamppb.Timestamp{group.Released, group.Since} {
		if err := validateTime(where, t); err != nil {
			return err
		}
	}

	if err := validateRolloutReceipts(where, path, group.Receipts); err != nil {
		return err
	}
	if err := validateDuration(where, group.Waited, 0, maxElapsed); err != nil {
		return err
	}
	return validateText(group.Reason)
}

// validateRolloutReceipts checks the receipts of the group at path, which must be sorted by site. A receipt confirms
// that a site has got the release, or has returned to its earlier images.
func validateRolloutReceipts(where, path string, receipts []*catalogv1.RolloutReceipt) *Refusal {
	if len(receipts) > maxReceipts {
		return refuse(ErrInvalid, "%s: group %s has receipts of %d sites", where, path, len(receipts))
	}
	for i, receipt := range receipts {
		isOutOfOrder := i > 0 && receipt.GetSite() <= receipts[i-1].Site
		if receipt.GetSite() == "" || isOutOfOrder {
			return refuse(ErrInvalid, "%s: group %s has a receipt of %s out of its order", where, path,
				quote(receipt.GetSite()))
		}
		for _, at := range []*timestamppb.Timestamp{receipt.At, receipt.Got} {
			if err := validateTime(where, at); err != nil {
				return err
			}
		}
		if err := validateText(receipt.Site); err != nil {
			return err
		}
	}
	return nil
}
