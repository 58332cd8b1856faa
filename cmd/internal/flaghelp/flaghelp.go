// Package flaghelp keeps the help for flags short.
package flaghelp

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Shorten makes the help of a command, and of those below it, list each boolean flag as "--watch", and not as
// "--watch[=true|false]". That suffix would stand in most lines, and push the descriptions to the right.
func Shorten(cmd *cobra.Command) {
	shorten := func(flag *pflag.Flag) {
		if flag.Value.Type() == "bool" {
			flag.Value = plainValue{flag.Value}
		}
	}
	cmd.LocalFlags().VisitAll(shorten)
	cmd.InheritedFlags().VisitAll(shorten)

	for _, child := range cmd.Commands() {
		Shorten(child)
	}
}

// Install makes root and the commands below it call Shorten before they print their help.
func Install(root *cobra.Command) {
	printHelp := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		Shorten(cmd)
		printHelp(cmd, args)
	})
}

// plainValue hides the method IsBoolFlag of a value, for which pflag adds the suffix.
type plainValue struct{ pflag.Value }
