package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) whyCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "why REF SITE",
		Short: "Explain why a site has or doesn't have an image, and what to do",
		Long: `Explain in one sentence whether SITE has REF (REPOSITORY:TAG) and, if not, what prevents it. Then
show the route from the agent's group down to the site: for each group its leader, parent and
revision, whether it has the content, which blob it waits for and from which agent, the registry's
last error, and the attempts. Then show what you can do about it.

Without a tag, REF is the newest one that SITE lacks. If it lacks none, REF is the tag "latest" or,
if there is none, the newest one. SITE can be a group, or the last part of its name: then it is a
site of that group that lacks the image, if any does.

Each group on the route is asked for its current state; if it can't be reached, its last report is
shown. Ask an agent at headquarters to see the full route; other agents show the part below their
group.

Exit codes: 0 answered, whatever the answer is; 1 unknown image or site (similar names are
suggested).`,
		Example: `  fanoutctl why team/app:1.4 sz-a
  fanoutctl why team/app:1.4 sz-a -o json | jq '{answer, mend}'`,
		Args: argsBetween(2, 2, "a REF and a SITE"),
		ValidArgsFunction: func(cmd *cobra.Command, given []string, start string) ([]string, cobra.ShellCompDirective) {
			if len(given) == 1 {
				return a.completeSites(2)(cmd, given, start)
			}
			return a.completeRefs(1)(cmd, given, start)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			ref, _, err := parseRefWithoutDefault(args[0])
			if err != nil {
				return err
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				// Let the agent discover the latest pushes first. It needs them to resolve a ref that has a
				// digest or no tag.
				discoverPushes(ctx, c, ref)
				r, err := client.Call(ctx, c.Why, &adminv1.WhyRequest{Ref: ref, Site: args[1]})
				if err != nil {
					return err
				}
				return a.print(view.WhyOf(r))
			})
		},
	}
}
