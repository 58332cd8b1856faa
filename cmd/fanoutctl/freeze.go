package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/text/duration"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) freezeCommand() *cobra.Command {
	var until string
	req := &adminv1.SetFreezeRequest{}
	cmd := &cobra.Command{
		Use:   "freeze GROUP --reason R --until T",
		Short: "Stop tag changes in a group for a limited time",
		Long: `Keep all tags in GROUP and the groups below it unchanged until T, which is a time
(2026-10-01T06:00:00+08:00) or a duration (36h). Content is still copied. Headquarters sees the
reason and the end of the freeze. A rollout skips the group or waits for it, depending on what its
plan says about offline groups. A policy can limit how long a freeze may last.

Run the command at an agent of GROUP or of a group above it, such as headquarters.`,
		Example: `  fanoutctl freeze hq/guangdong --reason "stocktaking" --until 36h
  fanoutctl freeze hq/guangdong --reason "stocktaking" --until 2026-10-08T06:00:00+08:00`,
		Args:              argsBetween(1, 1, "one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			at, err := parseTimeOrDuration(until, time.Now())
			if err != nil {
				return err
			}
			if strings.TrimSpace(req.GetReason()) == "" {
				return wrongUsage("--reason is empty", "Give a reason; it is shown to everyone who waits for the group.")
			}

			req.Group = args[0]
			req.Until = timestamppb.New(at)
			return a.setFreeze(cmd.Context(), req)
		},
	}

	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason for the freeze (required)")
	cmd.Flags().StringVar(&until, "until", "", "end of the freeze: an RFC 3339 time or a duration (required)")
	requireFlags(cmd, "reason", "until")
	return cmd
}

// parseTimeOrDuration parses the value of --until, which is an RFC 3339 time or a duration from now. It
// returns a usage error unless the time is in the future.
func parseTimeOrDuration(text string, now time.Time) (time.Time, error) {
	if d, err := duration.Parse(text); err == nil {
		if d <= 0 {
			return time.Time{}, wrongUsage(fmt.Sprintf("--until %s is in the past", text), "")
		}
		return now.Add(d).Truncate(time.Second), nil
	}

	at, err := time.Parse(time.RFC3339, text)
	switch {
	case err != nil:
		return time.Time{}, wrongUsage(fmt.Sprintf("--until %q is neither a time nor a duration", text), "Use a time with a time zone, such as 2026-10-01T06:00:00+08:00, or a duration, such as 36h.")
	case !at.After(now):
		return time.Time{}, wrongUsage(fmt.Sprintf("--until %s is in the past", text), "")
	}
	return at, nil
}

func (a *app) thawCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "thaw GROUP",
		Short: "End a freeze",
		Long: `End the freeze of GROUP early. The group and the groups below it then catch up with the catalog.
If a group above it is frozen, that freeze still applies.

Run the command at an agent of GROUP or of a group above it, such as headquarters.`,
		Example:           "  fanoutctl thaw hq/guangdong",
		Args:              argsBetween(1, 1, "one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.setFreeze(cmd.Context(), &adminv1.SetFreezeRequest{Group: args[0], Thaw: true})
		},
	}
}

// setFreeze starts or ends a freeze, prints the result, and warns about the groups that the change can't reach
// now.
func (a *app) setFreeze(ctx context.Context, req *adminv1.SetFreezeRequest) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := client.Call(ctx, c.SetFreeze, req)
		if err != nil {
			return err
		}

		if err := a.print(view.FreezeOf(req.GetGroup(), r)); err != nil {
			return err
		}
		a.warnOfUnreached(ctx, c, req)
		return nil
	})
}
