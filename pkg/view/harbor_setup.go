package view

import (
	"fmt"
	"slices"
	"strings"
)

// changeUnchanged is the value of a Change field if the object was already correct.
const changeUnchanged = "unchanged"

// changeText returns the words for the value of a Change field. In a dry run, "created" becomes "would be
// created".
func changeText(change string, dryRun bool) string {
	if dryRun && change != changeUnchanged {
		return "would be " + change
	}
	return change
}

// HarborSetup is the document of `harbor setup`, which creates the agent's robot account and webhooks in a
// Harbor. In this document and its parts, each field whose name ends in Change is "unchanged", "created",
// "updated" or "removed".
type HarborSetup struct {
	SchemaVersion int `json:"schemaVersion"`
	// DryRun means that nothing was changed. The document then lists the changes that would be made.
	DryRun bool `json:"dryRun"`
	// Changed means that Harbor or a file was changed, or would be in a dry run.
	Changed bool `json:"changed"`
	// Deleted means that the account and the webhooks were removed.
	Deleted bool `json:"deleted,omitempty"`

	Account HarborAccount `json:"account"`
	// Webhook is absent if the projects need no webhook.
	Webhook *HarborWebhook `json:"webhook,omitempty"`
	// PullAccounts are the robot accounts in Harbor that represent fanout's pull accounts.
	PullAccounts []HarborPullAccount `json:"pullAccounts,omitempty"`
	// WantedPullAccounts are the names of the pull accounts that should and can have a robot in this Harbor.
	WantedPullAccounts []string `json:"wantedPullAccounts,omitempty"`

	// Config is the path of the agent's configuration file.
	Config string `json:"config"`
	// Settings contains the lines that the file needs. It is empty if the file needs no change.
	Settings string `json:"settings,omitempty"`
	// ConfigMissing means that the file does not exist, so the agent's configuration is elsewhere or not
	// written yet.
	ConfigMissing bool `json:"configMissing,omitempty"`
	// Written means that the lines in Settings were written to the file.
	Written bool `json:"written,omitempty"`
	// Removed are the keys that were removed from the file, because they conflict with Settings.
	Removed []string `json:"removed,omitempty"`

	// Restart is the command that restarts the agent. It is empty if the command is not known.
	Restart string `json:"restart,omitempty"`
	// Notes name the files that were copied for the agent, and give other information for the user.
	Notes []string `json:"notes,omitempty"`
}

// HarborAccount is the robot account of an agent.
type HarborAccount struct {
	Name   string        `json:"name"`
	Change string        `json:"change"`
	Rights []HarborRight `json:"rights"`
	// PasswordFile is the path of the file with the account's secret.
	PasswordFile   string `json:"passwordFile"`
	PasswordChange string `json:"passwordChange"`
	// Note explains why the account was not removed, and what to do. It is empty if the account was removed,
	// or if there is no account.
	Note string `json:"note,omitempty"`
}

// HarborPullAccount is the robot account in Harbor that represents a pull account.
type HarborPullAccount struct {
	Name   string `json:"name"`
	Change string `json:"change"`
	// Projects are the projects from which the robot may pull. "*" stands for all projects.
	Projects []string `json:"projects,omitempty"`
	// Reason explains the change, if that is not obvious.
	Reason string `json:"reason,omitempty"`
}

// text describes the robot in one line.
func (a HarborPullAccount) text(dryRun bool) string {
	text := "Pull account " + a.Name + ": " + changeText(a.Change, dryRun)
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

// HarborRight is one permission of the agent's account. For describes what the agent needs it for.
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

// HarborProject describes what happened to the webhook of one project.
type HarborProject struct {
	Project string `json:"project"`
	Change  string `json:"change"`
	Error   string `json:"error,omitempty"`
}

// Text describes what was done, what each right is for, and what the configuration still needs.
func (d HarborSetup) Text(style Style) string {
	if d.Deleted {
		return d.deletedText()
	}

	text := d.accountText(style)
	if w := d.Webhook; w != nil {
		text += fmt.Sprintf("Webhook %s, with the secret in %s: %s.\n", w.URL, w.SecretFile,
			changeText(w.SecretChange, d.DryRun))
		text += w.projectsText(d.DryRun)
	}
	for _, a := range d.PullAccounts {
		text += a.text(d.DryRun)
	}
	for _, note := range d.Notes {
		text += note + "\n"
	}

	if d.Settings == "" {
		return text + d.Config + " needs no change.\n"
	}
	return strings.TrimRight(text, "\n") + "\n\n" + d.configText()
}

// accountText describes the agent's robot account, with a table of its rights.
func (d HarborSetup) accountText(style Style) string {
	var rows [][]cell
	for _, r := range d.Account.Rights {
		change := r.Change
		if change == "created" {
			change = "added"
		}
		rows = append(rows, []cell{plain(r.Right), plain(changeText(change, d.DryRun)), plain(r.For)})
	}

	text := fmt.Sprintf("Robot account %s: %s.\nPassword in %s: %s.\n\n",
		d.Account.Name, changeText(d.Account.Change, d.DryRun),
		d.Account.PasswordFile, changeText(d.Account.PasswordChange, d.DryRun))
	return text + table(style, []string{"RIGHT", "CHANGE", "FOR"}, rows) + "\n"
}

// configText shows the lines that the agent's configuration needs, and tells the user what is left to do.
func (d HarborSetup) configText() string {
	if d.ConfigMissing {
		return d.Config +
			" does not exist here. Set this in the configuration of the agent, with the paths that the files have there:\n\n" +
			d.Settings + "\nIn Kubernetes, create a secret with " + d.secretKeysText() +
			", and name it in registry.secret of the Helm chart.\n"
	}

	head := "Set this in "
	if d.Written {
		head = "This was set in "
	}
	text := head + d.Config + ":\n\n" + d.Settings
	if len(d.Removed) > 0 {
		text += "\nRemoved, since it is for the agent's own registry: " + strings.Join(d.Removed, ", ") + "\n"
	}

	if d.Restart == "" {
		return text + "\nNow restart the agent.\n"
	}
	return text + "\nNow restart the agent: " + d.Restart + "\n"
}

// deletedText is Text for a run that removed the account and the webhooks. d.Webhook must not be nil.
func (d HarborSetup) deletedText() string {
	text := fmt.Sprintf("Robot account %s: %s.\n", d.Account.Name, changeText(d.Account.Change, d.DryRun))
	if d.Account.PasswordFile != "" {
		text += fmt.Sprintf("Password in %s: %s.\n", d.Account.PasswordFile,
			changeText(d.Account.PasswordChange, d.DryRun))
	}
	text += "Webhook:\n" + d.Webhook.projectsText(d.DryRun)

	if d.Account.Note != "" {
		text += d.Account.Note + "\n"
	}
	for _, note := range d.Notes {
		text += note + "\n"
	}
	return text + "If no agent uses this Harbor any more, delete its project fanout, too.\n"
}

// Summary is the short form of Text, for the commands that set up Harbor as one of their steps.
func (d HarborSetup) Summary() string {
	text := fmt.Sprintf("Robot account %s: %s.\n", d.Account.Name, d.Account.Change)
	if w := d.Webhook; w != nil {
		text += "Webhook " + w.URL + ":\n" + w.projectsText(false /* dryRun */)
	}
	for _, note := range d.Notes {
		text += note + "\n"
	}
	return text + "\n"
}

// harborStepText describes the Harbor step of `init` or `join`. setup is the result if the step was done.
// Otherwise command is the command that the user still has to run. It returns "" if setup is nil and command
// is empty.
func harborStepText(setup *HarborSetup, command string) string {
	switch {
	case setup != nil:
		return setup.Summary()
	case command != "":
		return "The agent has no account at Harbor yet. Create it, and restart the agent if it runs:\n\n  " + command + "\n\n"
	}
	return ""
}

// secretKeysText names the keys that the Kubernetes secret for the Helm chart must have.
func (d HarborSetup) secretKeysText() string {
	if d.Webhook == nil {
		return "the keys username and password"
	}
	return "the keys username, password and webhook"
}

// projectsText returns one line for each kind of change, with the projects whose webhook changed in that way.
// Unchanged projects are only counted.
func (w *HarborWebhook) projectsText(dryRun bool) (text string) {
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
			text += "  " + changeText(change, dryRun) + " in " + strings.Join(names, ", ") + "\n"
		}
	}
	return text
}
