package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) doctorCommand() *cobra.Command {
	req := &adminv1.DoctorRequest{}
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check the group for problems and show how to fix them",
		Long: `Check the agent and all other members of its group that can be reached: configuration, quorum,
clocks, certificates, free disk space, parents, and permissions at the registry. Permissions are
tested in the repository fanout/doctor. Each problem is shown with its fix.

On a terminal, failed checks come first, and checks that are ok are only counted; --all lists them.
Piped output, JSON and YAML are always complete.

Exit codes: 0 no check failed (there may be warnings), 1 a check failed.`,
		Example: `  fanoutctl doctor
  fanoutctl doctor -o json | jq '.sites[] | {site, checks: [.checks[] | select(.state != "ok")]}'`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				doc := &view.Doctor{SchemaVersion: view.SchemaVersion, Sites: []view.CheckedSite{}}
				err := client.Each(ctx, client.Silence, c.Doctor, req, func(r *adminv1.DoctorResponse) error {
					doc.Add(r)
					return nil
				})
				if err != nil {
					return err
				}
				if err := a.print(doc); err != nil {
					return err
				}
				if doc.Count(view.CheckFail) > 0 {
					return &exitError{code: exitFailed}
				}
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&req.Here, "here", false, "check only this agent, not the other members of its group")
	a.foldFlag(cmd, "show the checks that are ok too")
	return cmd
}
