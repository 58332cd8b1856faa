package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/replication"
)

func (a *app) shadowCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "shadow",
		Short: "Compare fanout with Harbor's replication, before it replaces that",
		Long: `Agents with "mode: shadow" in their configuration watch and compare, and change no registry. So fanout can run
beside Harbor's replication rules until you cut them over, one by one: see "fanoutctl harbor cutover".`,
		Example: `  fanoutctl shadow report --url https://harbor.example.com`,
	}, a.shadowReportCommand())
}

func (a *app) shadowReportCommand() *cobra.Command {
	var flags *harborFlags
	since := validityValue(24 * time.Hour)
	cmd := &cobra.Command{
		Use:   "report --url URL",
		Short: "Show what each rule of Harbor has not delivered, and fanout would",
		Long: `Show for each replication rule of a Harbor which images differ at its destination from headquarters, what fanout
would do about them, and which runs of the rule failed. The sites must have joined, in shadow mode. Notes say
where fanout would behave differently from the rule. The report ends with what fanout would create or delete at
headquarters, and outside of the rules, when the shadow mode ends.

The exit code is 4 if images of a rule or at headquarters differ. It is 3 if none is known to differ, and some were
not compared, such as those of a site that does not answer.`,
		Example: `  fanoutctl shadow report --url https://harbor.example.com
  fanoutctl shadow report --url https://harbor.example.com --since 7d -o json`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withMigration(cmd.Context(), flags, func(ctx context.Context, m replication.Migration) error {
				doc, err := m.Report(ctx, time.Now().Add(-time.Duration(since)))
				if err != nil {
					return err
				}
				if err := a.print(doc); err != nil {
					return err
				}

				switch {
				case replication.Differs(doc):
					return &exitError{code: exitNotEqual}
				case replication.IsIncomplete(doc):
					return &exitError{code: exitPartial}
				}
				return nil
			})
		},
	}

	flags = a.addHarborFlags(cmd)
	cmd.Flags().Var(&since, "since", "how far back to look for failed runs, such as 7d or 12h")
	return cmd
}
