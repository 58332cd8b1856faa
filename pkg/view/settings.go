package view

import (
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/internal/text/phrase"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Applied is the document of `apply`, which gives settings to headquarters.
type Applied struct {
	SchemaVersion int `json:"schemaVersion"`
	// DryRun means that the changes were not made.
	DryRun  bool            `json:"dryRun"`
	Changes []SettingChange `json:"changes"`
	// AllowsRemovals means that the command has approved the removal of tags (--allow-removals). Without that
	// approval, the removals that new settings cause at a group may have to wait.
	AllowsRemovals bool          `json:"allowsRemovals"`
	Effects        []groupEffect `json:"effects"`
	// Warnings are the warnings from headquarters. Text leaves them out, because the command prints them to
	// stderr.
	Warnings []string `json:"warnings,omitempty"`
}

// AppliedOf converts a response to the document of `apply`.
func AppliedOf(r *adminv1.ApplySettingsResponse, dryRun bool) Applied {
	doc := Applied{
		SchemaVersion:  SchemaVersion,
		DryRun:         dryRun,
		AllowsRemovals: r.GetAllowsRemovals(),
		Warnings:       r.GetWarnings(),
		Effects:        EffectsOf(&adminv1.CheckSettingsResponse{Effects: r.GetEffects()}),
	}

	for _, c := range r.GetChanges() {
		doc.Changes = append(doc.Changes, SettingChange{
			Kind:     c.GetKind(),
			Name:     c.GetName(),
			Action:   c.GetAction(),
			Position: int(c.GetPosition()),
			Lines:    append([]string{}, c.GetLines()...),
			Kept:     c.GetKept(),
		})
	}
	return doc
}

// groupEffect describes what the settings do to the registries of some groups. The numbers apply to each of
// the groups.
type groupEffect struct {
	Groups []string `json:"groups"`
	// Fetched, Removed and Left are numbers of tags. Left counts the tags that stay in the registries, but no
	// longer follow headquarters.
	Fetched uint64 `json:"fetched"`
	Removed uint64 `json:"removed"`
	Left    uint64 `json:"left"`
	// FetchedBytes is the size of the content to fetch, without the savings of deltas. It is 0 if it is not
	// known.
	FetchedBytes int64 `json:"fetchedBytes"`
	// Waits explains why the removals wait for approval. It is empty if they do not wait.
	Waits string `json:"waits,omitempty"`
}

// EffectsOf converts the effects that settings have on the registries of groups. The result is never nil.
func EffectsOf(r *adminv1.CheckSettingsResponse) []groupEffect {
	effects := []groupEffect{}
	for _, e := range r.GetEffects() {
		effects = append(effects, groupEffect{
			Groups:       e.GetGroups(),
			Fetched:      e.GetFetched(),
			Removed:      e.GetRemoved(),
			Left:         e.GetLeft(),
			FetchedBytes: e.GetFetchedBytes(),
			Waits:        e.GetWaits(),
		})
	}
	return effects
}

// text describes the effect in a paragraph. modalVerb is "will", or "would" for a dry run.
func (e groupEffect) text(modalVerb string) string {
	if len(e.Groups) > 1 {
		modalVerb += " each"
	}
	text := "\n" + Clean(phrase.List(e.Groups, maxStatusNames)) + " " + modalVerb + ":\n"

	if e.Fetched > 0 && e.FetchedBytes > 0 {
		text += "  fetch " + phrase.Count(e.Fetched, "tag") + ", up to " + Bytes(e.FetchedBytes) + "\n"
	} else if e.Fetched > 0 {
		text += "  fetch " + phrase.Count(e.Fetched, "tag") + "\n"
	}
	if e.Removed > 0 {
		text += "  remove up to " + phrase.Count(e.Removed, "tag") + "\n"
	}
	if e.Left > 0 {
		text += "  stop following " + phrase.Count(e.Left, "tag") + ", and keep what the registry has\n"
	}

	if e.Waits != "" {
		text += "  But " + Clean(e.Waits) + ".\n  To allow it, apply the files with --allow-removals.\n"
	}
	return text
}

// SettingChange describes what happens to one document of the settings: a Group document, a budget, a policy,
// a plan or the table of roles.
type SettingChange struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	// Action is one of the constants SettingUnchanged, SettingCreated and so on.
	Action string `json:"action"`
	// Position is the place of a Group document, a budget or a policy in the order of precedence. It starts at
	// 1.
	Position int `json:"position,omitempty"`
	// Lines are the lines that change in the document's YAML. A removed line begins with "- ", and an added
	// line with "+ ".
	Lines []string `json:"lines"`
	// Kept means that the document stays although the applied files lack it. Pruning (--prune) deletes such
	// documents, with two exceptions. It never deletes the table of roles. And it skips a kind that the files
	// don't have at all: if they have no budget, all budgets stay.
	Kept bool `json:"kept,omitempty"`
}

// These are the values of SettingChange.Action.
const (
	SettingUnchanged = "unchanged"
	SettingCreated   = "created"
	SettingChanged   = "changed"
	SettingMoved     = "moved" // The document now takes precedence over another one.
	SettingDeleted   = "deleted"
)

// keptText returns a line that explains why pruning does not delete the document.
func (c SettingChange) keptText() string {
	if c.Kind == "Access" { // the table of roles
		return "Access stays, although the files lack it: apply never deletes the roles\n"
	}
	return fmt.Sprintf("%s %s stays, because the files have no %[1]s; --prune-all deletes it\n", c.Kind, Clean(c.Name))
}

// text returns a line that names the document and the action. For a dry run, the lines that differ follow.
func (c SettingChange) text(dryRun bool) string {
	action := c.Action
	if dryRun {
		action = "would be " + action
	}
	if c.Action == SettingMoved {
		action += fmt.Sprintf(" to position %d", c.Position)
	}

	var b strings.Builder
	fmt.Fprintf(&b, "%s %s %s\n", c.Kind, Clean(c.Name), action)
	if dryRun {
		for _, line := range c.Lines {
			b.WriteString("  " + Clean(line) + "\n")
		}
	}
	return b.String()
}

// Text returns a line for each change, a summary, and the effects on the registries. A dry run also shows the
// lines that differ.
func (d Applied) Text(Style) string {
	var b strings.Builder
	unchanged := 0
	for _, change := range d.Changes {
		switch {
		case change.Kept:
			b.WriteString(change.keptText())
		case change.Action == SettingUnchanged:
			unchanged++
		default:
			b.WriteString(change.text(d.DryRun))
		}
	}

	b.WriteString(d.summaryText(unchanged))

	modalVerb := "will"
	if d.DryRun {
		modalVerb = "would"
	}
	for _, e := range d.Effects {
		b.WriteString(e.text(modalVerb))
	}
	return b.String()
}

// summaryText returns the line below the changes, or "" if there is nothing to add. unchanged is the number of
// documents that got no line.
func (d Applied) summaryText(unchanged int) string {
	switch {
	case d.AllowsRemovals && d.DryRun:
		return "Removals would be allowed.\n"
	case d.AllowsRemovals:
		return "Removals are allowed.\n"
	case unchanged == len(d.Changes):
		return "Nothing to change: headquarters has these settings already.\n"
	case unchanged > 0:
		return fmt.Sprintf("%d unchanged\n", unchanged)
	}
	return ""
}
