package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) conflictsCommand() *cobra.Command {
	list := func(cmd *cobra.Command, _ []string) error {
		return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := client.Call(ctx, c.Conflicts, &adminv1.ConflictsRequest{})
			if err != nil {
				return err
			}
			return a.print(view.ConflictsOf(r))
		})
	}

	cmd := &cobra.Command{
		Use:   "conflicts",
		Short: "List conflicting pushes to the same tag at headquarters",
		Long: `List pushes that were replaced by another push to the same tag. If different images are pushed to
the same tag at two registries of headquarters and fanout can't tell which push was later, it
delivers one of them. The other one is kept and listed here until you resolve the conflict with
"fanoutctl conflicts settle".`,
		Example: `  fanoutctl conflicts
  fanoutctl conflicts settle team/app:1.4 --keep sha256:…`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              list,
	}

	cmd.AddCommand(a.settleCommand(), &cobra.Command{
		Use:               "list",
		Short:             "List the conflicts",
		Long:              cmd.Long,
		Example:           "  fanoutctl conflicts list -o json",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              list,
	})
	return cmd
}

// keepNone is the value of --keep with which a deleted tag stays deleted. It is sent as it is, so that an older
// agent refuses it. Such an agent would answer an empty value by publishing the deleted image again.
const keepNone = "none"

func (a *app) settleCommand() *cobra.Command {
	var keep string
	cmd := &cobra.Command{
		Use:   "settle REF --keep DIGEST",
		Short: "Resolve a conflict by choosing a digest",
		Long: `Publish the digest given with --keep, if the tag doesn't have it already, and resolve all
conflicts of REF. After that, registries may garbage-collect the other images.

If the tag is deleted and should stay so, use --keep none.`,
		Example:           `  fanoutctl conflicts settle team/app:1.4 --keep sha256:…`,
		Args:              argsBetween(1, 1, "one REF"),
		ValidArgsFunction: a.completeRefs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, err := parseRef(args[0])
			if err != nil {
				return err
			}
			if keep != keepNone && !registry.ValidDigest(keep) {
				return wrongUsage(fmt.Sprintf("--keep %q is not a digest (sha256: and 64 hexadecimal digits)", keep), "To list the digests, run: fanoutctl conflicts")
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := client.Call(ctx, c.SettleConflict, &adminv1.SettleConflictRequest{Ref: ref, Keep: keep})
				if err != nil {
					return err
				}
				return a.print(view.Changed{
					SchemaVersion: view.SchemaVersion,
					Ref:           r.GetRef(),
					Digest:        r.GetDigest(),
					Revision:      r.GetRevision(),
					Settled:       r.GetSettled(),
					Losers:        r.GetLosers(),
				})
			})
		},
	}

	cmd.Flags().StringVar(&keep, "keep", "", "digest that the tag should have (required)")
	requireFlags(cmd, "keep")
	return cmd
}
