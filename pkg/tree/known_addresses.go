package tree

import (
	"cmp"
	"context"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A node remembers the addresses of other agents in a file, so that it finds its group and its parents even if
// its configuration is out of date. This file fills and saves that list, a known.Book.
//
// The leader learns the addresses from its parent, and passes them to the other members in the roster, its
// description of the group. The parent reports the fabric addresses that its members advertise for calls from
// other agents. A route is the address at which this group really reaches such a member, for example through a
// forwarded port. A fallback parent is a group higher up, to which the group attaches while its parent is down.

// openKnownAddresses opens this site's file of known addresses.
func openKnownAddresses(cfg *Config) *known.Book {
	// The name includes the site, because several sites may share PeersDir.
	path := filepath.Join(cmp.Or(cfg.PeersDir, cfg.DataDir), "peers-"+cfg.Site+".json")
	return known.Open(path, known.Config{
		Group:     cfg.Group,
		Parents:   cfg.Parents,
		Fallbacks: cfg.FallbackParents,
		Members:   slices.Sorted(maps.Keys(cfg.Members)),
	})
}

// Above returns the configured and the learned addresses of the groups above. While the group is attached, the
// result also has the addresses that are in use. Above does not need a leader.
func (n *Node) Above() known.Above {
	above := n.known.Above()
	if roster := n.currentRoster(); rosterShowsAttached(roster) {
		for _, m := range roster.GetParents() {
			above.InUse = append(above.InUse, m.GetFabricAddress())
		}
	}
	return above
}

// rosterShowsAttached reports whether the group's leader is attached to a parent. Only then does its roster name one.
func rosterShowsAttached(roster *treev1.Roster) bool { return roster.GetParent() != "" }

// StoredAddresses returns the fabric addresses of the other members and of the groups above, as a site has
// last stored them. It is for a site whose node can't start, so it does not need the raft log.
func StoredAddresses(cfg Config) (members, above []string) {
	return readServers(cfg.DataDir).Fabric, openKnownAddresses(&cfg).Above().InOrder()
}

// saveKnownAddresses writes the known addresses to their file after each change, until ctx ends. It retries a
// write that has failed, and logs only the first failure in a row.
func (n *Node) saveKnownAddresses(ctx context.Context) {
	failing := false
	for ctx.Err() == nil {
		var retry <-chan time.Time
		if failing {
			retry = time.After(n.cfg.Timeouts.Backoff)
		}
		select {
		case <-ctx.Done(): // save once more before the loop ends
		case <-n.known.Changed():
		case <-retry:
		}

		err := n.known.Save()
		if err != nil && !failing {
			n.log.Warn("the addresses of other agents were not stored", "error", err)
		}
		failing = err != nil
	}
}

// parentMembers returns the message that describes this group to its children. It has the members from which
// they can fetch content, the addresses of all members, and the addresses of this group's own parent.
func (l *leadership) parentMembers() *treev1.Parents {
	var all []string
	for _, m := range l.node.Catalog().Members() {
		// Nobody can dial a wildcard address. The empty address of a member that has never run counts as one.
		if !isWildcard(m.GetFabricAddress()) {
			all = append(all, m.GetFabricAddress())
		}
	}

	above := l.node.known.Addresses(known.Parent)
	return &treev1.Parents{
		Members: l.roster.Load().GetMembers(),
		All:     groupAddresses(l.node.cfg.Group, all),
		Above:   groupAddresses(above.Group, above.Advertised),
	}
}

// learnFromParent stores the addresses that a group above has reported on this leader's stream. role says
// whether that group is the parent or a fallback parent. The parent also reports its own parent, which is this
// group's fallback parent.
func (n *Node) learnFromParent(role known.Role, reported *treev1.Parents) {
	n.known.Learn(role, reported.GetAll().GetGroup(), reported.GetAll().GetAddresses())
	if role == known.Parent {
		n.known.Learn(known.Fallback, reported.GetAbove().GetGroup(), reported.GetAbove().GetAddresses())
	}
}

// routesTo returns the addresses at which this leader reaches a group above. The roster passes them to the
// other members.
func (n *Node) routesTo(role known.Role) *treev1.GroupAddresses {
	addrs := n.known.Addresses(role)
	return groupAddresses(addrs.Group, addrs.Routes)
}

// learnFromLeader stores the addresses of the groups above that the leader has sent in a roster. A leader that is
// not attached may know fewer addresses than this member, so its addresses replace none that were learned before.
func (n *Node) learnFromLeader(roster *treev1.Roster) {
	learn := func(role known.Role, reported *treev1.GroupAddresses) {
		if rosterShowsAttached(roster) || !n.hasLearnedAddresses(role) {
			n.known.Learn(role, reported.GetGroup(), reported.GetAddresses())
		}
	}
	learn(known.Parent, roster.GetKnownParents())
	learn(known.Fallback, roster.GetKnownFallbacks())
}

// hasLearnedAddresses reports whether this member has learned of a group above that has the given role.
func (n *Node) hasLearnedAddresses(role known.Role) bool { return n.known.Addresses(role).Group != "" }

// groupAddresses returns the message with the addresses of a group, or nil if there are none.
func groupAddresses(group string, addrs []string) *treev1.GroupAddresses {
	if len(addrs) == 0 {
		return nil
	}
	return &treev1.GroupAddresses{Group: group, Addresses: addrs}
}

// checkGroupAddresses returns an error if a received list of addresses is too long or malformed.
func checkGroupAddresses(groups ...*treev1.GroupAddresses) error {
	for _, g := range groups {
		validText := message.ValidText(g.GetGroup()) && message.ValidText(g.GetAddresses()...)
		if !validText || len(g.GetAddresses()) > maxParents {
			return message.Errorf("malformed parents")
		}
	}
	return nil
}
