package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/boardtext"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/board"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) getVersionsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "versions [APPLICATION…]",
		Short: "Show which version of each application each region has",
		Long: `Show the version that the sites of each region serve, for each promoted tag and for each product of
a release file. Below the table are the sites that are behind or silent, and the clusters that run
something else. With an APPLICATION, list all its sites.

The sites' states are those of their last reports. The clusters are asked now, unless their answer
is only seconds old. If you may view only your own region, you see that region.`,
		Example: `  fanoutctl get versions
  fanoutctl get versions shop/web:live
  fanoutctl get versions -o json | jq '.applications[] | select(any(.cells[]; .differs)) | .name'`,
		Args:              cobra.ArbitraryArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, names []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.printBoard(ctx, c, names)
			})
		},
	}
}

// printBoard prints the versions of the named applications, or of all if there are no names.
func (a *app) printBoard(ctx context.Context, c *client.Client, names []string) error {
	resp, err := client.Call(ctx, c.Board, &adminv1.BoardRequest{})
	if status.Code(err) == codes.Unimplemented {
		return &advice.Error{
			What: "the agent, or the leader of its group, is too old to list versions",
			Hint: "Upgrade it. For one tag, run: fanoutctl where REF",
		}
	}
	if err != nil {
		return err
	}

	doc, err := selectApplications(board.Of(resp, view.SchemaVersion), names)
	if err != nil {
		return err
	}
	if err := a.print(doc); err != nil {
		return err
	}
	return client.PartialAnswerError(resp.GetNoRoot())
}

// selectApplications returns the sites of the named applications, or the whole board if there are no names.
func selectApplications(doc board.Board, names []string) (document, error) {
	if len(names) == 0 {
		return boardtext.Overview{Board: doc}, nil
	}

	// The name of a repository stands for all its applications.
	isNamed := func(app board.Application, name string) bool { return name == app.Name || name == app.Repository }
	for _, name := range names {
		if !slices.ContainsFunc(doc.Applications, func(app board.Application) bool { return isNamed(app, name) }) {
			return nil, fmt.Errorf("there is no application %q; 'fanoutctl get versions' lists those that you may view", name)
		}
	}
	doc.Applications = slices.DeleteFunc(doc.Applications, func(app board.Application) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return isNamed(app, name) })
	})
	return boardtext.Sites{Board: doc}, nil
}
