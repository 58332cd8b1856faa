package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/boardtext"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/board"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// boardInterval is how often --watch requests the versions.
const boardInterval = 2 * time.Second

func (a *app) getVersionsCommand() *cobra.Command {
	var watch bool
	cmd := &cobra.Command{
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
			return a.streamDocuments(cmd.Context(), watch, func(ctx context.Context, c *client.Client, show func(document) error) error {
				for {
					doc, err := fetchBoard(ctx, c, names, watch)
					if err != nil {
						return err
					}
					if err := show(doc); err != nil || !watch {
						return err
					}
					if err := wait.For(ctx, boardInterval); err != nil {
						return err
					}
				}
			})
		},
	}
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and show changes")
	return cmd
}

// fetchBoard returns the versions of the named applications, or of all if there are no names.
func fetchBoard(ctx context.Context, c *client.Client, names []string, isPolling bool) (document, error) {
	resp, err := client.Call(ctx, c.Board, &adminv1.BoardRequest{Polling: isPolling})
	if status.Code(err) == codes.Unimplemented {
		return nil, &advice.Error{
			What: "the agent, or the leader of its group, is too old to list versions",
			Hint: "Upgrade it. For one tag, run: fanoutctl where REF",
		}
	}
	if err != nil {
		return nil, err
	}

	doc := board.Of(resp, view.SchemaVersion)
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
