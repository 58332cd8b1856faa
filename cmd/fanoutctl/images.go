package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) imagesCommand() *cobra.Command {
	var all, local bool
	cmd := &cobra.Command{
		Use:   "images [REPOSITORY]",
		Short: "List the images in the catalog",
		Long: `List the images in the catalog, newest first; with -o json by name. SITES is the number of sites that have an image, of
those that subscribe to it; in a large fabric, only the newest images have it. REPOSITORY is a
repository or a pattern, in which ** matches any number of path components. --all also lists
signatures and deleted tags.

The list includes everything that was published before the command started, whichever member of a
group you ask: the agent checks with the leader of its group. If the group has no leader, use --local
to list what this agent has, which may be out of date.`,
		Example: `  fanoutctl images
  fanoutctl images 'team/**' --all
  fanoutctl images -o json | jq -r '.images[] | .ref + " " + .digest'`,
		Args:              argsBetween(0, 1, "at most one REPOSITORY"),
		ValidArgsFunction: a.completeRepositories,
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &adminv1.ImagesRequest{All: all, Local: local}
			if len(args) > 0 {
				req.Repository = args[0]
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.printImages(ctx, c, req)
			})
		},
	}

	cmd.Flags().BoolVar(&all, "all", false, "also list signatures and deleted tags")
	cmd.Flags().BoolVar(&local, "local", false, "list what this agent has, without asking the leader of its group")
	return cmd
}

// printImages prints the images that req selects, followed by notes on what the list may lack.
func (a *app) printImages(ctx context.Context, c *client.Client, req *adminv1.ImagesRequest) error {
	var trailer metadata.MD
	doc, err := listImages(ctx, c, req, grpc.Trailer(&trailer))
	if err != nil {
		return err
	}

	// A partial catalog has only the tags that the agent's group keeps. The agent reports that in a gRPC
	// trailer, because an empty list has no message that could carry it.
	isPartialCatalog := len(trailer.Get("fanout-partial-catalog")) > 0
	if isPartialCatalog {
		// The note is deferred, so that it appears below all other output.
		defer fmt.Fprintln(a.stderr, "This group has a partial catalog, because of subscribe.keep or subscribe.tags. "+
			"To list all images, ask an agent of a group above.")
	}

	if a.flags.output == "table" {
		doc.Sort() // A table has the newest images first. JSON and YAML stay sorted by name.
	}
	if err := a.print(doc); err != nil {
		return err
	}
	if len(doc.Images) == 0 {
		return a.suggestRepositoriesBelow(ctx, c, req)
	}
	return nil
}

// suggestRepositoriesBelow is called when req has matched no image. If req names a prefix of other
// repositories, such as a Harbor project, it prints the command that lists them. It modifies req.
func (a *app) suggestRepositoriesBelow(ctx context.Context, c *client.Client, req *adminv1.ImagesRequest) error {
	name := strings.TrimRight(req.GetRepository(), "/")
	isPattern := strings.ContainsAny(name, `*?[{\`)
	if name == "" || isPattern {
		return nil
	}

	req.Repository = name + "/**"
	// One image is enough to know that such repositories exist.
	req.Newest = 1
	doc, err := listImages(ctx, c, req)
	if err == nil && len(doc.Images) > 0 {
		fmt.Fprintf(a.stderr, "There is no repository %s. To list those below it, run: fanoutctl images '%[1]s/**'\n", screen.Clean(name))
	}
	return err
}
