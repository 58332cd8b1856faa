package main

import (
	"context"
	"errors"
	"fmt"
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
	list := func(cmd *cobra.Command, _ []string) error { return a.listDeletions(cmd.Context(), group) }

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

	a.addDeletionsGroupFlag(listCommand, &group)

	cmd.AddCommand(listCommand, a.allowDeletionsCommand(), a.restoreDeletionsCommand())
	return cmd
}

// addDeletionsGroupFlag adds the flag --group to cmd.
func (a *app) addDeletionsGroupFlag(cmd *cobra.Command, group *string) {
	cmd.Flags().StringVar(group, "group", "", "group whose changed subscription waits")
	_ = cmd.RegisterFlagCompletionFunc("group", a.completeGroups) // This fails only for a flag that does not exist.
}

// listDeletions fetches all pages of the deletions that wait for a decision, and prints them.
func (a *app) listDeletions(ctx context.Context, group string) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		all := &adminv1.DeletionsResponse{}
		after := ""
		for {
			req := &adminv1.DeletionsRequest{Limit: deletionsPageSize, After: after, Group: group}
			// For a user who may view only one group and those below it, callInRegion sets an empty req.Group
			// to that group.
			page, err := callInRegion(ctx, c, c.Deletions, req, &req.Group)
			if err != nil {
				return err
			}
			if err := checkGroupSupport(req.GetGroup(), page.GetGroup()); err != nil {
				return err
			}

			all.Group = page.GetGroup()
			all.Subscriptions = page.GetSubscriptions()
			all.Deletions = append(all.Deletions, page.GetDeletions()...)
			if page.GetNext() == "" {
				return a.print(view.DeletionsOf(all))
			}
			after = page.GetNext()
		}
	})
}

func (a *app) restoreDeletionsCommand() *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "restore REF… | --all",
		Short: "Restore the tags in the registry they were deleted from",
		Long: `Restore the tags in the registry they were deleted from, with the images that the catalog has for
them.

--all restores the deletions that are held, and the tags that one registry of headquarters has lost,
for example by a restore of its database. "fanoutctl deletions list" marks both.`,
		Example: "  fanoutctl deletions restore team/app:1.4\n  fanoutctl deletions restore --all",
		Args: func(cmd *cobra.Command, args []string) error {
			return requireRefsOrAll(cmd, args, all)
		},
		ValidArgsFunction: a.completeRefs(0 /* maxArgs */),
		RunE: func(cmd *cobra.Command, args []string) error {
			refs, err := parseDeletedRefs(args)
			if err != nil {
				return err
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := client.Call(ctx, c.RestoreDeletions, &adminv1.RestoreDeletionsRequest{Refs: refs, All: all})
				if err != nil {
					return err
				}
				return a.print(view.Settled{SchemaVersion: view.SchemaVersion, Settled: r.GetSettled(), What: "will be restored"})
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "all deletions that need a decision")
	return cmd
}

func (a *app) allowDeletionsCommand() *cobra.Command {
	var all bool
	var group string
	cmd := &cobra.Command{
		Use:   "allow REF… | --all",
		Short: "Delete the tags at every site",
		Long: `Delete the tags at every site, as with "fanoutctl unpublish". Within holds.duration, "fanoutctl undo"
restores a tag. --all selects only the deletions that are held, so name the tags that are lost.

With --group, or with --all at an agent below headquarters, allow the changed subscription of that
group. Only its sites remove tags then.

With --group and names or patterns of repositories, remove the tags that stayed in that group when
the repositories left its subscription. Tags that were pushed at its sites stay.`,
		Example: "  fanoutctl deletions allow team/app:1.4\n  fanoutctl deletions allow --all" +
			"\n  fanoutctl deletions allow --group hq/guangdong 'tools/**'",
		Args: func(cmd *cobra.Command, args []string) error {
			if group != "" {
				return requireOnlyRepositories(args)
			}
			return requireRefsOrAll(cmd, args, all)
		},
		ValidArgsFunction: a.completeRefs(0 /* maxArgs */),
		RunE: func(cmd *cobra.Command, args []string) error {
			if group != "" {
				// With a group, Refs holds names or patterns of repositories. All must stay unset: an older
				// agent ignores Group, and would then allow all deletions at headquarters.
				return a.allowDeletions(cmd.Context(), &adminv1.AllowDeletionsRequest{Group: group, Refs: args})
			}

			refs, err := parseDeletedRefs(args)
			if err != nil {
				return err
			}
			return a.allowDeletions(cmd.Context(), &adminv1.AllowDeletionsRequest{Refs: refs, All: all})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "all deletions that need a decision")
	a.addDeletionsGroupFlag(cmd, &group)
	return cmd
}

// allowDeletions sends req, and prints what happens to the tags.
func (a *app) allowDeletions(ctx context.Context, req *adminv1.AllowDeletionsRequest) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := client.Call(ctx, c.AllowDeletions, req)
		if err != nil {
			return err
		}
		if err := checkGroupSupport(req.GetGroup(), r.GetGroup()); err != nil {
			return err
		}

		doc := view.Settled{SchemaVersion: view.SchemaVersion, Settled: r.GetSettled(), Changed: r.GetChanged()}
		switch {
		case r.GetGroup() == "":
			doc.What = "deleted at every site"
		case len(req.GetRefs()) == 0:
			// The agent has allowed the changed subscription of the group.
			doc.What = "will be removed at " + r.GetGroup()
		default:
			// The agent has removed the tags of the named repositories, which have left the subscription.
			doc.What = "removed at " + r.GetGroup()
			fmt.Fprintln(a.stderr, "Warning: the images can still be pulled by their digests until the registries collect them, and no\n"+
				"purge will report that. If one has leaked, let the group get the repository again until the purge is done.")
		}
		return a.print(doc)
	})
}

// checkGroupSupport returns an error if a request named a group and the response does not. That means that the
// agent is too old for --group and has ignored it.
func checkGroupSupport(requested, answered string) error {
	if requested != "" && answered == "" {
		return errors.New("the agent is too old for --group; upgrade it, or ask an agent of " + requested)
	}
	return nil
}

// requireRefsOrAll requires either refs with tags, or the flag --all, but not both.
func requireRefsOrAll(cmd *cobra.Command, args []string, all bool) error {
	hasRefs := len(args) > 0
	if hasRefs == all {
		return errors.New("give one or more refs, or --all")
	}
	for _, arg := range args {
		if err := requireTaggedRef(cmd, []string{arg}); err != nil {
			return err
		}
	}
	return nil
}

// requireOnlyRepositories returns an error if an argument has a tag or a digest.
func requireOnlyRepositories(args []string) error {
	for _, arg := range args {
		if strings.ContainsAny(arg, ":@") {
			return errors.New("a subscription is allowed as a whole; give no refs with --group, or only repositories")
		}
	}
	return nil
}

// parseDeletedRefs parses the arguments that name deleted tags.
func parseDeletedRefs(args []string) ([]string, error) {
	var refs []string
	for _, arg := range args {
		ref, err := parseRef(arg)
		if err != nil {
			return nil, err
		}
		refs = append(refs, ref)
	}
	return refs, nil
}
