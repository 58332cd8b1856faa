package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Two kinds of deletions wait for an operator's decision:
//
//   - Tags that were deleted from a registry at headquarters. The operator names their refs, or uses --all.
//   - Tags that a group would remove because its subscription has changed. The operator names the group with --group.
//
// A response of the agent names a group only if it is about the second kind.

// deletionsPageSize is the number of deletions that one request asks for.
const deletionsPageSize = 5000

func (a *app) deletionsCommand() *cobra.Command {
	var group string
	list := func(cmd *cobra.Command, _ []string) error {
		return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			all := &adminv1.DeletionsResponse{}
			for more := true; more; more = all.Next != "" {
				req := &adminv1.DeletionsRequest{Limit: deletionsPageSize, After: all.Next, Group: group}
				// For a user who may view only one region, callInRegion sets req.Group to that region.
				page, err := callInRegion(ctx, c, c.Deletions, req, &req.Group)
				if err := cmp.Or(err, checkGroupSupport(req.GetGroup(), page.GetGroup())); err != nil {
					return err
				}

				all.Group = page.GetGroup()
				all.Subscriptions = page.GetSubscriptions()
				all.Deletions = append(all.Deletions, page.GetDeletions()...)
				all.Next = page.GetNext()
			}
			return a.print(view.DeletionsOf(all))
		})
	}

	cmd := &cobra.Command{
		Use:   "deletions",
		Short: "Approve or revert mass deletions",
		Long: `With "publish.deletes: propagate", a tag that is deleted from a registry at headquarters is
deleted at every site. If more tags than "publish.deleteLimit" are deleted within an hour, or the
newest images of five repositories, none of these deletions is propagated until an operator allows
it or restores the tags. The default limit is ten tags, or 5 % of all tags if that is more. The
deletion of a live release always waits.

Below headquarters, a change of "subscribe.tags" or "subscribe.keep" waits if it would remove a
live release, or all tags of many repositories. Correct the setting, or allow it with --group.`,
		Example: `  fanoutctl deletions list
  fanoutctl deletions allow team/app:1.4
  fanoutctl deletions restore --all
  fanoutctl deletions allow --group hq/guangdong`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              list,
	}
	listCommand := &cobra.Command{
		Use:               "list",
		Short:             "List the deletions that need a decision",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              list,
		Long:              "List each deleted tag with the digest that it has elsewhere, the site, and the time.",
		Example:           "  fanoutctl deletions list\n  fanoutctl deletions list -o json",
	}

	for _, sub := range []*cobra.Command{listCommand, a.allowDeletionsCommand(&group)} {
		sub.Flags().StringVar(&group, "group", "", "group whose changed subscription waits")
		_ = sub.RegisterFlagCompletionFunc("group", a.completeGroups) // This fails only for a flag that does not exist.
		cmd.AddCommand(sub)
	}

	cmd.AddCommand(a.decideDeletionsCommand("restore", "Restore the tags in the registry they were deleted from",
		`Restore the tags in the registry they were deleted from, with the images that the catalog has for
them.

--all restores the deletions that are held, and the tags that one registry of headquarters has lost,
for example by a restore of its database. "fanoutctl deletions list" marks both.`,
		func(ctx context.Context, c *client.Client, refs []string, all bool) (*view.Settled, error) {
			r, err := client.Call(ctx, c.RestoreDeletions, &adminv1.RestoreDeletionsRequest{Refs: refs, All: all})
			return &view.Settled{Settled: r.GetSettled(), What: "will be restored"}, err
		}))
	return cmd
}

// allowDeletionsCommand returns the command "deletions allow". group points to the value of its flag --group.
func (a *app) allowDeletionsCommand(group *string) *cobra.Command {
	allow := a.decideDeletionsCommand("allow", "Delete the tags at every site",
		`Delete the tags at every site, as with "fanoutctl unpublish". Within holds.duration, "fanoutctl undo"
restores a tag. --all selects only the deletions that are held, so name the tags that are lost.

With --group, or with --all at an agent below headquarters, allow the changed subscription of that
group. Only its sites remove tags then.

With --group and names or patterns of repositories, remove the tags that stayed in that group when
the repositories left its subscription. Tags that were pushed at its sites stay.`,
		func(ctx context.Context, c *client.Client, refs []string, all bool) (*view.Settled, error) {
			// Never set All together with Group. An older agent ignores Group, and would then allow all
			// deletions at headquarters.
			req := &adminv1.AllowDeletionsRequest{Refs: refs, All: all && *group == "", Group: *group}
			r, err := client.Call(ctx, c.AllowDeletions, req)

			outcome := "deleted at every site"
			// With a group, refs names repositories that have left the group's subscription, and the agent has
			// removed their tags. With a group alone, the agent has allowed the changed subscription.
			if r.GetGroup() != "" && len(refs) > 0 {
				outcome = "removed at " + r.GetGroup()
				fmt.Fprintln(a.stderr, "Warning: the images can still be pulled by their digests until the registries collect them, and no\n"+
					"purge will report that. If one has leaked, let the group get the repository again until the purge is done.")
			} else if r.GetGroup() != "" {
				outcome = "will be removed at " + r.GetGroup()
			}

			return &view.Settled{Settled: r.GetSettled(), Changed: r.GetChanged(), What: outcome},
				cmp.Or(err, checkGroupSupport(*group, r.GetGroup()))
		})

	allow.Example += "\n  fanoutctl deletions allow --group hq/guangdong 'tools/**'"
	return allow
}

// checkGroupSupport returns an error if a request named a group and the response does not. That means that the
// agent is too old for --group and has ignored it.
func checkGroupSupport(requested, answered string) error {
	if requested != "" && answered == "" {
		return errors.New("the agent is too old for --group; upgrade it, or ask an agent of " + requested)
	}
	return nil
}

// decideDeletionsFunc asks the agent to allow or to revert the deletions of refs, or of all tags that wait for a
// decision.
type decideDeletionsFunc func(ctx context.Context, c *client.Client, refs []string, all bool) (*view.Settled, error)

// decideDeletionsCommand builds the command "deletions allow" or "deletions restore". The two take the same
// arguments, and differ in their help and in the call that decide makes.
func (a *app) decideDeletionsCommand(name, short, long string, decide decideDeletionsFunc) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:               name + " REF… | --all",
		Short:             short,
		Long:              long,
		ValidArgsFunction: a.completeRefs(0 /* maxArgs */),
		Example:           "  fanoutctl deletions " + name + " team/app:1.4\n  fanoutctl deletions " + name + " --all",
		Args: func(cmd *cobra.Command, given []string) error {
			group, _ := cmd.Flags().GetString("group") // Only "deletions allow" has this flag.
			isRef := func(text string) bool { return strings.ContainsAny(text, ":@") }
			if group != "" && slices.ContainsFunc(given, isRef) {
				return errors.New("a subscription is allowed as a whole; give no refs with --group, or only repositories")
			}
			if group != "" {
				return nil
			}

			// Exactly one of --all and a list of refs is required.
			if all == (len(given) > 0) {
				return errors.New("give one or more refs, or --all")
			}
			for _, text := range given {
				if err := requireTaggedRef(cmd, []string{text}); err != nil {
					return err
				}
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, given []string) error {
			var refs []string
			group, _ := cmd.Flags().GetString("group")
			for _, text := range given {
				// With --group, the arguments are names or patterns of repositories, not refs.
				if group != "" {
					refs = append(refs, text)
					continue
				}
				ref, err := parseRef(text)
				if err != nil {
					return err
				}
				refs = append(refs, ref)
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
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
