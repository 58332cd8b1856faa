package view

import (
	"slices"
	"strings"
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
	// unless Disabled is set.
	Undone bool `json:"undone"`
	// Disabled means that the rule is disabled after an undo. Unless Unchanged is set, the reason is that
	// somebody had disabled it before the cutover.
	Disabled bool `json:"disabled,omitempty"`
	// Deleted means that Harbor does not have the rule. The undo has then only stopped fanout from delivering
	// in its place.
	Deleted bool `json:"deleted,omitempty"`
	// Live lists the entries of Sites that are not in shadow mode, in which fanout delivers only in place of the
	// rules that it has taken over. So fanout still delivers to them after the undo of a deleted rule.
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
