package view

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// ShadowReport is the document of `shadow report`. In shadow mode, an agent only compares its registry with
// headquarters and reports the differences, while Harbor's replication rules still deliver the images. A cutover
// then disables a rule, and lets fanout deliver in its place.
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

	siteLacksTag := func(x ShadowDifference) bool { return x.Digest == "" }
	movedOrDeleted := slices.DeleteFunc(slices.Clone(d.Others), siteLacksTag)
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

// stateText names the state of the rule, for its heading.
func (r ShadowRule) stateText() string {
	switch {
	case r.Enabled:
		return "enabled"
	case r.Replaced:
		return "replaced by fanout"
	case r.Unfinished:
		return "cutover not finished"
	}
	return "disabled"
}

// text returns the section of the rule: a heading, the differences, the failed runs and the notes.
func (r ShadowRule) text(s Style) string {
	var b strings.Builder
	repositories := strings.Join(r.Repositories, ", ")
	destination := cmp.Or(strings.Join(r.Sites, ", "), r.Destination)
	fmt.Fprintf(&b, "%s (%s): %s to %s\n",
		s.paint(bold, Clean(r.Rule)), r.stateText(), Clean(repositories), Clean(destination))

	b.WriteString(r.differencesText(s))
	if r.Partial {
		b.WriteString("There are more: the list is shortened.\n")
	}
	b.WriteString(r.failuresText(s))

	if len(r.Notes) > 0 {
		b.WriteString("What differs, or was not compared:\n")
	}
	for _, note := range r.Notes {
		b.WriteString("  - " + Clean(note) + "\n")
	}
	return b.String()
}

// differencesText returns a table of the differences, or says why there is none.
func (r ShadowRule) differencesText(s Style) string {
	switch {
	case len(r.Sites) == 0:
		return "Not compared: no site has a registry with this address. fanoutctl tree --wide shows those of all sites.\n" +
			"If a site has it under another address, use the same one in Harbor's endpoint and in registry.url.\n"
	case len(r.Differences) > 0:
		return differenceTable(s, r.Differences)
	case r.Unknown:
		return "No image is known to differ, but not all were compared: see below.\n"
	}
	return "All images are as at headquarters.\n"
}

// failuresText lists the failed runs whose images are still missing, and counts the others.
func (r ShadowRule) failuresText(s Style) string {
	var rows [][]cell
	repaired := 0
	for _, f := range r.Failures {
		if f.Repaired {
			repaired++
			continue
		}
		failedTasks := fmt.Sprintf("%d of %d", f.Failed, f.Tasks)
		rows = append(rows, []cell{plain(timeText(&f.Started)), number(failedTasks), plain(f.Message)})
	}

	text := ""
	if len(rows) > 0 {
		text = table(s, []string{"FAILED RUN", "TASKS", "MESSAGE"}, rows)
	}
	if repaired > 0 {
		text += fmt.Sprintf("%s failed, and what was missing has arrived since.\n", Plural(repaired, "run"))
	}
	return text
}
