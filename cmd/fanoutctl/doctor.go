package main

import (
	"context"
	"slices"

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
			name := ""
			if len(args) > 0 {
				name = args[0]
			}
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.runDoctor(ctx, c, req, name)
			})
		},
	}

	cmd.Flags().BoolVar(&req.Here, "here", false, "check only this agent, not the other members of its group")
	cmd.Flags().BoolVar(&req.TestNotify, "test-notify", false, "send a test message to each target in notify")
	a.addFoldFlag(cmd, "show the checks that are ok too")
	return cmd
}

// runDoctor runs the checks of the site or group called name, and prints the results. If name is empty, it
// checks the agent's own group.
func (a *app) runDoctor(ctx context.Context, c *client.Client, req *adminv1.DoctorRequest, name string) error {
	// A user may be allowed to view only one region, which is a group with the groups below it. If the agent
	// refuses such a user, retryInRegion sets an empty name to that region, and calls the function again.
	var doc *view.Doctor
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
}

// runChecks chooses between two gRPC methods. Doctor covers only the agent's own group, and takes the flags in
// req. Examine takes only a name, but also reaches the sites and groups below.
func runChecks(ctx context.Context, c *client.Client, req *adminv1.DoctorRequest, name string) (*view.Doctor, error) {
	// --here and --test-notify apply to the agent's own group, even if name was set to the user's region.
	if name == "" || req.GetHere() || req.GetTestNotify() {
		return checkOwnGroup(ctx, c, req)
	}

	doc := &view.Doctor{SchemaVersion: view.SchemaVersion, Sites: []view.CheckedSite{}}
	resp, err := client.Call(ctx, c.Examine, &adminv1.ExamineRequest{Site: name})
	for _, site := range resp.GetSites() {
		doc.Add(site)
	}
	return doc, err
}

// checkOwnGroup calls the gRPC method Doctor, which sends one response for each checked member.
func checkOwnGroup(ctx context.Context, c *client.Client, req *adminv1.DoctorRequest) (*view.Doctor, error) {
	doc := &view.Doctor{SchemaVersion: view.SchemaVersion, Sites: []view.CheckedSite{}}
	err := client.ReceiveEach(ctx, client.ResponseTimeout, c.Doctor, req, func(site *adminv1.DoctorResponse) error {
		// An older agent ignores TestNotify, and runs its usual checks instead.
		if req.GetTestNotify() && hasUsualChecks(site) {
			return &advice.Error{
				What: "the agent of " + view.Clean(site.GetSite()) + " is too old for --test-notify",
				Hint: "Upgrade it.",
			}
		}
		doc.Add(site)
		return nil
	})
	return doc, err
}

// hasUsualChecks reports whether site has run its usual checks, which include that of the configuration.
func hasUsualChecks(site *adminv1.DoctorResponse) bool {
	return slices.ContainsFunc(site.GetChecks(), func(check *adminv1.Check) bool { return check.GetName() == "configuration" })
}
