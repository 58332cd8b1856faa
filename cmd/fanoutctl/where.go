package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) whereCommand() *cobra.Command {
	var watch bool
	var group string
	cmd := &cobra.Command{
		Use:   "where REF",
		Short: "Show one image at every site: state, digest and reason",
		Long: `Show the state of REF (REPOSITORY:TAG) at each site: the digest that the site has, the digest that
it should have, the bytes left to fetch, and why it is not delivered. Sites are asked what their
registries have now; a line below the table names those that did not answer.

If clusters report what they run (docs/release/deploy.md), a second table shows which images of the
repository run in each cluster, and whether they are healthy.

On a terminal, a table of more than 30 sites shows the sites with a problem first, and only counts
the healthy ones; --all lists them. Piped output, JSON and YAML are always complete.

Without a tag, show the tags of the repository, newest first, and at how many sites each is.

With --group, show only the sites of that group and of those below it, and without a tag "latest"
or the newest one. If you may view only your own region, that is the default.

Like other commands, it also takes a REF with the host of a registry or with a digest, from a
"docker pull" or from the address of a page of Harbor or fanout.

States:
  delivered     the site has the image
  delivering    the image is being copied to the site
  waiting       the site can't start yet; REASON says why
  failed        the last attempt failed; it is retried automatically
  held          the tag waits for a promotion, a wave of a rollout or the end of a freeze
  drifted       someone changed or deleted the tag at the site, or changed its record on the way
  accepted      the tag differs, and the site's configuration accepts that
  unsubscribed  the site doesn't subscribe to the repository
  unpublished   headquarters has a push that is not published, so no other site gets it
  unknown       the site has not reported, or it can't read the image

If the agent's group has no leader, the table shows only what this agent knows itself, and the exit
code is 1.`,
		Example: `  fanoutctl where team/app:1.4
  fanoutctl where team/app
  fanoutctl where harbor.example.com/team/app:1.4
  fanoutctl where team/app:1.4 --watch
  fanoutctl where team/app:1.4 -o json | jq '.sites[] | select(.state == "failed") | {site, reason}'`,
		Args:              argsBetween(1, 1, "one REF"),
		ValidArgsFunction: a.completeRefs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, tagged, err := parseRefWithoutDefault(args[0])
			if err != nil {
				return err
			}
			return a.streamDocuments(cmd.Context(), watch, func(ctx context.Context, c *client.Client, show func(document) error) error {
				return retryInRegion(ctx, c, &group, func() error {
					return a.displayWhere(ctx, c, &adminv1.WhereRequest{
						Ref:     ref,
						Group:   group,
						Watch:   watch,
						Running: true,
					}, tagged, show)
				})
			})
		},
	}

	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and show changes")
	cmd.Flags().StringVar(&group, "group", "", "show only the sites of this group and of those below it")
	a.completeFlag(cmd, "group", func(cmd *cobra.Command, _ []string, start string) ([]string, cobra.ShellCompDirective) {
		return a.completeGroups(cmd, nil, start)
	})
	a.addFoldFlag(cmd, "show healthy sites in a long table too")
	return cmd
}
