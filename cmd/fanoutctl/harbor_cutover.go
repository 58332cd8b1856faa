package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/replication"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) harborCutoverCommand() *cobra.Command {
	var flags *harborFlags
	var req replication.Request
	var undo, yes bool
	cmd := &cobra.Command{
		Use:   "cutover RULE... --url URL",
		Short: "Replace replication rules of Harbor, or give them back",
		Long: `Disable replication rules in Harbor, wait until their last runs have ended, and let fanout deliver their
repositories. The sites stay in shadow mode for all others. If fanout would deliver more or less than a rule,
the command says so, and changes nothing without --yes. Rules that send the same repositories to one site are
replaced together.

With --undo, fanout stops first, and then the rules are enabled again, unless they were disabled before. Run the
command again if it was interrupted; in between, nothing is delivered. If somebody has deleted a rule in Harbor,
fanout only stops.

If another Harbor sends the same repositories back, cut its rule over, too.`,
		Example: `  fanoutctl harbor cutover to-guangdong --url https://harbor.example.com
  fanoutctl harbor cutover to-guangdong nightly --url https://harbor.example.com
  fanoutctl harbor cutover to-guangdong --url https://harbor.example.com --undo`,
		Args:              argsBetween(1, unlimitedArgs, "the name of at least one RULE"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			req.Rules = args
			return a.withMigration(cmd.Context(), flags, func(ctx context.Context, m replication.Migration) (err error) {
				var docs []view.Cutover
				if undo {
					docs, err = m.Undo(ctx, req)
				} else {
					docs, err = m.Cutover(ctx, req, yes)
				}
				if err != nil {
					return err
				}

				// A single document is indented. Several documents take one line of JSON each.
				for _, doc := range docs {
					if err := a.writeDocument(doc, len(docs) > 1 /* compact */); err != nil {
						return err
					}
				}
				return nil
			})
		},
	}

	flags = a.addHarborFlags(cmd)
	cmd.Flags().StringSliceVar(&req.Sites, "site", nil, "sites to which the rule sends images (default: those with the registry that it names)")
	cmd.Flags().BoolVar(&undo, "undo", false, "give the repositories back to the rule")
	cmd.Flags().BoolVar(&yes, "yes", false, "replace the rule even if fanout delivers more or less")
	return cmd
}
