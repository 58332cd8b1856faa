package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/pkg/view"
)

// dailyCommandsTitle is the title of the commands with which the help begins.
const dailyCommandsTitle = "Daily Commands:"

// helpWidth is the number of columns that the help of the program fits.
const helpWidth = 80

// commandSuggestions has the commands for words that users know from kubectl, Helm and others.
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

// suggestCommand returns the command that a user probably means with words that are no subcommand of parent. It returns
// an empty string if the words are no known habit.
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

// setRootHelp makes the help of the program begin with the daily commands. It lists the others by name only.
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
		for _, group := range append(root.Groups()[1:], &cobra.Group{Title: "Other Commands:"}) {
			var names []string
			for _, child := range root.Commands() {
				if child.GroupID == group.ID && child.IsAvailableCommand() {
					names = append(names, child.Name())
				}
			}
			list := view.Fit("  "+strings.Join(names, ", ")+"\n", helpWidth)
			help.WriteString("\n" + group.Title + "\n" + strings.ReplaceAll(list, "\n    ", "\n  "))
		}
		fmt.Fprintf(&help, "\nFor more about a command, run: fanoutctl COMMAND --help\n\nExamples:\n%s\n\n%s\n\nFlags:\n%s",
			root.Example, root.Long, root.LocalFlags().FlagUsagesWrapped(helpWidth))
		fmt.Fprint(root.OutOrStdout(), view.Fit(help.String(), helpWidth))
	})
}
