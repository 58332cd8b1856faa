package harbor

import (
	"context"
	"strings"
)

// fanout "replaces" a rule when it takes over the rule's work, and disables the rule. It then appends a note
// to the rule's description, such as "[replaced by fanout: NAME]", where the caller of Replace chooses NAME.
// So everybody sees in Harbor why the rule is disabled, and an interrupted change can be continued.
const (
	noteBegin = "[replaced by fanout: "
	noteEnd   = "]"
	// noteDisabled follows the note if somebody had already disabled the rule before fanout replaced it.
	noteDisabled = " [disabled before]"
)

// ReplacedAs returns the name under which fanout has replaced the rule, or has begun to replace it. It returns
// "" if the rule's description has no such note.
func (p *Policy) ReplacedAs() string {
	name, _, _ := readNote(p.Description)
	return name
}

// DisabledBefore reports whether somebody had disabled the rule before fanout replaced it.
func (p *Policy) DisabledBefore() bool {
	_, disabled, _ := readNote(p.Description)
	return disabled
}

// Replace disables a rule, and notes in its description under which name fanout replaces it.
func (c *Client) Replace(ctx context.Context, policyID int64, name string) error {
	return c.replace(ctx, policyID, name, "")
}

// ReplaceDisabled is like Replace, but for a rule that somebody has already disabled. It notes that fact too,
// so that Restore leaves the rule disabled.
func (c *Client) ReplaceDisabled(ctx context.Context, policyID int64, name string) error {
	return c.replace(ctx, policyID, name, noteDisabled)
}

// replace disables a rule, and puts the note with name and suffix at the end of its description, in place of
// any earlier note.
func (c *Client) replace(ctx context.Context, policyID int64, name, suffix string) error {
	note := noteBegin + strings.ReplaceAll(name, noteEnd, "") + noteEnd + suffix
	return c.updateRule(ctx, policyID, func(description string) (bool, string) {
		_, _, description = readNote(description)
		if description != "" {
			return false, description + " " + note
		}
		return false, note
	})
}

// Restore undoes Replace or ReplaceDisabled. It removes the note, and enables the rule unless it was disabled
// before.
func (c *Client) Restore(ctx context.Context, policyID int64) error {
	return c.updateRule(ctx, policyID, func(description string) (bool, string) {
		_, disabled, description := readNote(description)
		return !disabled, description
	})
}

// readNote parses fanout's note in the description of a rule. It returns the name in the note, whether the
// rule was disabled before, and the description without the note.
func readNote(description string) (name string, disabled bool, rest string) {
	before, note, found := strings.Cut(description, noteBegin)
	if !found {
		return "", false, description
	}
	name, after, _ := strings.Cut(note, noteEnd)
	after, disabled = strings.CutPrefix(after, noteDisabled)
	return name, disabled, strings.TrimSuffix(before, " ") + after
}
