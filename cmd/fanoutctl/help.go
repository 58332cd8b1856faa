package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/pkg/view"
)

// dailyCommands is the title of the commands with which the help begins.
const dailyCommands = "Daily Commands:"

// habits has the commands for words that users know from kubectl, Helm and others.
var habits = map[string]string{
	"rollback": "rollout rollback", "approve": "rollout approve", "pause": "rollout pause", "resume": "rollout resume",
	"ls": "images", "list": "images", "logs": "events", "health": "status", "create": "apply", "deploy": "promote",
	"push": "publish", "delete": "unpublish",
}

// setRootHelp makes the help of the program begin with the daily commands. It lists the others by name only.
func setRootHelp(root *cobra.Command) {
	usual := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		if cmd != root {
			usual(cmd, args)
			return
		}
		intro, connecting, _ := strings.Cut(root.Long, "\n\n")
		w := root.OutOrStdout()
		fmt.Fprintf(w, "%s\n\nUsage:\n  fanoutctl COMMAND [flags]\n", intro)
		for _, group := range append(root.Groups(), &cobra.Group{Title: "Other Commands:"}) {
			fmt.Fprintf(w, "\n%s\n", group.Title)
			var names []string
			for _, one := range root.Commands() {
				if one.GroupID == group.ID && group.ID == dailyCommands {
					fmt.Fprintf(w, "  %-8s %s\n", one.Name(), one.Short)
				} else if one.GroupID == group.ID && one.IsAvailableCommand() {
					names = append(names, one.Name())
				}
			}
			if names != nil {
				fmt.Fprint(w, view.Fit("  "+strings.Join(names, ", ")+"\n", 80))
			}
		}
		fmt.Fprintf(w, "\nFor more about a command, run: fanoutctl COMMAND --help\n\nExamples:\n%s\n\n%s\n\nFlags:\n%s",
			root.Example, connecting, root.LocalFlags().FlagUsages())
	})
}
