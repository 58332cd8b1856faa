package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// maxUnreachedNamed is the largest number of groups that warnOfUnreached lists by name.
const maxUnreachedNamed = 5

// warnOfUnreached prints a warning about the groups that a freeze or a thaw can't reach now, because they are
// not connected to the group that req names.
func (a *app) warnOfUnreached(ctx context.Context, c *client.Client, req *adminv1.SetFreezeRequest) {
	meanwhile := "Until then, tags can still change there. A group that uses a fallback parent needs its own freeze."
	if req.GetThaw() {
		meanwhile = "Until then, an earlier freeze still applies there."
	}

	subtree := &adminv1.TreeRequest{Group: strings.TrimRight(req.GetGroup(), "/")}
	// The freeze or thaw has already been stored, so the command succeeds even if the tree can't be read.
	tree, _ := client.ReceiveOne(ctx, c.Tree, subtree)
	if groups := detachedGroups(tree.GetGroups()); len(groups) > 0 {
		fmt.Fprintf(a.stderr, "Warning: %s will learn of this only when connected to %s again.\n%s\n",
			view.Clean(phrase.List(groups, maxUnreachedNamed)), view.Clean(subtree.GetGroup()), meanwhile)
	}
}

// detachedGroups returns the groups of a subtree that are not connected to its top group. Such a group is
// offline, or is below a detached group, or uses a fallback parent outside the subtree. A fallback parent is a
// group higher up, to which a group connects while its own parent is down.
//
// subtree must begin with the top group, and list parents before their children.
func detachedGroups(subtree []*adminv1.TreeGroup) (detached []string) {
	if len(subtree) == 0 {
		return nil
	}

	top := subtree[0]
	connected := map[string]bool{top.GetGroup(): true}
	for _, g := range subtree[1:] {
		isOnline := states.OfSite(g) != states.Unreachable
		// GetParent is the group that g is attached to now, which may be a fallback parent.
		if isOnline && connected[g.GetParent()] {
			connected[g.GetGroup()] = true
		} else {
			detached = append(detached, g.GetGroup())
		}
	}
	return detached
}
