package main

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) doctorCommand() *cobra.Command {
	req := &adminv1.DoctorRequest{}
	cmd := &cobra.Command{
		Use:   "doctor [SITE | GROUP]",
		Short: "Check a group or a site for problems and show how to fix them",
		Long: `Check the agent and all other members of its group that can be reached: configuration, quorum,
clocks, certificates, free disk space, parents, and permissions at the registry. Permissions are
tested in the repository fanout/doctor.

With SITE, check only that site. With GROUP, check all its members. Both may be below the agent's
group, and need no open port. A site that can't be asked has one failed check that says why.

With --test-notify, each member sends a test message to the chats and web services in its key
notify, and makes no other check. That needs the role operator.

The text ends with what needs attention: each failed check and each warning, with its fix. On a
terminal, checks that are ok are only counted; --all lists them. Piped output, JSON and YAML are
always complete.

Exit codes: 0 no check failed (there may be warnings), 1 a check failed.`,
		Example: `  fanoutctl doctor
  fanoutctl doctor sz-a
  fanoutctl doctor -o json | jq '.sites[] | {site, checks: [.checks[] | select(.state != "ok")]}'`,
		Args: func(cmd *cobra.Command, given []string) error {
			if req.GetTestNotify() {
				return argsBetween(0, 0, "no SITE with --test-notify")(cmd, given)
			}
			if req.GetHere() {
				return argsBetween(0, 0, "no SITE with --here")(cmd, given)
			}
			return argsBetween(0, 1, "at most one SITE or GROUP")(cmd, given)
		},
		ValidArgsFunction: a.completeSites(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				var doc *view.Doctor
				// args has at most one element. For a user who may view only one region, retryInRegion
				// replaces an empty name by that region.
				name := strings.Join(args, "")
				err := retryInRegion(ctx, c, &name, func() (err error) {
					doc, err = runChecks(ctx, c, req, name)
					return err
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
	cmd.Flags().BoolVar(&req.TestNotify, "test-notify", false, "send a test message to each target in notify")
	a.addFoldFlag(cmd, "show the checks that are ok too")
	return cmd
}

// runChecks runs the checks of the site or group called name. If name is empty, it checks the agent's own
// group.
func runChecks(ctx context.Context, c *client.Client, req *adminv1.DoctorRequest, name string) (*view.Doctor, error) {
	doc := &view.Doctor{SchemaVersion: view.SchemaVersion, Sites: []view.CheckedSite{}}
	if name == "" || req.GetHere() || req.GetTestNotify() {
		return doc, client.ReceiveEach(ctx, client.ResponseTimeout, c.Doctor, req, func(r *adminv1.DoctorResponse) error {
			// An older agent ignores TestNotify, and runs its usual checks instead.
			isUsualCheck := func(c *adminv1.Check) bool { return c.GetName() == "configuration" }
			if req.GetTestNotify() && slices.ContainsFunc(r.GetChecks(), isUsualCheck) {
				return &advice.Error{
					What: "the agent of " + view.Clean(r.GetSite()) + " is too old for --test-notify",
					Hint: "Upgrade it.",
				}
			}
			doc.Add(r)
			return nil
		})
	}

	// Doctor covers only the agent's own group. Examine also reaches a site or a group below it.
	resp, err := client.Call(ctx, c.Examine, &adminv1.ExamineRequest{Site: name})
	for _, r := range resp.GetSites() {
		doc.Add(r)
	}
	return doc, err
}
