package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// Cutover is the document of `harbor cutover`. A cutover disables a replication rule of Harbor, and lets
// fanout deliver the rule's repositories in its place. The same document describes the undo of a cutover.
//
// The first of these booleans that is set gives the outcome:
//
//   - Unchanged: an undo found nothing to undo.
//   - Deleted: an undo has stopped fanout, and the rule does not exist.
//   - Disabled: an undo has stopped fanout, and the rule stays disabled.
//   - Undone: an undo has stopped fanout, and the rule sends again.
//   - none: after a cutover, fanout delivers and the rule is disabled.
type Cutover struct {
	SchemaVersion int      `json:"schemaVersion"`
	Rule          string   `json:"rule"`
	Repositories  []string `json:"repositories"`
	Sites         []string `json:"sites"`
	// Waiting lists the sites that can't be reached. The cutover or its undo takes effect there when they are
	// back.
	Waiting []string `json:"waiting,omitempty"`
	// Masters lists the entries of Sites that are at headquarters. A rule of their Harbor may still send
	// images back.
	Masters []string `json:"masters,omitempty"`

	// Undone means that the rule is responsible for its repositories again. The undo also enables the rule,
	// unless Disabled is set. Disabled means that somebody had disabled the rule before the cutover.
	Undone   bool `json:"undone"`
	Disabled bool `json:"disabled,omitempty"`
	// Deleted means that Harbor does not have the rule. The undo has then only stopped fanout from delivering
	// in its place.
	Deleted bool `json:"deleted,omitempty"`
	// Live lists the entries of Sites that are not in shadow mode. fanout still delivers to them after the
	// undo of a deleted rule.
	Live []string `json:"live,omitempty"`
	// Ended lists the repository patterns that an earlier rule of the same name sent, and that fanout no
	// longer delivers.
	Ended []string `json:"ended,omitempty"`
	// Unchanged means that there was nothing to undo.
	Unchanged bool `json:"unchanged,omitempty"`

	// Trigger is what starts the rule: event_based, scheduled or manual. Schedule is the rule's schedule in
	// Harbor's format, which uses UTC and begins with the seconds.
	Trigger  string `json:"trigger,omitempty"`
	Schedule string `json:"schedule,omitempty"`
}

// Text describes who delivers the repositories now.
func (d Cutover) Text(Style) string {
	text := d.outcomeText()
	if len(d.Ended) > 0 {
		text += "fanout no longer delivers " + strings.Join(d.Ended, ", ") + ", which a rule of this name sent earlier.\n"
	}
	return text
}

// outcomeText describes the result of the cutover or of its undo.
func (d Cutover) outcomeText() string {
	if d.Unchanged {
		text := "Nothing to undo: fanout does not replace Harbor's rule " + d.Rule + ", which is "
		if d.Disabled {
			return text + "disabled. Enable it in Harbor if it should send images.\n"
		}
		return text + "enabled.\n"
	}
	if d.Deleted {
		return d.deletedRuleText()
	}

	route := strings.Join(d.Repositories, ", ") + " to " + strings.Join(d.Sites, ", ")
	if d.Disabled {
		return "Nobody sends " + route + " now: Harbor's rule " + d.Rule + " is disabled, as it was before the cutover.\n"
	}
	if d.Undone {
		return "Harbor's rule " + d.Rule + " sends " + route + " again" + d.nextRunText()
	}

	text := "fanout delivers " + route + ". Harbor's rule " + d.Rule + " is disabled.\n"
	if len(d.Waiting) > 0 {
		text += "Not reachable now: " + strings.Join(d.Waiting, ", ") + ". They begin when they are back.\n"
	}
	if len(d.Masters) > 0 {
		text += "If the Harbor of " + strings.Join(d.Masters, ", ") +
			" has a rule that sends images back, replace it, too: it may move tags back to older images.\n"
	}
	return text
}

// deletedRuleText describes the result of an undo for a rule that Harbor does not have.
func (d Cutover) deletedRuleText() (text string) {
	isOutsideShadowMode := func(site string) bool { return slices.Contains(d.Live, site) }
	sitesWithoutDelivery := slices.DeleteFunc(slices.Clone(d.Sites), isOutsideShadowMode)
	if len(sitesWithoutDelivery) > 0 {
		text = "fanout no longer delivers " + strings.Join(d.Repositories, ", ") +
			" to " + strings.Join(sitesWithoutDelivery, ", ") + " in place of the rule " + d.Rule +
			", which this Harbor does not have. Only other rules send these images now.\n"
	}

	if len(d.Waiting) > 0 {
		text += "Not reachable now: " + strings.Join(d.Waiting, ", ") + ". They stop when they are back.\n"
	}
	if len(d.Live) > 0 {
		text += "fanout still delivers to these sites, since they are not in shadow mode: " + strings.Join(d.Live, ", ") + ".\n"
	}
	return text
}

// nextRunText describes when the rule runs next. The result continues a sentence that the caller has begun.
func (d Cutover) nextRunText() string {
	switch d.Trigger {
	case "scheduled":
		return ", next at its schedule \"" + d.Schedule + "\" (UTC, beginning with seconds).\n"
	case "manual":
		return ", when you start it in Harbor.\n"
	}
	return ": what is pushed from now on. What was pushed during the change may be missing; fanoutctl shadow report lists it.\n"
}

// ShadowReport is the document of `shadow report`. In shadow mode, an agent only compares its registry with
// headquarters and reports the differences, while Harbor's replication rules still deliver the images.
type ShadowReport struct {
	SchemaVersion int          `json:"schemaVersion"`
	AsOf          *time.Time   `json:"asOf,omitempty"`
	Rules         []ShadowRule `json:"rules"`
	// Deleted lists the rules that were deleted in Harbor after a cutover. fanout still delivers their
	// repositories.
	Deleted []string `json:"deleted,omitempty"`
	// Headquarters and Others list the differences that are not listed under any rule. Headquarters covers the
	// sites of headquarters, and Others the other sites in shadow mode. fanout acts on these differences when
	// the mode ends.
	Headquarters []ShadowDifference `json:"headquarters,omitempty"`
	Others       []ShadowDifference `json:"others,omitempty"`
	// Notes explain why the list in Headquarters may be incomplete.
	Notes []string `json:"notes,omitempty"`
}

// ShadowRule compares the destination of a replication rule with headquarters.
type ShadowRule struct {
	Rule    string `json:"rule"`
	Enabled bool   `json:"enabled"`
	// Replaced means that fanout has disabled the rule, and delivers in its place.
	Replaced bool `json:"replaced"`
	// Unfinished means that the rule is disabled and nobody delivers in its place, because a cutover or its
	// undo was interrupted.
	Unfinished bool `json:"unfinished"`

	// Repositories are patterns for the names of repositories in the source registry.
	Repositories []string `json:"repositories"`
	Destination  string   `json:"destination"`
	// Sites lists the sites whose registry is Destination. It is empty if that registry has not joined the
	// fabric.
	Sites []string `json:"sites"`

	Differences []ShadowDifference `json:"differences"`
	// Partial means that a site has more differences than it reports.
	Partial bool `json:"partial"`
	// Unknown means that there may be more differences, because some images were not compared. Notes explain
	// why.
	Unknown bool `json:"unknown"`

	Failures []FailedRun `json:"failures"`
	// Notes describe where fanout would behave differently from the rule, and what was not compared.
	Notes []string `json:"notes"`
}

// ShadowDifference is a ref for which a site does not serve the same image as headquarters.
type ShadowDifference struct {
	Ref  string `json:"ref"`
	Site string `json:"site"`
	// Digest is the image that the site serves, and Want is the image that it should serve. An empty value
	// means no image.
	Digest string `json:"digest"`
	Want   string `json:"want"`
	// Reason describes what fanout would do, and why.
	Reason string `json:"reason"`
}

// FailedRun is a failed run of a replication rule.
type FailedRun struct {
	Started time.Time `json:"started"`
	Tasks   int       `json:"tasks"`
	Failed  int       `json:"failed"`
	Message string    `json:"message"`
	// Repaired means that the images that the run failed to deliver have arrived since.
	Repaired bool `json:"repaired"`
}

// Text returns a section for each rule, followed by the differences outside of the rules.
func (d ShadowReport) Text(s Style) string {
	var parts []string
	for _, r := range d.Rules {
		parts = append(parts, r.text(s))
	}
	if len(parts) == 0 {
		parts = []string{"This Harbor has no replication rules.\n"}
	}

	if len(d.Headquarters) > 0 {
		parts = append(parts, "At headquarters, when the shadow mode ends:\n"+differenceTable(s, d.Headquarters))
	}
	for _, note := range d.Notes {
		parts = append(parts, "Not all was compared at headquarters: "+Clean(note)+"\n")
	}
	if len(d.Others) > 0 {
		parts = append(parts, d.othersText(s))
	}
	if len(d.Deleted) > 0 {
		parts = append(parts, "fanout still delivers in place of rules that were deleted in Harbor: "+
			Clean(strings.Join(d.Deleted, ", "))+
			".\nTo end that, use fanoutctl harbor cutover with their names and --undo.\n")
	}

	return strings.Join(parts, "\n")
}

// othersText describes the differences in Others. It lists the tags that fanout would move or delete. It only
// counts the tags that fanout would create, because these may be all images at all sites.
func (d ShadowReport) othersText(s Style) string {
	text := "Outside of these rules, when the shadow mode ends:\n"

	// An empty Digest means that the site lacks the tag, so fanout would create it.
	movedOrDeleted := slices.DeleteFunc(slices.Clone(d.Others), func(x ShadowDifference) bool { return x.Digest == "" })
	if len(movedOrDeleted) > 0 {
		text += differenceTable(s, movedOrDeleted)
	}
	if n := len(d.Others) - len(movedOrDeleted); n > 0 {
		text += "The sites lack " + Plural(n, "tag") + " that no rule sends. -o json lists them under \"others\".\n"
	}
	return text
}

func differenceTable(s Style, list []ShadowDifference) string {
	var rows [][]cell
	for _, x := range list {
		served := cmp.Or(digests.Short(x.Digest), "missing")
		rows = append(rows, []cell{plain(x.Ref), plain(x.Site), plain(served), plain(x.Reason)})
	}
	return table(s, []string{"REF", "SITE", "SHOWS", "FANOUT"}, rows)
}

// text returns the section of the rule: a heading, the differences, the failed runs and the notes.
func (r ShadowRule) text(s Style) string {
	var b strings.Builder
	state := "disabled"
	switch {
	case r.Enabled:
		state = "enabled"
	case r.Replaced:
		state = "replaced by fanout"
	case r.Unfinished:
		state = "cutover not finished"
	}
	fmt.Fprintf(&b, "%s (%s): %s to %s\n", s.paint(bold, Clean(r.Rule)), state, Clean(strings.Join(r.Repositories, ", ")),
		Clean(cmp.Or(strings.Join(r.Sites, ", "), r.Destination)))

	switch {
	case len(r.Sites) == 0:
		b.WriteString("Not compared: no site has a registry with this address. fanoutctl tree --wide shows those of all sites.\n" +
			"If a site has it under another address, use the same one in Harbor's endpoint and in registry.url.\n")
	case len(r.Differences) == 0 && r.Unknown:
		b.WriteString("No image is known to differ, but not all were compared: see below.\n")
	case len(r.Differences) == 0:
		b.WriteString("All images are as at headquarters.\n")
	default:
		b.WriteString(differenceTable(s, r.Differences))
	}
	if r.Partial {
		b.WriteString("There are more: the list is shortened.\n")
	}

	// Failed runs are listed only while their images are still missing. The others are counted.
	var rows [][]cell
	for _, f := range r.Failures {
		if !f.Repaired {
			failedTasks := fmt.Sprintf("%d of %d", f.Failed, f.Tasks)
			rows = append(rows, []cell{plain(timeText(&f.Started)), number(failedTasks), plain(f.Message)})
		}
	}
	if len(rows) > 0 {
		b.WriteString(table(s, []string{"FAILED RUN", "TASKS", "MESSAGE"}, rows))
	}
	if n := len(r.Failures) - len(rows); n > 0 {
		fmt.Fprintf(&b, "%s failed, and what was missing has arrived since.\n", Plural(n, "run"))
	}

	for i, note := range r.Notes {
		if i == 0 {
			b.WriteString("What differs, or was not compared:\n")
		}
		b.WriteString("  - " + Clean(note) + "\n")
	}
	return b.String()
}
