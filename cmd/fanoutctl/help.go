package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/internal/flaghelp"
	"github.com/fanout-io/fanout/pkg/view"
)

// dailyCommandsTitle is the title of the first section of the help, which lists the most used commands.
const dailyCommandsTitle = "Daily Commands:"

// helpWidth is the width of the top-level help, in columns.
const helpWidth = 80

// commandSuggestions maps commands that users know from kubectl, Helm and other tools to the fanoutctl
// commands that do the same.
var commandSuggestions = map[string]string{
	"rollback":               "rollout rollback",
	"approve":                "rollout approve",
	"pause":                  "rollout pause",
	"resume":                 "rollout resume",
	"ls":                     "images",
	"list":                   "images",
	"sites":                  "get sites",
	"logs":                   "events",
	"health":                 "status",
	"create":                 "apply",
	"deploy":                 "promote",
	"push":                   "publish",
	"delete":                 "unpublish",
	"group list":             "tree",
	"group ls":               "tree",
	"unfreeze":               "thaw",
	"config use-context":     "config use",
	"config set-context":     "config set",
	"config current-context": "config contexts",
}

// suggestCommand returns the command that the user probably intended with words, which are not a subcommand of
// parent. The result is empty if there is no suggestion.
func suggestCommand(parent *cobra.Command, words []string) string {
	isRoot := !parent.HasParent()
	if isRoot && len(words) > 1 {
		// kubectl puts the verb first and accepts the plural, as in "delete plans" for "plan delete".
		verb, noun := words[0], words[1]
		singular := strings.TrimSuffix(noun, "s")
		for _, candidate := range []string{noun, singular} {
			cmd, unmatched, err := parent.Find([]string{candidate, verb})
			if err == nil && len(unmatched) == 0 {
				return candidate + " " + cmd.Name()
			}
		}
	}

	typed := strings.TrimPrefix(parent.CommandPath()+" "+words[0], "fanoutctl ")
	return commandSuggestions[typed]
}

// setRootHelp replaces the top-level help by rootHelpText. Subcommands keep cobra's default help.
func setRootHelp(root *cobra.Command, daily []*cobra.Command) {
	defaultHelp := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd != root {
			defaultHelp(cmd, args)
			return
		}
		fmt.Fprint(root.OutOrStdout(), rootHelpText(root, daily))
	})
	flaghelp.Install(root)
}

// rootHelpText returns the top-level help. It describes the daily commands, which must be the first of root's
// groups of commands. It lists all other commands by name only.
func rootHelpText(root *cobra.Command, daily []*cobra.Command) string {
	var help strings.Builder
	help.WriteString("Usage: fanoutctl COMMAND [flags]\n\n" + dailyCommandsTitle + "\n")
	for _, child := range daily {
		fmt.Fprintf(&help, "  %-8s %s\n", child.Name(), child.Short)
	}

	for _, group := range root.Groups()[1:] {
		help.WriteString(commandNamesSection(root, group.Title, group.ID))
	}
	help.WriteString(commandNamesSection(root, "Other Commands:", "" /* groupID */))

	fmt.Fprintf(&help, "\nFor more about a command, run: fanoutctl COMMAND --help\n\nExamples:\n%s\n\n%s\n\nFlags:\n%s",
		root.Example, root.Long, root.LocalFlags().FlagUsagesWrapped(helpWidth))
	return view.Fit(help.String(), helpWidth)
}

// commandNamesSection returns a section of the help with the names of the commands in one group. An empty
// groupID selects the commands that have no group.
func commandNamesSection(root *cobra.Command, title, groupID string) string {
	var names []string
	for _, child := range root.Commands() {
		if child.GroupID == groupID && child.IsAvailableCommand() {
			names = append(names, child.Name())
		}
	}

	// Fit wraps the list, and indents the continuation lines by two more spaces. Align them with the first line.
	wrapped := view.Fit("  "+strings.Join(names, ", ")+"\n", helpWidth)
	aligned := strings.ReplaceAll(wrapped, "\n    ", "\n  ")
	return "\n" + title + "\n" + aligned
}
