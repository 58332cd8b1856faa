package surface

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// maxArgs is one more than the largest number of arguments that is tried with each command.
const maxArgs = 4

// Commands lists a command and its subcommands, with the numbers of arguments that they accept and their
// flags.
func Commands(root *cobra.Command) Items {
	items := Items{}
	addCommand(items, root.Name(), root)
	return items
}

// takes reports whether a command accepts n names or n refs.
func takes(cmd *cobra.Command, n int) bool {
	return cmd.Args == nil || cmd.Args(cmd, slices.Repeat([]string{"x"}, n)) == nil ||
		cmd.Args(cmd, slices.Repeat([]string{"x:1"}, n)) == nil
}

func addCommand(items Items, path string, cmd *cobra.Command) {
	items.Add(path)
	for n := range maxArgs {
		if takes(cmd, n) {
			items.Add(path, fmt.Sprintf("argument count %d", n))
		}
	}
	cmd.InitDefaultVersionFlag()
	required := false
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		name := path + " --" + f.Name
		items.Add(name, f.Value.Type(), fmt.Sprintf("default %q", f.DefValue))
		if f.Shorthand != "" {
			items.Add(name, "short -"+f.Shorthand)
		}
		if f.NoOptDefVal != "" {
			items.Add(name, fmt.Sprintf("alone means %q", f.NoOptDefVal))
		}
		if slices.Contains(f.Annotations[cobra.BashCompOneRequiredFlag], "true") {
			required = true
		} else {
			items.Add(name, "optional")
		}
	})
	if !required {
		items.Add(path, "no flag is required")
	}
	for _, child := range cmd.Commands() {
		for _, name := range append([]string{child.Name()}, child.Aliases...) {
			addCommand(items, path+" "+name, child)
		}
	}
}
