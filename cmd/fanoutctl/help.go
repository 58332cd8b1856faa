package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/pkg/view"
)

// dailyCommands is the title of the commands with which the help begins.
const dailyCommands = "Daily Commands:"

// helpWidth is the number of columns that the help of the program fits.
const helpWidth = 80

// habits has the commands for words that users know from kubectl, Helm and others.
var habits = map[string]string{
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

// meantCommand returns the command that a user probably means with words that are no subcommand of parent. It returns
// an empty string if the words are no known habit.
func meantCommand(parent *cobra.Command, words []string) string {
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
	return habits[typed]
}

// setRootHelp makes the help of the program begin with the daily commands. It lists the others by name only.
func setRootHelp(root *cobra.Command, daily []*cobra.Command) {
	usual := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd != root {
			usual(cmd, args)
			return
		}
		var b strings.Builder
		b.WriteString("Usage: fanoutctl COMMAND [flags]\n\n" + dailyCommands + "\n")
		for _, one := range daily {
			fmt.Fprintf(&b, "  %-8s %s\n", one.Name(), one.Short)
		}
		for _, group := range append(root.Groups()[1:], &cobra.Group{Title: "Other Commands:"}) {
			var names []string
			for _, one := range root.Commands() {
				if one.GroupID == group.ID && one.IsAvailableCommand() {
					names = append(names, one.Name())
				}
			}
			list := view.Fit("  "+strings.Join(names, ", ")+"\n", helpWidth)
			b.WriteString("\n" + group.Title + "\n" + strings.ReplaceAll(list, "\n    ", "\n  "))
		}
		fmt.Fprintf(&b, "\nFor more about a command, run: fanoutctl COMMAND --help\n\nExamples:\n%s\n\n%s\n\nFlags:\n%s",
			root.Example, root.Long, root.LocalFlags().FlagUsagesWrapped(helpWidth))
		fmt.Fprint(root.OutOrStdout(), view.Fit(b.String(), helpWidth))
	})
}
