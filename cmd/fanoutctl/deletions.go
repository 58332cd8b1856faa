package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// deletionsPage is the number of deletions that are asked for at once.
const deletionsPage = 5000

func (a *app) deletionsCommand() *cobra.Command {
	list := func(cmd *cobra.Command, _ []string) error {
		return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			all := &adminv1.DeletionsResponse{}
			for more := true; more; more = all.Next != "" {
				page, err := client.Call(ctx, c.Deletions, &adminv1.DeletionsRequest{Limit: deletionsPage, After: all.Next})
				if err != nil {
					return err
				}
				all.Deletions, all.Next = append(all.Deletions, page.GetDeletions()...), page.GetNext()
			}
			return a.print(view.DeletionsOf(all))
		})
	}
	cmd := &cobra.Command{
		Use:   "deletions",
		Short: "Approve or revert mass deletions at headquarters",
		Long: `With "publish.deletes: propagate", a tag that is deleted from a registry at headquarters is
deleted at every site. If more tags than "publish.deleteLimit" are deleted within an hour, or the
newest images of five repositories, none of these deletions is propagated until an operator allows
it or restores the tags. The default limit is ten tags, or 5 % of all tags if that is more.`,
		Example: `  fanoutctl deletions list
  fanoutctl deletions allow team/app:1.4
  fanoutctl deletions restore --all`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              list,
	}
	cmd.AddCommand(&cobra.Command{
		Use: "list", Short: "List the deletions that need a decision", Args: noArgs, ValidArgsFunction: cobra.NoFileCompletions, RunE: list,
		Long:    "List each deleted tag with the digest that it has elsewhere, the site, and the time.",
		Example: "  fanoutctl deletions list\n  fanoutctl deletions list -o json",
	})
	cmd.AddCommand(a.decideDeletionsCommand("allow", "Delete the tags at every site",
		`Delete the tags at every site, as with "fanoutctl unpublish". Within holds.duration, "fanoutctl undo"
restores a tag.`,
		func(ctx context.Context, c *client.Client, refs []string, all bool) (*view.Settled, error) {
			r, err := client.Call(ctx, c.AllowDeletions, &adminv1.AllowDeletionsRequest{Refs: refs, All: all})
			return &view.Settled{Settled: r.GetSettled(), Changed: r.GetChanged(), What: "deleted at every site"}, err
		}))
	cmd.AddCommand(a.decideDeletionsCommand("restore", "Restore the tags in the registry they were deleted from",
		`Restore the tags in the registry they were deleted from, with the images that the catalog has for
them.`,
		func(ctx context.Context, c *client.Client, refs []string, all bool) (*view.Settled, error) {
			r, err := client.Call(ctx, c.RestoreDeletions, &adminv1.RestoreDeletionsRequest{Refs: refs, All: all})
			return &view.Settled{Settled: r.GetSettled(), What: "will be restored"}, err
		}))
	return cmd
}

func (a *app) decideDeletionsCommand(name, short, long string, decide func(context.Context, *client.Client, []string, bool) (*view.Settled, error)) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use: name + " REF… | --all", Short: short, Long: long, ValidArgsFunction: a.completeRefs(0),
		Example: "  fanoutctl deletions " + name + " team/app:1.4\n  fanoutctl deletions " + name + " --all",
		Args: func(cmd *cobra.Command, given []string) error {
			if all == (len(given) > 0) {
				return errors.New("give one or more refs, or --all")
			}
			for _, text := range given {
				if err := tagged(cmd, []string{text}); err != nil {
					return err
				}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, given []string) error {
			var refs []string
			for _, text := range given {
				ref, err := parseRef(text)
				if err != nil {
					return err
				}
				refs = append(refs, ref)
			}
			return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := decide(ctx, c, refs, all)
				if err != nil {
					return err
				}
				r.SchemaVersion = view.SchemaVersion
				return a.print(*r)
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "all deletions that need a decision")
	return cmd
}
