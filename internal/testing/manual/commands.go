package manual

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"
)

// commandsPage is the reference of commands, as seen from the directory of a program.
const commandsPage = "../../docs/reference/commands.md"

// CheckCommands fails unless the reference has the current help of a program. With update, it writes that section.
func CheckCommands(t *testing.T, program *cobra.Command, update bool) {
	t.Helper()
	page, err := os.ReadFile(commandsPage)
	if err != nil {
		t.Fatal(err)
	}
	heading := "\n## " + program.Name() + "\n"
	before, rest, found := strings.Cut(string(page), heading)
	if !found {
		t.Fatalf("%s has no section %q", commandsPage, program.Name())
	}
	old, _, _ := strings.Cut(rest, "\n## ")
	now := reference(program)
	if update {
		if err := os.WriteFile(commandsPage, []byte(before+heading+now+rest[len(old):]), 0o644); err != nil {
			t.Fatal(err)
		}
	} else if diff := cmp.Diff(old, now); diff != "" {
		t.Errorf("docs/reference/commands.md is out of date. To update it, run:\n\n\tgo test ./cmd/%s -run TestDocs_Reference -update\n\n%s",
			program.Name(), diff)
	}
}

// reference returns a program's help, tables of its commands, and the help of each.
func reference(program *cobra.Command) string {
	var b strings.Builder
	writeHelp(&b, program)
	for _, group := range slices.Concat(program.Groups(), []*cobra.Group{{Title: "Other Commands:"}}) {
		rows := ""
		for _, cmd := range program.Commands() {
			if cmd.GroupID == group.ID && cmd.IsAvailableCommand() {
				rows += fmt.Sprintf("| [`%s`](#%s-%[1]s) | %[3]s |\n", cmd.Name(), program.Name(), cmd.Short)
			}
		}
		if rows != "" && len(program.Groups()) > 0 {
			fmt.Fprintf(&b, "\n| %s | |\n|---|---|\n%s", strings.ToLower(strings.TrimSuffix(group.Title, ":")), rows)
		}
	}
	writeCommands(&b, program, "###")
	return b.String()
}

func writeCommands(b *strings.Builder, parent *cobra.Command, level string) {
	for _, cmd := range parent.Commands() {
		if !cmd.IsAvailableCommand() {
			continue
		}
		fmt.Fprintf(b, "\n%s %s\n", level, cmd.CommandPath())
		writeHelp(b, cmd)
		if cmd.Name() != "completion" { // the help for each shell is cobra's own
			writeCommands(b, cmd, level+"#")
		}
	}
}

// writeHelp keeps the help in a code block, because it has columns and characters that Markdown would change.
func writeHelp(b *strings.Builder, cmd *cobra.Command) {
	const width = 110
	usage := strings.TrimSuffix(cmd.UseLine(), " [flags]")
	if cmd.HasAvailableSubCommands() && cmd.Use == cmd.Name() {
		usage += " COMMAND"
	}
	fmt.Fprintf(b, "\n%s.\n\n```text\nUsage: %s\n", cmd.Short, usage)
	if len(cmd.Aliases) > 0 {
		fmt.Fprintf(b, "Aliases: %s\n", strings.Join(cmd.Aliases, ", "))
	}
	fmt.Fprintf(b, "\n%s\n", strings.TrimSpace(cmd.Long))
	if cmd.HasAvailableLocalFlags() {
		fmt.Fprintf(b, "\nFlags:\n%s", cmd.LocalFlags().FlagUsagesWrapped(width))
	}
	b.WriteString("```\n")
	if cmd.Example != "" {
		fmt.Fprintf(b, "\n```sh%s\n```\n", strings.ReplaceAll("\n"+cmd.Example, "\n  ", "\n"))
	}
}
