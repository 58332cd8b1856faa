package main

import (
	"context"

	"github.com/spf13/cobra"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) undoCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "undo REF",
		Short: "Restore a tag that was deleted with unpublish",
		Long: `Publish the image again that REF had before it was deleted. Within holds.duration of the deletion, the
sites still have the content and nothing is transferred. If a policy stages the repository, only
headquarters has the tag again, and the command says which sites need a promotion.`,
		Example: `  fanoutctl undo team/app:1.4
  fanoutctl undo team/app:1.4 -o json`,
		Args:              argsBetween(1, 1, "one REF"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, err := parseRef(args[0])
			if err != nil {
				return err
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := client.Call(a.withTrace(ctx), c.Undo, &adminv1.UndoRequest{Ref: ref})
				if err != nil {
					return err
				}
				return a.print(view.UndoneOf(r))
			})
		},
	}
}
