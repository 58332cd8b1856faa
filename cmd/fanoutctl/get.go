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
	"site":    "get sites",
	"node":    "get sites",
	"version": "get versions",
	"image":   "images",
	"event":   "events",
	"link":    "links",
}

func (a *app) getCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "get [KIND [NAME…]]",
		Short: "List sites or versions, or print the settings of the fabric as files",
		Long: `List the settings of the fabric. KIND is groups, budgets, policies, plans or access. With -o yaml,
print them as "fanoutctl apply" reads them. Only an agent of headquarters has all of them.

"fanoutctl get sites" lists the sites, and "fanoutctl get versions" the version of each application.`,
		Example:           "  fanoutctl get sites\n  fanoutctl get\n  fanoutctl get -o yaml > fabric.yaml\n  fanoutctl get budget offices -o yaml",
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: fixedCompletion("groups", "budgets", "policies", "plans", "access"),
		RunE: func(cmd *cobra.Command, args []string) error {
			kind, names, err := parseGetArgs(args)
			if err != nil {
				return err
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				stored, _, err := fetchSettings(ctx, c)
				if err != nil {
					return err
				}

				docs, err := selectDocuments(stored.Documents(), kind, names)
				if err != nil {
					return err
				}
				return a.printSettings(docs)
			})
		},
	}

	// Each kind that is no setting is a subcommand, with its own flags and help.
	cmd.AddCommand(a.getSitesCommand(), a.getVersionsCommand())
	return cmd
}

// parseGetArgs splits the arguments [KIND [NAME…]]. kind is empty if there are no arguments.
func parseGetArgs(args []string) (kind string, names []string, err error) {
	if len(args) == 0 {
		return "", nil, nil
	}

	word := strings.ToLower(args[0])
	if kind, ok := kindNames[word]; ok {
		return kind, args[1:], nil
	}

	hint := "Use groups, budgets, policies, plans or access. For sites, run: fanoutctl get sites"
	if command, ok := listCommands[strings.TrimSuffix(word, "s")]; ok {
		hint = "Run: fanoutctl " + command
	}
	return "", nil, wrongUsage(fmt.Sprintf("%q is no kind of setting", word), hint)
}

// selectDocuments returns the documents that have the given kind and one of the names. An empty kind, or an
// empty list of names, matches all documents. It returns an error if a name matches none.
func selectDocuments(all []settings.Document, kind string, names []string) ([]settings.Document, error) {
	var selected []settings.Document
	for _, d := range all {
		matchesKind := kind == "" || d.Kind == kind
		matchesName := len(names) == 0 || slices.Contains(names, d.Name)
		if matchesKind && matchesName {
			selected = append(selected, d)
		}
	}

	for _, name := range names {
		if !slices.ContainsFunc(selected, func(d settings.Document) bool { return d.Name == name }) {
			return nil, fmt.Errorf("there is no %s %q; 'fanoutctl get' lists what there is", kind, name)
		}
	}
	return selected, nil
}

// printSettings prints documents in the format of --output. YAML is the documents as "apply" reads them, JSON
// is a list of their contents, and the table has only their kinds and names.
func (a *app) printSettings(docs []settings.Document) error {
	if a.flags.output == "json" {
		return a.printSettingsAsJSON(docs)
	}

	if len(docs) == 0 {
		fmt.Fprintln(a.stderr, "No settings.")
	} else if a.flags.output == "table" {
		fmt.Fprintln(a.stdout, "KIND    NAME")
	}

	var text strings.Builder
	for _, d := range docs {
		if a.flags.output == "yaml" {
			text.WriteString("---\n" + d.Text)
		} else {
			fmt.Fprintf(&text, "%-7s %s\n", d.Kind, view.Clean(d.Name))
		}
	}
	_, err := io.WriteString(a.stdout, text.String())
	return err
}

// printSettingsAsJSON converts the YAML text of each document, and prints the results as one JSON list.
func (a *app) printSettingsAsJSON(docs []settings.Document) error {
	items := make([]map[string]any, len(docs))
	for i, d := range docs {
		if err := yaml.Unmarshal([]byte(d.Text), &items[i]); err != nil {
			return fmt.Errorf("%s %s: %w", d.Kind, d.Name, err)
		}
	}
	return view.JSON(a.stdout, map[string]any{"schemaVersion": view.SchemaVersion, "items": items}, true /* indent */)
}
