package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// hintAfterLostRevocation is the hint for a connection that was lost during "ca revoke user". The usual
// advice, to check with "fanoutctl audit", does not work for users who have revoked themselves: the agent
// closes their connection, and refuses further commands.
const hintAfterLostRevocation = "Repeat the command: it then names the access that remains. If you have revoked yourself, ask " +
	"another admin, or run it on a member with --server unix:" + dataSocket

// caRevokeCommand returns the command "ca revoke", or "ca unrevoke" if undo is true.
func (a *app) caRevokeCommand(undo bool) *cobra.Command {
	req := &adminv1.RevokeRequest{Undo: undo}
	cmd := &cobra.Command{
		Use:   "revoke site|user NAME",
		Short: "Refuse all certificates that a site or user has",
		Long: `Refuse the certificates of a site or user that were issued until now. All agents close their connections
within seconds, as soon as they are connected to headquarters, and a revoked site can't renew its certificate.

For a user, the command then asks all agents what access remains, and says how to end it: passwords for
pushes, other names and logins, certificates that were issued for the user's tokens, and the pull secrets and
reporter tokens that the user created. It names the agents that did not answer within 8 seconds. Repeat it to
check again. These warnings do not change the exit code. JSON and YAML have them in "warnings".

To let a site or user in again, give them a new certificate, with "fanoutctl token create" or
"fanoutctl ca issue". The old ones stay refused. With SPIRE, cert-manager or Vault, also stop
these from issuing new ones.

A site of headquarters has the CA, too. If it was stolen, then replace that with "fanoutctl ca rotate".`,
		Example: `  fanoutctl ca revoke site gd-a
  fanoutctl ca revoke user hq/guangdong/bob`,
		Args:              argsBetween(2, 2, "site or user, and a NAME"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			switch args[0] {
			case "site":
				req.Site = args[1]
			case "user":
				req.User = args[1]
			default:
				return wrongUsage(`"`+args[0]+`" is neither site nor user`, "To see examples, run: "+cmd.CommandPath()+" --help")
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.sendRevocation(ctx, c, req)
			})
		},
	}

	if undo {
		cmd.Use = "unrevoke site|user NAME"
		cmd.Short = "Accept revoked certificates again"
		cmd.Long = `Accept the revoked certificates of a site or user again, as after a mistake. A site comes back by itself. If a
key was stolen, don't use this command, but give the site or user a new certificate.`
		cmd.Example = "  fanoutctl ca unrevoke site gd-a"
	}
	cmd.Flags().StringVar(&req.Group, "group", "", "group of the site, if headquarters does not know the site any more")
	return cmd
}

// sendRevocation asks the agent to revoke certificates, or to undo that, and prints the result.
func (a *app) sendRevocation(ctx context.Context, c *client.Client, req *adminv1.RevokeRequest) error {
	r, err := client.Call(ctx, c.Revoke, req)
	if err != nil {
		revokesUser := req.GetUser() != "" && !req.GetUndo()
		if revokesUser && client.IsUnavailable(err) {
			return &advice.Error{What: c.Explain(err).Error(), Err: err, Hint: hintAfterLostRevocation}
		}
		return err
	}

	warnings := append([]string{}, r.GetWarnings()...) // JSON output must have an empty list, and not null.
	err = a.print(view.Revocation{
		SchemaVersion: view.SchemaVersion,
		ID:            r.GetId(),
		Revoked:       !req.GetUndo(),
		Warnings:      &warnings,
	})
	a.printWarnings(warnings)
	return err
}
