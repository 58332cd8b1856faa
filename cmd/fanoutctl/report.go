package main

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// extraFormatsAnnotation is the key of a command's annotation that lists, separated by spaces, the values of
// --output that the command accepts in addition to table, json and yaml.
const extraFormatsAnnotation = "formats"

func (a *app) rolloutReportCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "report ID",
		Short: "Write a report about a rollout, for an audit",
		Long: `Write what was rolled out, who approved what, the answers of all checks, the exceptions, and since when
each site has had which digest. Rollouts are kept for a year.

The report is in Markdown, or with -o html a page that needs no other files. With -o json or yaml, it is the
same document as that of "fanoutctl rollout show".`,
		Example: `  fanoutctl rollout report 7f3a9c > report.md
  fanoutctl rollout report 7f3a9c -o html > report.html`,
		Args:              argsBetween(1, 1, "the ID of a rollout"),
		Annotations:       map[string]string{extraFormatsAnnotation: "md html"},
		ValidArgsFunction: a.completeRollouts(func(*catalogv1.Rollout) bool { return true }, false /* withGroups */),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withRollout(cmd.Context(), args[0], func(ctx context.Context, c *client.Client, id string) error {
				r, err := getRollouts(ctx, c, id)
				if err != nil {
					return err
				}
				doc, err := rolloutDocument(r, id)
				if err != nil {
					return err
				}

				switch a.flags.output {
				case "table", "md":
					_, err = io.WriteString(a.stdout, doc.Markdown())
				case "html":
					err = doc.WriteHTML(a.stdout)
				default:
					err = a.print(doc)
				}
				return err
			})
		},
	}
}
