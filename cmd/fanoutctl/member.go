package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) memberCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "member",
		Short: "Manage the members of the agent's group",
		Long: `Manage the raft members of the agent's group. You can ask any member; it forwards changes to the
leader.`,
		Example: `  fanoutctl member list
  fanoutctl member add gd-d 127.0.0.1:7401
  fanoutctl --server unix:/run/fanoutd/fanoutd.sock member list -o yaml`,
	}, a.memberListCommand(), a.memberAddCommand(), a.memberRemoveCommand(), a.memberLeadCommand())
}

func (a *app) memberListCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List the members: role, vote, state and addresses",
		Long: `List the raft members of the agent's group: which one is the leader, which ones have a vote, and
their addresses. Tables and JSON print the leader as "root". A member is pending until its agent
joins, and gets its vote when it has caught up.`,
		Example:           `  fanoutctl member list`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.callAndPrint(cmd.Context(), func(ctx context.Context, c *client.Client) (document, error) {
				// For a user who may view only one region, callInRegion retries with that region in req.Group.
				req := &adminv1.MembersRequest{}
				r, err := callInRegion(ctx, c, c.Members, req, &req.Group)
				return view.MembersOf(r), err
			})
		},
	}
}

func (a *app) memberAddCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "add SITE RAFT-ADDRESS",
		Short: "Add a site to the group",
		Long: `Add SITE, whose agent has RAFT-ADDRESS (HOST:PORT) as its raft.advertise, to the agent's group.
Then start that agent with an empty dataDir and a configuration in which raft.members lists itself
and at least one current member. You don't have to change the configuration of the other members.
The new member gets its vote when it has caught up.

You don't need this command to replace a dead machine by one with the same name and address.`,
		Example: `  fanoutctl member add gd-d 127.0.0.1:7401
  fanoutctl member list`,
		Args:              argsBetween(2, 2, "SITE and RAFT-ADDRESS"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.callAndPrint(cmd.Context(), func(ctx context.Context, c *client.Client) (document, error) {
				r, err := client.Call(ctx, c.AddMember, &adminv1.AddMemberRequest{Site: args[0], RaftAddress: args[1]})
				return view.MemberAdded{SchemaVersion: view.SchemaVersion, Member: view.MemberInfoOf(r.GetMember())}, err
			})
		},
	}
}

func (a *app) memberRemoveCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "remove SITE",
		Aliases: []string{"rm"},
		Short:   "Remove a site from the group",
		Long: `Remove SITE from the agent's group permanently. Its agent can't join again, even if configuration
files still list it, until you add it with "fanoutctl member add". Its registry keeps serving what
it has. A leader transfers leadership before it is removed.

The command fails for the last member, and if too few of the remaining members are reachable to
form a majority. You can remove a dead member as long as a majority of all members, including the
dead one, is up.`,
		Example:           `  fanoutctl member remove gd-c`,
		Args:              argsBetween(1, 1, "one SITE"),
		ValidArgsFunction: a.completeMembers,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.callAndPrint(cmd.Context(), func(ctx context.Context, c *client.Client) (document, error) {
				// Collect the warnings before the removal. It can change the leader, and a new leader does not
				// know yet which groups are unreachable.
				childWarnings := unreachableChildWarnings(ctx, c)
				r, err := client.Call(ctx, c.RemoveMember, &adminv1.RemoveMemberRequest{Site: args[0]})
				if err != nil {
					return nil, err
				}
				a.printWarnings(append(r.GetWarnings(), childWarnings...))
				return view.MemberRemoved{SchemaVersion: view.SchemaVersion, Site: args[0]}, nil
			})
		},
	}
}

// unreachableChildWarnings returns a warning about the unreachable children of the agent's group, or nil if
// there are none. Such a child misses the change of members. If all members that the child knows are removed,
// it can't find its parent again.
func unreachableChildWarnings(ctx context.Context, c *client.Client) []string {
	const maxNamed = 10
	tree, err := client.ReceiveOne(ctx, c.Tree, &adminv1.TreeRequest{})
	groups := tree.GetGroups()
	if err != nil || len(groups) == 0 {
		return nil // The removal does not depend on the tree, and reports its own errors.
	}

	ownGroup := groups[0].GetGroup() // the tree starts at the agent's group
	var unreachable []string
	for _, g := range groups {
		isChild := grouppath.Parent(g.GetGroup()) == ownGroup
		if isChild && areAllUnreachable(g.GetMembers()) {
			unreachable = append(unreachable, g.GetGroup())
		}
	}

	if len(unreachable) == 0 {
		return nil
	}
	return []string{"these groups are unreachable, and can't learn the current members: " + phrase.List(unreachable, maxNamed) +
		"; if one has been away since before the remaining members joined, add their addresses to its fabric.parents"}
}

func areAllUnreachable(members []*adminv1.TreeMember) bool {
	for _, m := range members {
		if m.GetState() != string(states.Unreachable) {
			return false
		}
	}
	return true
}

func (a *app) memberLeadCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "lead [SITE]",
		Short: "Transfer leadership to another member",
		Long: `Make SITE the leader of the agent's group. Without SITE, any other suitable member is chosen: one
that has a vote and a working registry. The command returns when the new leader has taken over. A witness
leads only while no member has a working registry.`,
		Example: `  fanoutctl member lead gd-b
  fanoutctl member lead`,
		Args:              argsBetween(0, 1, "at most one SITE"),
		ValidArgsFunction: a.completeMembers,
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &adminv1.LeadRequest{}
			if len(args) > 0 {
				req.Site = args[0]
			}
			return a.callAndPrint(cmd.Context(), func(ctx context.Context, c *client.Client) (document, error) {
				r, err := client.Call(ctx, c.Lead, req)
				return view.Lead{SchemaVersion: view.SchemaVersion, Site: r.GetSite()}, err
			})
		},
	}
}

// callAndPrint connects to the agent, runs call, and prints the document that it returns.
func (a *app) callAndPrint(ctx context.Context, call func(context.Context, *client.Client) (document, error)) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		doc, err := call(ctx, c)
		if err != nil {
			return err
		}
		return a.print(doc)
	})
}

// completeMembers completes the first argument with the members of the agent's group.
func (a *app) completeMembers(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, noFiles
	}

	var sites []string
	a.withCompletionClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
		r, err := c.Members(ctx, &adminv1.MembersRequest{})
		for _, m := range r.GetMembers() {
			sites = append(sites, m.GetSite())
		}
		return err
	})
	return withPrefix(sites, prefix), noFiles
}
