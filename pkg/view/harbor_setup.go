package view

import (
	"fmt"
	"slices"
	"strings"
)

// changeUnchanged is the change of something that was right before.
const changeUnchanged = "unchanged"

// HarborSetup is the document of `harbor setup`. A change is unchanged, created, updated or removed.
type HarborSetup struct {
	SchemaVersion int `json:"schemaVersion"`
	// DryRun: nothing was changed, and the changes are those that would be made.
	DryRun bool `json:"dryRun"`
	// Changed means that Harbor or a file was changed, or would be in a dry run.
	Changed bool `json:"changed"`
	// Deleted: the account and the webhooks were removed.
	Deleted bool          `json:"deleted,omitempty"`
	Account HarborAccount `json:"account"`
	// Webhook is absent if projects need none.
	Webhook *HarborWebhook `json:"webhook,omitempty"`
	// PullAccounts are the robots that stand for pull accounts.
	PullAccounts []HarborPullAccount `json:"pullAccounts,omitempty"`
	// WantedPullAccounts are the accounts that should and can have a robot in this Harbor.
	WantedPullAccounts []string `json:"wantedPullAccounts,omitempty"`
	// Config is the agent's configuration file, and Settings are the lines that it needs; empty: none.
	Config   string `json:"config"`
	Settings string `json:"settings,omitempty"`
	// ConfigMissing: there is no such file, so the agent's configuration is elsewhere or not written yet.
	ConfigMissing bool `json:"configMissing,omitempty"`
	// Written: the file has the lines now. Removed are keys that it had before, and that do not go with them.
	Written bool     `json:"written,omitempty"`
	Removed []string `json:"removed,omitempty"`
	// Restart is the command that restarts the agent; empty: not known.
	Restart string `json:"restart,omitempty"`
	// Notes say which files were copied for the agent, and what else to know.
	Notes []string `json:"notes,omitempty"`
}

// HarborAccount is the robot account of an agent.
type HarborAccount struct {
	Name   string        `json:"name"`
	Change string        `json:"change"`
	Rights []HarborRight `json:"rights"`
	// PasswordFile has the account's secret.
	PasswordFile   string `json:"passwordFile"`
	PasswordChange string `json:"passwordChange"`
	// Note says why the account was not removed, and what to do; empty: it was, or there is none.
	Note string `json:"note,omitempty"`
}

// HarborPullAccount is the robot of a pull account.
type HarborPullAccount struct {
	Name   string `json:"name"`
	Change string `json:"change"`
	// Projects are those from which it may pull; * stands for all.
	Projects []string `json:"projects,omitempty"`
	// Reason explains the change, if that is not obvious.
	Reason string `json:"reason,omitempty"`
}

// text describes the robot in a line.
func (a HarborPullAccount) text(changeText func(string) string) string {
	text := "Pull account " + a.Name + ": " + changeText(a.Change)
	if a.Reason != "" {
		text += " (" + a.Reason + ")"
	}
	switch {
	case slices.Contains(a.Projects, "*"):
		text += ". It may pull from all projects of this Harbor"
	case len(a.Projects) > 0:
		text += ". It may pull from " + strings.Join(a.Projects, ", ")
	}
	return Clean(text) + ".\n"
}

// HarborRight is a permission of the account, and what the agent does with it.
type HarborRight struct {
	Right  string `json:"right"`
	Change string `json:"change"`
	For    string `json:"for"`
}

// HarborWebhook is the webhook that each project gets.
type HarborWebhook struct {
	URL          string          `json:"url"`
	SecretFile   string          `json:"secretFile"`
	SecretChange string          `json:"secretChange"`
	Projects     []HarborProject `json:"projects"`
}

// HarborProject says what happened to the webhook of a project.
type HarborProject struct {
	Project string `json:"project"`
	Change  string `json:"change"`
	Error   string `json:"error,omitempty"`
}

// Text says what was done, what each right is for, and what the configuration still needs.
func (d HarborSetup) Text(style Style) string {
	changeText := func(change string) string {
		if d.DryRun && change != changeUnchanged {
			return "would be " + change
		}
		return change
	}
	if d.Deleted {
		text := fmt.Sprintf("Robot account %s: %s.\n", d.Account.Name, changeText(d.Account.Change))
		if d.Account.PasswordFile != "" {
			text += fmt.Sprintf("Password in %s: %s.\n", d.Account.PasswordFile, changeText(d.Account.PasswordChange))
		}
		text += "Webhook:\n" + d.Webhook.projectsText(changeText)
		if d.Account.Note != "" {
			text += d.Account.Note + "\n"
		}
		for _, note := range d.Notes {
			text += note + "\n"
		}
		return text + "If no agent uses this Harbor any more, delete its project fanout, too.\n"
	}
	var rows [][]cell
	for _, r := range d.Account.Rights {
		if r.Change == "created" {
			r.Change = "added"
		}
		rows = append(rows, []cell{plain(r.Right), plain(changeText(r.Change)), plain(r.For)})
	}
	text := fmt.Sprintf("Robot account %s: %s.\nPassword in %s: %s.\n\n", d.Account.Name, changeText(d.Account.Change),
		d.Account.PasswordFile, changeText(d.Account.PasswordChange)) + table(style, []string{"RIGHT", "CHANGE", "FOR"}, rows) + "\n"
	if w := d.Webhook; w != nil {
		text += fmt.Sprintf("Webhook %s, with the secret in %s: %s.\n", w.URL, w.SecretFile, changeText(w.SecretChange)) + w.projectsText(changeText)
	}
	for _, a := range d.PullAccounts {
		text += a.text(changeText)
	}
	for _, note := range d.Notes {
		text += note + "\n"
	}
	if d.Settings == "" {
		return text + d.Config + " needs no change.\n"
	}
	text = strings.TrimRight(text, "\n") + "\n\n"
	if d.ConfigMissing {
		return text + d.Config + " does not exist here. Set this in the configuration of the agent, with the paths that the files have there:\n\n" +
			d.Settings + "\nIn Kubernetes, create a secret with " + d.secretKeysText() + ", and name it in registry.secret of the Helm chart.\n"
	}
	head := "Set this in "
	if d.Written {
		head = "This was set in "
	}
	text += head + d.Config + ":\n\n" + d.Settings
	if len(d.Removed) > 0 {
		text += "\nRemoved, since it is for the agent's own registry: " + strings.Join(d.Removed, ", ") + "\n"
	}
	if d.Restart == "" {
		return text + "\nNow restart the agent.\n"
	}
	return text + "\nNow restart the agent: " + d.Restart + "\n"
}

// Summary is the short form of Text, for the commands that set up Harbor as one of their steps.
func (d HarborSetup) Summary() string {
	text := fmt.Sprintf("Robot account %s: %s.\n", d.Account.Name, d.Account.Change)
	if w := d.Webhook; w != nil {
		text += "Webhook " + w.URL + ":\n" + w.projectsText(func(change string) string { return change })
	}
	for _, note := range d.Notes {
		text += note + "\n"
	}
	return text + "\n"
}

// harborStepText says what "init" or "join" has done in Harbor, or what is left to do there. Both may be empty.
func harborStepText(setup *HarborSetup, command string) string {
	switch {
	case setup != nil:
		return setup.Summary()
	case command != "":
		return "The agent has no account at Harbor yet. Create it, and restart the agent if it runs:\n\n  " + command + "\n\n"
	}
	return ""
}

// secretKeysText says what the secret for the Helm chart has.
func (d HarborSetup) secretKeysText() string {
	if d.Webhook == nil {
		return "the keys username and password"
	}
	return "the keys username, password and webhook"
}

// projectsText lists the projects by what was done to them.
func (w *HarborWebhook) projectsText(changeText func(string) string) (text string) {
	projectsByChange := map[string][]string{}
	for _, p := range w.Projects {
		change := p.Change
		if p.Error != "" {
			change = "failed"
		}
		projectsByChange[change] = append(projectsByChange[change], p.Project)
	}
	if n := len(projectsByChange[changeUnchanged]); n > 0 {
		text = "  unchanged in " + Plural(n, "project") + "\n"
	}
	for _, change := range []string{"created", "updated", "removed", "failed"} {
		if names := projectsByChange[change]; len(names) > 0 {
			text += "  " + changeText(change) + " in " + strings.Join(names, ", ") + "\n"
		}
	}
	return text
}
