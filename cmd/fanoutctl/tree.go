package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) treeCommand() *cobra.Command {
	var watch bool
	// displayed is the tree together with the flags that select which parts are printed.
	var displayed view.Picture
	cmd := &cobra.Command{
		Use:   "tree [GROUP]",
		Short: "Show groups and sites: state, lag, rate and last contact",
		Long: `Show all groups that the agent knows and their sites, or only GROUP and the groups below it. If you
may view only your own region, that is the default.

The table marks the leader of each group with "(root)".

States: synced, syncing, behind, degraded, conflict, unreachable, witness, unknown. A healthy
group above an unhealthy one shows both: "synced, below: unreachable".

LAG is the number of missing catalog revisions, and how long the oldest missing one has been
missing. ETA is estimated from the current rate. REASON also warns about certificates that expire
soon and disks that are nearly full; --wide always shows certificates and disks.

In a large tree, --depth limits the number of levels, and --unhealthy shows only what needs
attention. Sites that are syncing, or behind for less than a minute, count as healthy; sites with
a warning don't. Hidden subtrees are summarized in one line. On a terminal, a table of more than
30 rows shows the groups with a problem first, each below its parents, and hides healthy subtrees;
--all shows them. JSON and YAML output is always complete.

With --watch, a terminal shows the current table; otherwise the command prints a new table or
document for each change. It continues when the agent restarts and ends with Ctrl-C, or with exit
code 0 after --timeout.

A note below the table says if this group or one above it is disconnected from its parent, so that
newer revisions may be missing here. If the agent's group has no leader, the table shows only what
this agent knows itself, and the exit code is 1.`,
		Example: `  fanoutctl tree
  fanoutctl tree hq/guangdong --watch
  fanoutctl tree --unhealthy
  fanoutctl tree -o json | jq '.groups[].members[] | select(.state != "synced")'`,
		Args:              argsBetween(0, 1, "at most one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			if displayed.Depth < 0 {
				return wrongUsage(fmt.Sprintf("--depth %d is negative: use a number of levels, such as 2, or 0 for all", displayed.Depth), "")
			}

			group := strings.Join(args, "") // There is at most one argument.
			return a.streamTree(cmd.Context(), group, watch, func(tree view.Tree) (document, error) {
				displayed.Tree = tree
				return displayed, nil
			})
		},
	}

	f := cmd.Flags()
	f.BoolVarP(&watch, "watch", "w", false, "keep running and show changes")
	f.IntVar(&displayed.Depth, "depth", 0, "number of levels to show; 0 means all")
	f.BoolVar(&displayed.Unhealthy, "unhealthy", false, "show only what needs attention")
	f.BoolVar(&displayed.Wide, "wide", false, "also show registries, disks, certificates and versions")
	a.addFoldFlag(cmd, "show healthy subtrees in a large tree too")
	return cmd
}

// streamTree prints a document about a group and the groups below it, once or as a watch. If group is empty, it
// covers all groups that the user may view. documentOf builds the document from the tree. If it returns an error,
// too, the document is still printed, unless it is nil.
func (a *app) streamTree(ctx context.Context, group string, watch bool, documentOf func(view.Tree) (document, error)) error {
	req := &adminv1.TreeRequest{Group: group, Watch: watch}
	printedNote := false
	return a.streamDocuments(ctx, watch, func(ctx context.Context, c *client.Client, show func(document) error) error {
		showTree := func(r *adminv1.TreeResponse) error {
			tree := view.TreeOf(r)

			// If the user has asked for a group above the agent's own, print a note once: the agent can't
			// report on that group.
			groups := tree.Groups
			startsBelowRequest := len(groups) > 0 && strings.HasPrefix(groups[0].Group, req.GetGroup()+"/")
			if startsBelowRequest && !printedNote {
				printedNote = true
				fmt.Fprintf(a.stderr, "This agent only knows %s and the groups below it. To see all of %s, "+
					"connect to an agent of %[2]s.\n", screen.Clean(groups[0].Group), screen.Clean(req.GetGroup()))
			}

			doc, err := documentOf(tree)
			if doc != nil {
				err = errors.Join(show(doc), err)
			}
			noLeaderReason := r.GetNoRoot()
			return errors.Join(err, partialAnswerError(watch, noLeaderReason))
		}

		// If no group is given and the user may view only one region, retryInRegion asks for that region.
		return retryInRegion(ctx, c, &req.Group, func() error {
			return client.ReceiveEach(ctx, silenceLimit(watch), c.Tree, req, showTree)
		})
	})
}

// unlimitedArgs is the maximum for commands that take any number of arguments.
const unlimitedArgs = math.MaxInt
