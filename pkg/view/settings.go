package view

import (
	"cmp"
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
	if c.Kind == "Access" {
		return "Access stays, although the files lack it: apply never deletes the roles\n"
	}
	return fmt.Sprintf("%s %s stays, because the files have no %[1]s; --prune-all deletes it\n", c.Kind, Clean(c.Name))
}

// Text returns a line for each change. A dry run also shows the lines that differ.
func (d Applied) Text(Style) string {
	var b strings.Builder
	unchanged := 0

	modalVerb := "will"
	actionPrefix := ""
	if d.DryRun {
		modalVerb = "would"
		actionPrefix = "would be "
	}

	for _, change := range d.Changes {
		if change.Kept {
			b.WriteString(change.keptText())
			continue
		}
		if change.Action == SettingUnchanged {
			unchanged++
			continue
		}

		fmt.Fprintf(&b, "%s %s %s%s", change.Kind, Clean(change.Name), actionPrefix, change.Action)
		if change.Action == SettingMoved {
			fmt.Fprintf(&b, " to position %d", change.Position)
		}
		b.WriteString("\n")
		if d.DryRun {
			for _, line := range change.Lines {
				b.WriteString("  " + Clean(line) + "\n")
			}
		}
	}

	switch {
	case d.AllowsRemovals:
		b.WriteString("Removals " + cmp.Or(actionPrefix, "are ") + "allowed.\n")
	case unchanged == len(d.Changes):
		b.WriteString("Nothing to change: headquarters has these settings already.\n")
	case unchanged > 0:
		fmt.Fprintf(&b, "%d unchanged\n", unchanged)
	}

	for _, e := range d.Effects {
		b.WriteString(e.text(modalVerb))
	}
	return b.String()
}
