package view

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// This file formats rollouts for a terminal. Rollouts.Text lists them, and Rollout.Text describes one. The text of
// one rollout has a header, a table with a row for each wave and group, and a hint with the next command. A note
// is a wrapped text below a row of the table.
//
// A wave is a set of groups that get the release in the same step. It passes the gates before it (approvals and
// automatic checks), waits for its window of time, releases to its groups, waits for its soak time, and passes the
// gates after it.

const (
	// textWidth is the width to which notes are wrapped.
	textWidth = 80
	// maxAlikeRows is how many groups or sites with the same state and reason get rows of their own. If there
	// are more, they are combined or hidden.
	maxAlikeRows = 4
	// maxReleaseNoteLines is how many lines of release notes the text of a rollout has. The audit report has all of them.
	maxReleaseNoteLines = 6
	// maxExampleGroups is how many groups are named as examples of a longer list.
	maxExampleGroups = 3
)

// phaseColor returns the color for a phase of a rollout, a wave or a group. The color is only an aid: the name
// of the phase is always displayed too.
func phaseColor(phase string) string {
	switch phase {
	case catalog.RolloutSucceeded:
		return green
	case catalog.RolloutStaging, catalog.GroupStaged, catalog.RolloutRunning, catalog.RolloutSoaking, catalog.WaveChecking:
		return cyan
	case catalog.RolloutAwaitingApproval, catalog.RolloutAwaitingWindow, catalog.RolloutPaused,
		catalog.RolloutRollingBack, catalog.RolloutRolledBack,
		catalog.GroupOffline, catalog.GroupSkipped:
		return yellow
	case catalog.RolloutFailed, catalog.RolloutAborted:
		return red
	default: // pending, and unknown phases
		return dim
	}
}

// phaseCell returns a table cell with a phase in its color.
func phaseCell(text string) cell { return cell{text: text, color: phaseColor(text)} }

// Text lists the rollouts.
func (d Rollouts) Text(style Style) string {
	if len(d.Rollouts) == 0 {
		return "No rollouts.\n"
	}

	rows := make([][]cell, 0, len(d.Rollouts))
	for _, r := range d.Rollouts {
		rows = append(rows, []cell{
			plain(r.ID),
			phaseCell(r.Phase),
			plain(r.waveText()),
			plain(ago(d.AsOf, r.Started)),
			plain(r.title()),
		})
	}
	return table(style, []string{"ROLLOUT", "PHASE", "WAVE", "STARTED", "REFS"}, rows)
}

// waveText returns the number and the name of the current wave, such as "2/3 cities". It returns "" after the
// last wave.
func (r RolloutSummary) waveText() string {
	if r.Wave == "" {
		return ""
	}
	return fmt.Sprintf("%d/%d %s", r.WaveNumber, r.WaveCount, r.Wave)
}

// Text returns the refs of the rollout, the state of each wave, and the commands that the user can run next.
func (r Rollout) Text(style Style) string {
	var b strings.Builder
	b.WriteString(r.headerText(style))
	b.WriteString("\n")
	b.WriteString(r.wavesText(style))

	if n := len(r.WithoutWave); n > 0 {
		note := fmt.Sprintf("%s in no wave, so without this release: %s",
			Plural(n, "group"), shortList(r.WithoutWave, maxExampleGroups))
		b.WriteString(wrap(note, 0 /* indent */, textWidth))
	}
	isRolledBack := r.Undone != nil
	if len(r.Untested) > 0 && !isRolledBack {
		b.WriteString(wrap("No canary ran: "+shortList(r.Untested, foldRefsAbove), 0 /* indent */, textWidth))
	}
	if hint := r.hintText(); hint != "" {
		b.WriteString("\n" + hint + "\n")
	}
	return b.String()
}

// headerText returns the lines above the table of waves: the phase, the release, the refs, and the start and
// end.
func (r Rollout) headerText(style Style) string {
	id := style.paint(bold, Clean(r.ID))
	phase := style.paint(phaseColor(r.Phase), Clean(r.Phase))
	titleParts := []string{fmt.Sprintf("rollout %s  %s", id, phase)}
	if wave := r.waveText(); wave != "" && !r.Over() {
		titleParts = append(titleParts, "wave "+Clean(wave))
	}
	if r.Plan != "" {
		titleParts = append(titleParts, "plan "+Clean(r.Plan))
	}

	text := joinWrapped(0 /* indent */, ", ", titleParts) + wrap(r.Reason, 2, textWidth)
	if r.PastFreezes != nil { // Somebody has extended the rollback to frozen groups.
		text += wrap("also frozen groups, "+r.PastFreezes.text(), 2, textWidth)
	}
	if r.Release != nil {
		text += "  release " + style.paint(bold, Clean(r.Release.String()))
		if r.PreviousRelease != "" {
			text += ", replaces " + Clean(r.PreviousRelease)
		}
		text += "\n" + r.releaseNotesText()
	}
	text += r.refsAndVersionsText(style)

	started := "started " + cmp.Or(timeText(r.Started), "at an unknown time")
	if r.Actor != "" {
		started += " by " + Clean(r.Actor)
	}
	timeParts := []string{started}
	if r.Ended != nil {
		timeParts = append(timeParts, "ended "+timeText(r.Ended))
	}
	return text + joinWrapped(2, ", ", timeParts)
}

// refsAndVersionsText lists the refs, each with what is known of its images. It leaves the images out if there are
// many refs, since the table of waves would no longer fit on the screen.
func (r Rollout) refsAndVersionsText(style Style) string {
	if len(r.Versions) != len(r.Refs) || len(r.Refs) > fewRefs {
		return refsText(style, r.Refs, r.Unchanged)
	}

	text := ""
	for i, change := range r.Versions {
		text += refsText(style, r.Refs[i:i+1], nil /* unchanged */) + change.factsText()
	}
	return text + refsText(style, nil /* refs */, r.Unchanged)
}

// releaseNotesText returns the first lines of the release notes.
func (r Rollout) releaseNotesText() string {
	text := ""
	for _, line := range r.Release.noteLines() {
		text += wrap(line, 4, textWidth)
	}

	lines := strings.SplitAfter(text, "\n") // The last element is empty.
	if len(lines)-1 <= maxReleaseNoteLines {
		return text
	}

	// The hint takes the place of the last line.
	return strings.Join(lines[:maxReleaseNoteLines-1], "") + "    … (all notes: fanoutctl rollout report " + Clean(r.ID) + ")\n"
}

// refsText returns a line for each of refs, and then for each of the unchanged refs.
func refsText(style Style, refs, unchanged []RolloutRef) string {
	var b strings.Builder
	for _, ref := range refs {
		b.WriteString(joinWrapped(2, "  ", ref.lineParts(style)))
	}
	for _, ref := range unchanged {
		parts := append(ref.lineParts(style), "unchanged")
		b.WriteString(joinWrapped(2, "  ", parts))
	}
	return b.String()
}

// lineParts returns the parts of the line for a ref: its name, its digest, its source, and the later rollout
// that has superseded it.
func (ref RolloutRef) lineParts(style Style) []string {
	parts := []string{style.paint(bold, Clean(ref.Ref)), Clean(digests.Short(ref.Digest))}

	// The source is ":" if the rollout has neither a source repository nor a source tag.
	hasSource := ref.Source != "" && ref.Source != ":"
	if hasSource && ref.Source != ref.Ref {
		parts = append(parts, "from "+Clean(ref.Source))
	}

	switch {
	case ref.Shared: // A rollback has left the ref alone, because the later rollout needs the same image.
		parts = append(parts, "stayed for "+Clean(ref.SupersededBy))
	case ref.supersededAfterEnd:
		parts = append(parts, "until "+Clean(ref.SupersededBy))
	case ref.SupersededBy != "": // The later rollout took the ref while this one was still running.
		parts = append(parts, "taken over by "+Clean(ref.SupersededBy))
	}
	return parts
}

// hintText returns the commands with which the user can move the rollout on, or "" if there is nothing to do.
func (r Rollout) hintText() string {
	id := Clean(r.ID)

	// The wave waits for a group that can't get the release now, so suggest skipping that group.
	if len(r.Awaited) > 0 {
		return fmt.Sprintf("To stop waiting, run: fanoutctl rollout skip %s %s", id, Clean(r.Awaited[0]))
	}

	switch r.Phase {
	case catalog.RolloutAwaitingApproval:
		return fmt.Sprintf("To continue, run: fanoutctl rollout approve %s (or reject)", id)
	case catalog.RolloutPaused:
		if r.OnResume != "" {
			return fmt.Sprintf("Groups have failed during the pause, so resuming applies onFailure: %s.\n"+
				"To continue, first run: fanoutctl rollout skip %s GROUP (or retry)", Clean(r.OnResume), id)
		}
		hasFailedCheck := func(w RolloutWave) bool { return slices.ContainsFunc(w.Gates, isFailedCheck) }
		if slices.ContainsFunc(r.Waves, hasFailedCheck) {
			return fmt.Sprintf("To repeat the check, run: fanoutctl rollout resume %s (or abort, rollback)\n"+
				"To continue without it, run: fanoutctl rollout continue %s --past check --reason WHY", id, id)
		}
		return fmt.Sprintf("To continue, run: fanoutctl rollout resume %s (or abort, rollback)", id)
	case catalog.RolloutRollingBack, catalog.RolloutRolledBack:
		return strings.Join(r.rollbackHints(id), "\n")
	}
	return ""
}

// rollbackHints returns notes about what a rollback leaves behind: frozen groups, the images of an unfinished
// earlier rollout, and superseded refs. Each note has a command. id is the ID of the rollout, made safe to
// print.
func (r Rollout) rollbackHints(id string) (lines []string) {
	// Suggest --frozen, unless somebody has already extended the rollback to frozen groups (PastFreezes).
	hasFrozenGroup := func(w RolloutWave) bool { return slices.ContainsFunc(w.Groups, isRollbackFrozen) }
	if r.PastFreezes == nil && slices.ContainsFunc(r.Waves, hasFrozenGroup) {
		lines = append(lines, fmt.Sprintf("To take back frozen groups, too, run: fanoutctl rollout rollback %s --frozen", id))
	}

	// The rollback can bring back the images of an earlier rollout that reached only some groups (HalfWay), so
	// suggest rolling that one back, too.
	if len(r.HalfWay) > 0 {
		lines = append(lines, fmt.Sprintf("Groups that had rollout %s show its images again.", Clean(r.HalfWay[0])),
			"To take them back, too, run: fanoutctl rollout rollback "+Clean(r.HalfWay[0]))
	}

	// The rollback leaves a ref alone if a later rollout has changed it, so point to that rollout.
	isSupersededNotShared := func(ref RolloutRef) bool { return ref.SupersededBy != "" && !ref.Shared }
	if i := slices.IndexFunc(r.Refs, isSupersededNotShared); i >= 0 {
		lines = append(lines, fmt.Sprintf("%s stayed as rollout %s had left it: fanoutctl rollout show %[2]s",
			Clean(r.Refs[i].Ref), Clean(r.Refs[i].SupersededBy)))
	}
	return lines
}

// isFailedCheck reports whether the gate is an automatic check that has failed. A rejected approval does not
// count.
func isFailedCheck(g RolloutGate) bool {
	return g.Result == catalog.GateFailed && g.Kind != "approval"
}

// isRollbackFrozen reports whether a freeze makes a group keep a release that was rolled back. Such a
// group has got the release (Attempts > 0), and has the phase "offline" while the freeze blocks its rollback.
func isRollbackFrozen(g RolloutGroup) bool {
	return g.Attempts > 0 && g.Phase == catalog.GroupOffline && g.isFrozen
}

// text describes who made the decision, and why.
func (d RolloutDecision) text() string {
	return strings.TrimSuffix("by "+cmp.Or(d.By, "an unknown user")+": "+d.Reason, ": ")
}

// wavesText returns a table of waves and groups, with notes below the rows.
func (r Rollout) wavesText(style Style) string {
	// A note is indented more than the name in its row, and the names of groups are indented below their wave.
	const (
		waveNoteIndent  = 4
		groupNoteIndent = 6
	)

	var rows [][]cell
	var notes []string
	for _, w := range r.Waves {
		rows = append(rows, []cell{{text: w.Name, color: bold}, phaseCell(w.Phase), plain(""), plain(w.progressText())})
		note := ""
		for _, n := range r.waveNotes(w) {
			note += wrap(n, waveNoteIndent, textWidth)
		}
		notes = append(notes, note)

		for _, row := range foldGroups(w.Groups) {
			rows = append(rows, r.groupCells(w, row))
			workloadsNote := wrap(r.workloadsNote(row.groups...), groupNoteIndent, textWidth)
			notes = append(notes, row.note(groupNoteIndent)+workloadsNote)
		}
	}

	return insertNotes(table(style.unlimited(), []string{"WAVE / GROUP", "PHASE", "SINCE", "NOTE"}, rows), notes)
}

// insertNotes inserts each note below the row of the table that has the same index. The table must have one
// line for its head, and exactly one line for each note. A note is empty or ends with a newline.
func insertNotes(table string, notes []string) string {
	lines := strings.SplitAfter(table, "\n")
	var b strings.Builder
	b.WriteString(lines[0])
	for i, note := range notes {
		b.WriteString(lines[i+1] + note)
	}
	return b.String()
}

// groupCells returns the cells of a row for one group of a wave, or for several groups that are combined.
func (r Rollout) groupCells(wave RolloutWave, row groupRow) []cell {
	if len(row.groups) > 1 {
		return []cell{plain("  " + Plural(len(row.groups), "group")), phaseCell(row.phase), plain(""), plain("")}
	}

	group := row.groups[0]
	note := r.groupNoteCellText(wave, group)
	return []cell{plain("  " + group.Group), phaseCell(group.Phase), plain(ago(r.AsOf, group.Since)), plain(note)}
}

// groupNoteCellText returns the text of the column NOTE for a group of a wave. It may be empty.
func (r Rollout) groupNoteCellText(wave RolloutWave, group RolloutGroup) string {
	switch {
	case slices.Contains(r.Awaited, group.Group):
		return "the wave waits for it"
	case group.Phase == catalog.GroupRunning || group.Phase == catalog.GroupStaging:
		return r.groupDeadlineText(wave, group)
	case group.Attempts > 1:
		return fmt.Sprintf("released %s", Times(group.Attempts))
	}
	return ""
}

// groupDeadlineText returns the countdown to the deadline of a running or staging group, or "" if there is none.
func (r Rollout) groupDeadlineText(wave RolloutWave, group RolloutGroup) string {
	if r.Phase == catalog.RolloutPaused && group.Phase == catalog.GroupStaging {
		return "" // The deadline of a staging group starts again when the rollout is resumed.
	}
	if wave.DeadlineSeconds > 0 {
		return countdownText("deadline", durationOf(wave.DeadlineSeconds-group.WaitedSeconds))
	}
	return ""
}

// countdownText describes the time that is left until an event, such as "deadline in 5m" or "deadline passed".
func countdownText(what string, left time.Duration) string {
	if left <= 0 {
		return what + " passed"
	}
	return what + " in " + durationText(left)
}

// progressText counts the groups of the wave that are done or rolled back, and the groups that have failed.
func (w RolloutWave) progressText() string {
	done := 0
	failed := 0
	rolledBack := 0
	for _, g := range w.Groups {
		switch g.Phase {
		case catalog.GroupSucceeded:
			done++
		case catalog.GroupFailed:
			failed++
		case catalog.GroupRolledBack:
			rolledBack++
		}
	}

	text := fmt.Sprintf("%d of %s done", done, Plural(len(w.Groups), "group"))
	if rolledBack > 0 {
		text = fmt.Sprintf("%d of %s rolled back", rolledBack, Plural(len(w.Groups), "group"))
	}
	if failed > 0 {
		text += fmt.Sprintf(", %d failed", failed)
	}
	return text
}

// waveNotes returns the notes below the row of a wave: its reason, its exceptions, its gates, its window and
// its soak time.
func (r Rollout) waveNotes(wave RolloutWave) (notes []string) {
	// Leave out the wave's reason if the header already displays it as the reason of the rollout.
	inHeader := r.Reason == wave.Reason || r.Reason == "wave "+wave.Name+": "+wave.Reason
	if wave.Reason != "" && !inHeader {
		notes = append(notes, wave.Reason)
	}

	// An exception is a person's decision to ignore a rule. Past names the rule, such as "window".
	for _, x := range wave.Exceptions {
		notes = append(notes, fmt.Sprintf("continues past %s, by %s: %s",
			x.Past, cmp.Or(x.By, "an unknown user"), x.Reason))
	}

	// The other notes are in the order in which the steps happen.
	notes = append(notes, r.gateNotes(wave, "before")...)
	if !r.hasWaveEnded(wave) {
		notes = append(notes, r.windowAndSoakNotes(wave)...)
	}
	notes = append(notes, r.gateNotes(wave, "during")...)
	return append(notes, r.gateNotes(wave, "after")...)
}

// hasWaveEnded reports whether the wave has ended, by itself or with the whole rollout.
func (r Rollout) hasWaveEnded(wave RolloutWave) bool {
	switch wave.Phase {
	case catalog.WaveSucceeded, catalog.WaveFailed, catalog.WaveSkipped:
		return true
	}
	return r.Over()
}

// gateNotes returns a note for each gate before, during or after a wave, as chosen by when.
func (r Rollout) gateNotes(wave RolloutWave, when string) (notes []string) {
	for _, g := range wave.Gates {
		if g.When != when {
			continue
		}
		if g.Result == "pending" && r.hasWaveEnded(wave) {
			continue // The rollout will never reach this gate.
		}
		notes = append(notes, g.text())
	}
	return notes
}

// windowAndSoakNotes returns the notes about the window, the health and the soak time of a wave that has not
// ended.
func (r Rollout) windowAndSoakNotes(wave RolloutWave) (notes []string) {
	switch {
	case len(wave.Window) == 0: // The wave has no window.
	case wave.WindowNext == nil:
		notes = append(notes, "window "+strings.Join(wave.Window, ", ")+" never opens")
	case r.AsOf != nil && !wave.WindowNext.After(*r.AsOf):
		notes = append(notes, "window open")
	default:
		notes = append(notes, "window opens "+wave.windowText(r.timezone, r.AsOf))
	}

	if wave.AwaitHealthy && wave.Phase == catalog.WaveSoaking {
		notes = append(notes, "the release must be healthy during the soak")
	} else if wave.AwaitHealthy {
		notes = append(notes, awaitsHealthText)
	}

	if soak := wave.soakNote(); soak != "" {
		notes = append(notes, soak)
	}
	return notes
}

// soakNote describes the progress of the soak time. It returns "" if the wave has no soak time, or is past it.
func (w RolloutWave) soakNote() string {
	if w.SoakSeconds <= 0 {
		return ""
	}

	total := durationText(durationOf(w.SoakSeconds))
	switch {
	case w.SoakStopped:
		soaked := durationText(durationOf(w.SoakedSeconds))
		return fmt.Sprintf("%s after %s of %s", soakStoppedText, soaked, total)
	case w.Phase == catalog.WaveSoaking:
		remaining := durationText(durationOf(max(w.SoakSeconds-w.SoakedSeconds, 0)))
		return fmt.Sprintf("soak time %s, %s left", total, remaining)
	case w.SoakedSeconds < w.SoakSeconds:
		return "then soak time " + total
	}
	return ""
}

// windowText returns when the window opens next. It uses the given time zone, if this machine knows that zone.
// w.WindowNext must not be nil. If now is not nil, it adds the time until then.
func (w RolloutWave) windowText(zone string, now *time.Time) string {
	at := *w.WindowNext
	if tz, err := time.LoadLocation(zone); err == nil {
		at = at.In(tz)
	}

	text := at.Format("2006-01-02 15:04 MST")
	if now != nil {
		text += ", in " + durationText(at.Sub(*now))
	}
	return text
}

// windowNext returns the next time at which a window is open, which is now if it is open already. It returns
// nil if there is no window, if it never opens, or if the time can't be computed.
func windowNext(w *catalogv1.Window, zone string, now *time.Time) *time.Time {
	if w == nil || now == nil {
		return nil
	}
	tz, err := time.LoadLocation(zone)
	if err != nil {
		return nil // This machine has no data for the time zone.
	}

	next := plan.Next(w, tz, *now)
	if next.IsZero() {
		return nil
	}
	next = next.UTC()
	return &next
}

// text describes the gate and its state in one line.
func (g RolloutGate) text() string {
	text := g.When + " the wave: "
	if g.Kind == "approval" {
		return text + g.approvalText()
	}

	text += g.title()
	switch {
	case g.Result == "pending":
		return strings.TrimSuffix(text+": "+g.Detail, ": ")
	case g.Skipped != "": // Skipped is the reason that a person gave for continuing without the check.
		return text + ": skipped by " + cmp.Or(g.By, "an unknown user") + ": " + g.Skipped
	case g.Kind == "baseline" && g.Result == catalog.GatePassed:
		// A baseline gate only measures a value before the release, so that value is its result.
		return text + ": " + cmp.Or(g.baseline, g.Detail)
	}
	return text + ": " + g.checkProgressText()
}

// checkProgressText describes an automatic check that has begun: its result, its attempts, the last response, and
// the time until it gives up.
func (g RolloutGate) checkProgressText() string {
	// A check during the wave is repeated until the wave ends. Its timeout runs only while it gets no answers.
	isRepeating := g.When == "during" && g.Result == catalog.GateWaiting

	text := g.Result
	if isRepeating {
		text = "running"
	}
	if g.Attempts > 0 {
		text += ", called " + Times(g.Attempts)
	}
	text += g.Metric.progressText(g.Detail)

	if g.Detail != "" {
		text += ", last response: " + g.Detail
		// The duration is left out for a check with conditions, because only its answer matters.
		hasConditions := g.Metric != nil
		if g.TookSeconds > 0 && !hasConditions {
			text += " in " + durationOf(g.TookSeconds).Round(time.Millisecond).String()
		}
	}

	secondsLeft := g.TimeoutSeconds - g.WaitedSeconds
	if g.Result == "waiting" && secondsLeft > 0 && !isRepeating {
		text += ", " + durationText(durationOf(secondsLeft)) + " left"
	}
	return text
}

// approvalText describes the state of a gate of the kind "approval".
func (g RolloutGate) approvalText() string {
	text := "approval"
	switch g.Result {
	case "waiting":
		text = "waiting for approval"
	case "passed":
		text = "approved by " + cmp.Or(g.By, "an unknown user")
	case "failed":
		text = "rejected by " + cmp.Or(g.By, "an unknown user")
	}

	if g.Detail != "" {
		text += ": " + g.Detail
	}
	return text
}

// groupRow is a row in the table of waves. It has one group, or many groups with the same phase, reason and health.
type groupRow struct {
	phase, reason string
	groups        []RolloutGroup
}

// note returns the lines below the row, with the reason. If the row has several groups, some of their names
// come first.
func (row groupRow) note(indent int) string {
	if len(row.groups) == 1 {
		return wrap(row.reason, indent, textWidth)
	}

	names := make([]string, 0, len(row.groups))
	for _, g := range row.groups {
		names = append(names, g.Group)
	}
	return wrap(shortList(names, maxExampleGroups), indent, textWidth) + wrap(row.reason, indent, textWidth)
}

// shortList joins names with commas. Of a long list, it keeps the first limit names and counts the others. If
// only one name would be left out, it lists all.
func shortList(names []string, limit int) string {
	if len(names) <= limit+1 {
		return strings.Join(names, ", ")
	}
	return phrase.List(names, limit)
}

// foldGroups returns the rows for the groups of a wave. If more than maxAlikeRows groups have the same phase,
// reason and health, they share one row, at the position of the first of them.
func foldGroups(groups []RolloutGroup) (out []groupRow) {
	type key struct{ phase, reason, workloads string }
	keyOf := func(g RolloutGroup) key { return key{g.Phase, g.ownReason(), g.Running.stateText()} }
	counts := map[key]int{}
	for _, g := range groups {
		counts[keyOf(g)]++
	}

	rowIndex := map[key]int{}
	for _, g := range groups {
		k := keyOf(g)
		if i, ok := rowIndex[k]; ok && counts[k] > maxAlikeRows {
			out[i].groups = append(out[i].groups, g)
			continue
		}
		rowIndex[k] = len(out)
		out = append(out, groupRow{phase: g.Phase, reason: k.reason, groups: []RolloutGroup{g}})
	}
	return out
}

// durationOf converts seconds to a duration. It limits the result to half of the longest Duration, so that the
// conversion can't overflow.
func durationOf(seconds float64) time.Duration {
	return time.Duration(min(seconds, math.MaxInt64/2e9) * float64(time.Second))
}

// title returns a short name for the rollout, made of its release, its first ref, and the version that it
// brings to that ref.
func (r RolloutSummary) title() string {
	all := slices.Concat(r.Refs, r.Unchanged)
	if len(all) == 0 {
		return r.Release.String()
	}
	return problem.TitleOf(r.Release.String(), all[0].Ref, Clean(all[0].Source), len(all))
}
