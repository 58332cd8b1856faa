package view

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cheggaaa/pb/v3"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

const (
	// textWidth is the width to which notes are wrapped.
	textWidth = 80
	// foldAbove is how many groups with the same phase and reason get their own lines. More are combined.
	foldAbove = 4
	// maxNotes is how many lines of release notes are shown with a rollout. The report has all.
	maxNotes = 6
)

// phaseColor returns the color for a phase of a rollout, wave or group. The name of the phase is always shown
// too.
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

func phase(text string) cell { return cell{text: text, color: phaseColor(text)} }

// Text lists the rollouts.
func (d Rollouts) Text(s Style) string {
	if len(d.Rollouts) == 0 {
		return "No rollouts.\n"
	}
	rows := make([][]cell, 0, len(d.Rollouts))
	for _, r := range d.Rollouts {
		rows = append(rows, []cell{plain(r.ID), phase(r.Phase), plain(r.place()), plain(ago(d.AsOf, r.Started)), plain(r.title())})
	}
	return table(s, []string{"ROLLOUT", "PHASE", "WAVE", "STARTED", "REFS"}, rows)
}

// place returns the current wave.
func (r RolloutSummary) place() string {
	if r.Wave == "" {
		return ""
	}
	return fmt.Sprintf("%d/%d %s", r.WaveNumber, r.WaveCount, r.Wave)
}

// Text returns the refs of the rollout, and the state of each wave.
func (r Rollout) Text(s Style) string {
	var b strings.Builder
	b.WriteString(r.head(s))
	b.WriteString("\n")
	b.WriteString(r.wavesText(s))
	if n := len(r.WithoutWave); n > 0 {
		b.WriteString(wrap(fmt.Sprintf("%s in no wave, so without this release: %s", Plural(n, "group"), some(r.WithoutWave, 3)), 0, textWidth))
	}
	if len(r.Untested) > 0 && r.Undone == nil {
		b.WriteString(wrap("No canary ran: "+some(r.Untested, foldRefsAbove), 0, textWidth))
	}
	if hint := r.hint(); hint != "" {
		b.WriteString("\n" + hint + "\n")
	}
	return b.String()
}

func (r Rollout) head(s Style) string {
	parts := []string{fmt.Sprintf("rollout %s  %s", s.paint(bold, Clean(r.ID)), s.paint(phaseColor(r.Phase), Clean(r.Phase)))}
	if place := r.place(); place != "" && !r.Over() {
		parts = append(parts, "wave "+Clean(place))
	}
	if r.Plan != "" {
		parts = append(parts, "plan "+Clean(r.Plan))
	}
	text := flow(0, ", ", parts) + wrap(r.Reason, 2, textWidth)
	if r.PastFreezes != nil {
		text += wrap("also frozen groups, "+r.PastFreezes.text(), 2, textWidth)
	}
	if r.Release != nil {
		text += "  release " + s.paint(bold, Clean(r.Release.String())) + "\n" + r.notesText()
	}
	text += refsText(s, r.Refs, r.Unchanged)
	started := "started " + cmp.Or(stamp(r.Started), "at an unknown time")
	if r.Actor != "" {
		started += " by " + Clean(r.Actor)
	}
	parts = []string{started}
	if r.Ended != nil {
		parts = append(parts, "ended "+stamp(r.Ended))
	}
	return text + flow(2, ", ", parts)
}

// notesText returns the first lines of the release notes.
func (r Rollout) notesText() string {
	text := ""
	for _, line := range r.Release.noteLines() {
		text += wrap(line, 4, textWidth)
	}
	lines := strings.SplitAfter(text, "\n") // the last one is empty
	if len(lines)-1 <= maxNotes {
		return text
	}
	return strings.Join(lines[:maxNotes-1], "") + "    … (all notes: fanoutctl rollout report " + Clean(r.ID) + ")\n"
}

func refsText(s Style, refs, unchanged []RolloutRef) string {
	var b strings.Builder
	for i, x := range slices.Concat(refs, unchanged) {
		parts := []string{s.paint(bold, Clean(x.Ref)), Clean(digests.Short(x.Digest))}
		if x.Source != "" && x.Source != ":" && x.Source != x.Ref {
			parts = append(parts, "from "+Clean(x.Source))
		}
		switch {
		case x.Shared:
			parts = append(parts, "stayed for "+Clean(x.SupersededBy))
		case x.after:
			parts = append(parts, "until "+Clean(x.SupersededBy))
		case x.SupersededBy != "":
			parts = append(parts, "taken over by "+Clean(x.SupersededBy))
		}
		if i >= len(refs) {
			parts = append(parts, "unchanged")
		}
		b.WriteString(flow(2, "  ", parts))
	}
	return b.String()
}

// hint returns the command that the rollout waits for.
func (r Rollout) hint() string {
	id := Clean(r.ID)
	if len(r.Awaited) > 0 {
		return fmt.Sprintf("To stop waiting, run: fanoutctl rollout skip %s %s", id, Clean(r.Awaited[0]))
	}
	switch r.Phase {
	case catalog.RolloutAwaitingApproval:
		return fmt.Sprintf("To continue, run: fanoutctl rollout approve %s (or reject)", id)
	case catalog.RolloutPaused:
		if slices.ContainsFunc(r.Waves, func(w RolloutWave) bool { return slices.ContainsFunc(w.Gates, refusedByCheck) }) {
			return fmt.Sprintf("To repeat the check, run: fanoutctl rollout resume %s (or abort, rollback)\n"+
				"To continue without it, run: fanoutctl rollout continue %s --past check --reason WHY", id, id)
		}
		return fmt.Sprintf("To continue, run: fanoutctl rollout resume %s (or abort, rollback)", id)
	case catalog.RolloutRollingBack, catalog.RolloutRolledBack:
		return strings.Join(r.afterRollback(id), "\n")
	}
	return ""
}

// afterRollback returns what still differs from the time before a rollout that was rolled back.
func (r Rollout) afterRollback(id string) (lines []string) {
	if r.PastFreezes == nil && slices.ContainsFunc(r.Waves, func(w RolloutWave) bool { return slices.ContainsFunc(w.Groups, keepsFrozen) }) {
		lines = append(lines, fmt.Sprintf("To take back frozen groups, too, run: fanoutctl rollout rollback %s --frozen", id))
	}
	if len(r.HalfWay) > 0 {
		lines = append(lines, fmt.Sprintf("Groups that had rollout %s show its images again.", Clean(r.HalfWay[0])),
			"To take them back, too, run: fanoutctl rollout rollback "+Clean(r.HalfWay[0]))
	}
	if i := slices.IndexFunc(r.Refs, func(x RolloutRef) bool { return x.SupersededBy != "" && !x.Shared }); i >= 0 {
		lines = append(lines, fmt.Sprintf("%s stayed as rollout %s had left it: fanoutctl rollout show %[2]s", Clean(r.Refs[i].Ref), Clean(r.Refs[i].SupersededBy)))
	}
	return lines
}

// refusedByCheck reports whether a check failed, and not a person's approval.
func refusedByCheck(g RolloutGate) bool {
	return g.Result == catalog.GateFailed && g.Kind != "approval"
}

// keepsFrozen reports whether a group keeps a release that was rolled back, because of a freeze.
func keepsFrozen(g RolloutGroup) bool {
	return g.Attempts > 0 && g.Phase == catalog.GroupOffline && g.frozen
}

// text says who decided it, and why.
func (d RolloutDecision) text() string {
	return strings.TrimSuffix("by "+cmp.Or(d.By, "an unknown user")+": "+d.Reason, ": ")
}

// wavesText returns a table of waves and groups, with notes below the rows.
func (r Rollout) wavesText(s Style) string {
	var rows [][]cell
	var notes []string
	for _, w := range r.Waves {
		rows = append(rows, []cell{{text: w.Name, color: bold}, phase(w.Phase), plain(""), plain(w.progress())})
		note := ""
		for _, n := range r.waveNotes(w) {
			note += wrap(n, 4, textWidth)
		}
		notes = append(notes, note)
		for _, f := range fold(w.Groups) {
			rows = append(rows, r.foldedRow(w, f))
			notes = append(notes, f.note(6)+wrap(r.workloadsNote(f.groups...), 6, textWidth))
		}
	}
	return interleave(table(s.unlimited(), []string{"WAVE / GROUP", "PHASE", "SINCE", "NOTE"}, rows), notes)
}

func interleave(table string, notes []string) string {
	lines := strings.SplitAfter(table, "\n")
	var b strings.Builder
	b.WriteString(lines[0])
	for i, note := range notes {
		b.WriteString(lines[i+1] + note)
	}
	return b.String()
}

func (r Rollout) foldedRow(w RolloutWave, f folded) []cell {
	if len(f.groups) > 1 {
		return []cell{plain("  " + Plural(len(f.groups), "group")), phase(f.phase), plain(""), plain("")}
	}
	g := f.groups[0]
	note := ""
	switch {
	case slices.Contains(r.Awaited, g.Group):
		note = "the wave waits for it"
	case g.Phase == catalog.GroupRunning || g.Phase == catalog.GroupStaging:
		waits := r.Phase == catalog.RolloutPaused && g.Phase == catalog.GroupStaging // its deadline starts again when the rollout is resumed
		if w.DeadlineSeconds > 0 && !waits {
			note = until("deadline", duration(w.DeadlineSeconds-g.WaitedSeconds))
		}
	case g.Attempts > 1:
		note = fmt.Sprintf("released %s", Times(g.Attempts))
	}
	return []cell{plain("  " + g.Group), phase(g.Phase), plain(ago(r.AsOf, g.Since)), plain(note)}
}

// until returns how long it takes until something, or that it has passed.
func until(what string, left time.Duration) string {
	if left <= 0 {
		return what + " passed"
	}
	return what + " in " + span(left)
}

// progress returns the number of completed and failed groups.
func (w RolloutWave) progress() string {
	done := 0
	failed := 0
	back := 0
	for _, g := range w.Groups {
		switch g.Phase {
		case catalog.GroupSucceeded:
			done++
		case catalog.GroupFailed:
			failed++
		case catalog.GroupRolledBack:
			back++
		}
	}
	text := fmt.Sprintf("%d of %s done", done, Plural(len(w.Groups), "group"))
	if back > 0 {
		text = fmt.Sprintf("%d of %s rolled back", back, Plural(len(w.Groups), "group"))
	}
	if failed > 0 {
		text += fmt.Sprintf(", %d failed", failed)
	}
	return text
}

// waveNotes returns what a wave waits for, and its next steps.
func (r Rollout) waveNotes(w RolloutWave) (notes []string) {
	over := slices.Contains([]string{catalog.WaveSucceeded, catalog.WaveFailed, catalog.WaveSkipped}, w.Phase) || r.Over()
	inHeader := r.Reason == w.Reason || r.Reason == "wave "+w.Name+": "+w.Reason
	if w.Reason != "" && !inHeader {
		notes = append(notes, w.Reason)
	}
	gates := func(when string) {
		for _, g := range w.Gates {
			if g.When == when && (!over || g.Result != "pending") {
				notes = append(notes, g.text())
			}
		}
	}
	for _, x := range w.Exceptions {
		notes = append(notes, fmt.Sprintf("continues past %s, by %s: %s", x.Past, cmp.Or(x.By, "an unknown user"), x.Reason))
	}
	gates("before") // the notes are in the order in which things happen
	if !over {
		notes = append(notes, r.windowAndSoak(w)...)
	}
	gates("after")
	return notes
}

// windowAndSoak returns the notes about the window, the health and the soak time of an active wave.
func (r Rollout) windowAndSoak(w RolloutWave) (notes []string) {
	switch {
	case len(w.Window) == 0:
	case w.WindowNext == nil:
		notes = append(notes, "window "+strings.Join(w.Window, ", ")+" never opens")
	case r.AsOf != nil && !w.WindowNext.After(*r.AsOf):
		notes = append(notes, "window open")
	default:
		notes = append(notes, "window opens "+w.windowText(r.timezone, r.AsOf))
	}
	if w.AwaitHealthy && w.Phase == catalog.WaveSoaking {
		notes = append(notes, "the release must be healthy during the soak")
	} else if w.AwaitHealthy {
		notes = append(notes, awaitsHealthText)
	}
	switch {
	case w.SoakSeconds <= 0:
	case w.SoakStopped:
		notes = append(notes, fmt.Sprintf("%s after %s of %s", soakStoppedText, span(duration(w.SoakedSeconds)), span(duration(w.SoakSeconds))))
	case w.Phase == catalog.WaveSoaking:
		notes = append(notes, fmt.Sprintf("soak time %s, %s left", span(duration(w.SoakSeconds)),
			span(duration(max(w.SoakSeconds-w.SoakedSeconds, 0)))))
	case w.SoakedSeconds < w.SoakSeconds:
		notes = append(notes, "then soak time "+span(duration(w.SoakSeconds)))
	}
	return notes
}

func (w RolloutWave) windowText(zone string, now *time.Time) string {
	at := *w.WindowNext
	if tz, err := time.LoadLocation(zone); err == nil {
		at = at.In(tz)
	}
	text := at.Format("2006-01-02 15:04 MST")
	if now != nil {
		text += ", in " + span(at.Sub(*now))
	}
	return text
}

// windowNext returns when a window is open next.
func windowNext(w *catalogv1.Window, zone string, now *time.Time) *time.Time {
	if w == nil || now == nil {
		return nil
	}
	tz, err := time.LoadLocation(zone)
	if err != nil {
		return nil // this machine doesn't know the time zone
	}
	next := plan.Next(w, tz, *now)
	if next.IsZero() {
		return nil
	}
	next = next.UTC()
	return &next
}

func (g RolloutGate) text() string {
	what := g.When + " the wave: "
	if g.Kind == "approval" {
		switch g.Result {
		case "waiting":
			what += "waiting for approval"
		case "passed":
			what += "approved by " + cmp.Or(g.By, "an unknown user")
		case "failed":
			what += "rejected by " + cmp.Or(g.By, "an unknown user")
		default:
			what += "approval"
		}
		if g.Detail != "" {
			what += ": " + g.Detail
		}
		return what
	}
	what += g.short()
	if g.Result == "pending" {
		return strings.TrimSuffix(what+": "+g.Detail, ": ")
	}
	if g.Skipped != "" {
		return what + ": skipped by " + cmp.Or(g.By, "an unknown user") + ": " + g.Skipped
	}
	if g.Kind == "baseline" && g.Result == catalog.GatePassed {
		return what + ": " + cmp.Or(g.baseline, g.Detail)
	}
	what += ": " + g.Result
	if g.Attempts > 0 {
		what += ", called " + Times(g.Attempts)
	}
	what += g.Metric.progress(g.Detail)
	if g.Detail != "" {
		what += ", last response: " + g.Detail
		if g.TookSeconds > 0 && g.Metric == nil { // an answer matters, not its delay
			what += " in " + duration(g.TookSeconds).Round(time.Millisecond).String()
		}
	}
	if left := g.TimeoutSeconds - g.WaitedSeconds; g.Result == "waiting" && left > 0 {
		what += ", " + span(duration(left)) + " left"
	}
	return what
}

// folded are groups that share a line.
type folded struct {
	phase, reason string
	groups        []RolloutGroup
}

// note returns the reason. For several groups, it starts with some of their names.
func (f folded) note(indent int) string {
	if len(f.groups) == 1 {
		return wrap(f.reason, indent, textWidth)
	}
	names := make([]string, 0, len(f.groups))
	for _, g := range f.groups {
		names = append(names, g.Group)
	}
	return wrap(some(names, 3), indent, textWidth) + wrap(f.reason, indent, textWidth)
}

// some joins names, and shortens a long list.
func some(names []string, limit int) string {
	if len(names) <= limit+1 {
		return strings.Join(names, ", ")
	}
	return phrase.List(names, limit)
}

// fold combines groups with the same phase, reason and health if there are many. They take the place of the first
// one.
func fold(groups []RolloutGroup) (out []folded) {
	type key struct{ phase, reason, workloads string }
	keyOf := func(g RolloutGroup) key { return key{g.Phase, g.ownReason(), g.Running.common()} }
	counts := map[key]int{}
	for _, g := range groups {
		counts[keyOf(g)]++
	}
	at := map[key]int{}
	for _, g := range groups {
		k := keyOf(g)
		if i, ok := at[k]; ok && counts[k] > foldAbove {
			out[i].groups = append(out[i].groups, g)
			continue
		}
		at[k] = len(out)
		out = append(out, folded{phase: g.Phase, reason: k.reason, groups: []RolloutGroup{g}})
	}
	return out
}

// flow joins parts, which may have colors. What does not fit into a line begins another one, with a deeper indent.
func flow(indent int, separator string, parts []string) string {
	text := ""
	line := strings.Repeat(" ", indent) + parts[0]
	for _, p := range parts[1:] {
		if pb.CellCount(line+separator+p) > textWidth {
			text += line + strings.TrimRight(separator, " ") + "\n"
			line = strings.Repeat(" ", indent+2) + p
			continue
		}
		line += separator + p
	}
	return text + line + "\n"
}

// wrap breaks an untrusted text into indented lines. It returns "" for an empty text.
func wrap(text string, indent, width int) string {
	var b strings.Builder
	line := ""
	flush := func() {
		if line != "" {
			b.WriteString(strings.Repeat(" ", indent) + line + "\n")
		}
	}
	for word := range strings.FieldsSeq(Clean(text)) {
		if line != "" && indent+pb.CellCount(line)+1+pb.CellCount(word) > width {
			flush()
			line = ""
		}
		if line != "" {
			line += " "
		}
		line += word
	}
	flush()
	return b.String()
}

func duration(seconds float64) time.Duration {
	return time.Duration(min(seconds, math.MaxInt64/2e9) * float64(time.Second))
}

// Changes returns a line for each change since an earlier document, or since the start if old is nil.
func (r Rollout) Changes(old *Rollout) (lines []string) {
	add := func(format string, args ...any) {
		at := ""
		if r.AsOf != nil {
			at = stamp(r.AsOf) + "  "
		}
		lines = append(lines, at+Clean(fmt.Sprintf(format, args...)))
	}
	why := func(reason string) string {
		if reason == "" {
			return ""
		}
		return ": " + reason
	}
	waves := map[string]RolloutWave{}
	groups := map[string]RolloutGroup{}
	if old != nil {
		for _, w := range old.Waves {
			waves[w.Name] = w
			for _, g := range w.Groups {
				groups[g.Group] = g
			}
		}
	}
	for _, w := range r.Waves {
		if was, ok := waves[w.Name]; was.Phase != w.Phase && (ok || w.Phase != catalog.WavePending) {
			add("wave %s: %s%s", w.Name, w.Phase, why(w.Reason))
		}
		for _, g := range w.Groups {
			was, known := groups[g.Group]
			if change := r.groupChange(was, g); change != "" && (known || g.Phase != catalog.GroupPending) {
				add("%s: %s", g.Group, change)
			}
		}
		if change := soakChange(waves[w.Name], w); change != "" && r.Phase != catalog.RolloutPaused {
			add("wave %s: %s", w.Name, change)
		}
	}
	if old == nil || old.Phase != r.Phase || old.Reason != r.Reason && r.Reason != "" {
		text := r.Phase
		if place := r.place(); place != "" && !r.Over() {
			text += ", wave " + place
		}
		add("rollout %s: %s%s", r.ID, text, why(r.Reason))
	}
	return lines
}

// title names a rollout by its first ref, and by the version that it brings there.
func (r RolloutSummary) title() string {
	all := slices.Concat(r.Refs, r.Unchanged)
	if len(all) == 0 {
		return r.Release.String()
	}
	return problem.TitleOf(r.Release.String(), all[0].Ref, Clean(all[0].Source), len(all))
}
