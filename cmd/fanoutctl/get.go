package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/pkg/view"
)

// kindNames maps each word that "get" accepts to a kind of setting.
var kindNames = map[string]string{
	"budget":   settings.KindBudget,
	"budgets":  settings.KindBudget,
	"policy":   settings.KindPolicy,
	"policies": settings.KindPolicy,
	"plan":     settings.KindPlan,
	"plans":    settings.KindPlan,
	"access":   settings.KindAccess,
	"roles":    settings.KindAccess,
	"group":    settings.KindGroup,
	"groups":   settings.KindGroup,
}

// listCommands maps other things that users of kubectl may try to "get" to the commands that list them.
var listCommands = map[string]string{
	"rollout": "rollout list",
	"site":    "tree",
	"node":    "tree",
	"image":   "images",
	"event":   "events",
	"link":    "links",
}

func (a *app) getCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "get [KIND [NAME…]]",
		Short: "Print the settings of the fabric as files",
		Long: `List the settings of the fabric. KIND is groups, budgets, policies, plans or access. With -o yaml,
print them as "fanoutctl apply" reads them. Only an agent of headquarters has all of them.`,
		Example:           "  fanoutctl get\n  fanoutctl get -o yaml > fabric.yaml\n  fanoutctl get budget offices -o yaml",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: fixedCompletion("groups", "budgets", "policies", "plans", "access"),
		RunE: func(cmd *cobra.Command, args []string) error {
			kind := ""
			if len(args) > 0 {
				word := strings.ToLower(args[0])
				kind = kindNames[word]
				args = args[1:]
				if kind == "" {
					hint := "Use groups, budgets, policies, plans or access."
					if other := listCommands[strings.TrimSuffix(word, "s")]; other != "" {
						hint = "Run: fanoutctl " + other
					}
					return wrongUsage(fmt.Sprintf("%q is no kind of setting", word), hint)
				}
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				stored, _, err := fetchSettings(ctx, c)
				if err != nil {
					return err
				}

				docs := slices.DeleteFunc(stored.Documents(), func(d settings.Document) bool {
					isOtherKind := kind != "" && d.Kind != kind
					isOtherName := len(args) > 0 && !slices.Contains(args, d.Name)
					return isOtherKind || isOtherName
				})
				for _, name := range args {
					if !slices.ContainsFunc(docs, func(d settings.Document) bool { return d.Name == name }) {
						return fmt.Errorf("there is no %s %q; 'fanoutctl get' lists what there is", kind, name)
					}
				}
				return a.printSettings(docs)
			})
		},
	}
}

// printSettings prints documents in the format of --output. YAML is the documents as "apply" reads them, JSON
// is a list of their contents, and the table has only their kinds and names.
func (a *app) printSettings(docs []settings.Document) error {
	var text strings.Builder
	items := make([]map[string]any, len(docs))
	for i, d := range docs {
		switch a.flags.output {
		case "yaml":
			text.WriteString("---\n" + d.Text)
		case "json":
			if err := yaml.Unmarshal([]byte(d.Text), &items[i]); err != nil {
				return fmt.Errorf("%s %s: %w", d.Kind, d.Name, err)
			}
		default:
			fmt.Fprintf(&text, "%-7s %s\n", d.Kind, view.Clean(d.Name))
		}
	}

	switch {
	case a.flags.output == "json":
		return view.JSON(a.stdout, map[string]any{"schemaVersion": view.SchemaVersion, "items": items}, true /* indent */)
	case len(docs) == 0:
		fmt.Fprintln(a.stderr, "No settings.")
	case a.flags.output == "table":
		fmt.Fprintln(a.stdout, "KIND    NAME")
	}
	_, err := io.WriteString(a.stdout, text.String())
	return err
}
