package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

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
	// kubectl puts the verb first, as in "delete plan", and accepts the plural.
	if !parent.HasParent() && len(words) > 1 {
		verb := words[0]
		for _, noun := range []string{words[1], strings.TrimSuffix(words[1], "s")} {
			cmd, rest, err := parent.Find([]string{noun, verb})
			if err == nil && len(rest) == 0 {
				return noun + " " + cmd.Name()
			}
		}
	}

	typed := strings.TrimPrefix(parent.CommandPath()+" "+words[0], "fanoutctl ")
	return commandSuggestions[typed]
}

// setRootHelp replaces the top-level help. The new help describes the daily commands first, and lists all
// other commands by name only. Subcommands keep cobra's default help.
func setRootHelp(root *cobra.Command, daily []*cobra.Command) {
	defaultHelp := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd != root {
			defaultHelp(cmd, args)
			return
		}

		var help strings.Builder
		help.WriteString("Usage: fanoutctl COMMAND [flags]\n\n" + dailyCommandsTitle + "\n")
		for _, child := range daily {
			fmt.Fprintf(&help, "  %-8s %s\n", child.Name(), child.Short)
		}

		// The first group is the daily commands. The group with an empty ID collects the commands that have no
		// group.
		for _, group := range append(root.Groups()[1:], &cobra.Group{Title: "Other Commands:"}) {
			var names []string
			for _, child := range root.Commands() {
				if child.GroupID == group.ID && child.IsAvailableCommand() {
					names = append(names, child.Name())
				}
			}

			// Fit indents the continuation lines by two more spaces. Align them with the first line again.
			list := view.Fit("  "+strings.Join(names, ", ")+"\n", helpWidth)
			help.WriteString("\n" + group.Title + "\n" + strings.ReplaceAll(list, "\n    ", "\n  "))
		}

		fmt.Fprintf(&help, "\nFor more about a command, run: fanoutctl COMMAND --help\n\nExamples:\n%s\n\n%s\n\nFlags:\n%s",
			root.Example, root.Long, root.LocalFlags().FlagUsagesWrapped(helpWidth))
		fmt.Fprint(root.OutOrStdout(), view.Fit(help.String(), helpWidth))
	})
}
