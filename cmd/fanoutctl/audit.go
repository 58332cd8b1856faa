package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/duration"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) auditCommand() *cobra.Command {
	req := &adminv1.CallsRequest{}
	var since string
	cmd := &cobra.Command{
		Use:   "audit",
		Short: "Show who changed what",
		Long: `List the commands that changed something, or were refused, at the members of the agent's group, oldest
first. Each agent keeps them across restarts, up to 16 MiB. Pushes to registries are not commands; for them
see "fanoutctl events". The command needs the role operator.`,
		Example: `  fanoutctl audit --since 24h
  fanoutctl audit --user ci --ref app/web -o json`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if since != "" {
				at, err := parseSinceFlag(since, time.Now())
				if err != nil {
					return err
				}
				req.Since = timestamppb.New(at)
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				doc := &view.Calls{SchemaVersion: view.SchemaVersion, Calls: []view.Call{}}
				err := client.ReceiveEach(ctx, client.ResponseTimeout, c.Calls, req, func(r *adminv1.CallsResponse) error {
					doc.Add(r)
					return nil
				})
				if err != nil {
					return err
				}

				if err := a.print(doc); err != nil {
					return err
				}
				if len(doc.Missing) > 0 {
					// The calls of some members are missing from the list.
					return &exitError{code: exitPartial}
				}
				return nil
			})
		},
	}

	cmd.Flags().StringVar(&since, "since", "", "only calls since an RFC 3339 time, or of the last duration, such as 24h")
	cmd.Flags().StringVar(&req.User, "user", "", "only calls of this user")
	cmd.Flags().StringVar(&req.Ref, "ref", "", "only calls about this ref or repository")
	cmd.Flags().BoolVar(&req.Here, "here", false, "only calls to this agent, not to the other members of its group")
	a.completeFlag(cmd, "ref", a.completeRepositories)
	return cmd
}

// parseSinceFlag parses the value of --since, which is an RFC 3339 time or a duration before now.
func parseSinceFlag(text string, now time.Time) (time.Time, error) {
	if d, err := duration.Parse(text); err == nil && d >= 0 {
		return now.Add(-d), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return time.Time{}, wrongUsage("--since "+text+" is neither a time nor a duration", "Use a duration such as 24h, or a time such as 2026-10-01T06:00:00+08:00.")
	}
	return at, nil
}
