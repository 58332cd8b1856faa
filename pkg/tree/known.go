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

// This file fills the node's book of addresses. Package known has the model.

func openKnownAddresses(cfg *Config) *known.Book {
	path := filepath.Join(cmp.Or(cfg.PeersDir, cfg.DataDir), "peers-"+cfg.Site+".json") // sites may share PeersDir
	return known.Open(path, known.Config{
		Group:     cfg.Group,
		Parents:   cfg.Parents,
		Fallbacks: cfg.FallbackParents,
		Members:   slices.Sorted(maps.Keys(cfg.Members)),
	})
}

// Above returns the configured and the learned addresses of the groups above. It needs no root.
func (n *Node) Above() known.Above {
	above := n.known.Above()
	if roster := n.currentRoster(); roster.GetParent() != "" {
		for _, m := range roster.GetParents() {
			above.InUse = append(above.InUse, m.GetFabricAddress())
		}
	}
	return above
}

// StoredAddresses returns the fabric addresses of the other members and of the groups above, as a site last knew them.
// It is for a site whose node can't start, and does not need the raft log.
func StoredAddresses(cfg Config) (members, above []string) {
	return readServers(cfg.DataDir).Fabric, openKnownAddresses(&cfg).Above().InOrder()
}

// saveKnownAddresses writes the book after each change, until ctx ends.
func (n *Node) saveKnownAddresses(ctx context.Context) {
	for failing := false; ctx.Err() == nil; {
		var retry <-chan time.Time
		if failing {
			retry = time.After(n.cfg.Timeouts.Backoff)
		}
		select {
		case <-ctx.Done():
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

// parentMembers returns what children are told about the members of this group, and of its parent.
func (l *leadership) parentMembers() *treev1.Parents {
	var all []string
	for _, m := range l.node.Catalog().Members() {
		if !isWildcard(m.GetFabricAddress()) { // also skips a member that has never run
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

// learnFromParent stores what the group to which this root is attached has told it.
func (n *Node) learnFromParent(role known.Role, reported *treev1.Parents) {
	n.known.Learn(role, reported.GetAll().GetGroup(), reported.GetAll().GetAddresses())
	if role == known.Parent {
		n.known.Learn(known.Fallback, reported.GetAbove().GetGroup(), reported.GetAbove().GetAddresses())
	}
}

// routesTo returns what the other members are told about a group above.
func (n *Node) routesTo(role known.Role) *treev1.GroupAddresses {
	addrs := n.known.Addresses(role)
	return groupAddresses(addrs.Group, addrs.Routes)
}

// learnFromLeader stores what the root knows. A root that is not attached may know less than this member does.
func (n *Node) learnFromLeader(roster *treev1.Roster) {
	learn := func(role known.Role, reported *treev1.GroupAddresses) {
		if roster.GetParent() != "" || n.known.Addresses(role).Group == "" {
			n.known.Learn(role, reported.GetGroup(), reported.GetAddresses())
		}
	}
	learn(known.Parent, roster.GetKnownParents())
	learn(known.Fallback, roster.GetKnownFallbacks())
}

func groupAddresses(group string, addrs []string) *treev1.GroupAddresses {
	if len(addrs) == 0 {
		return nil
	}
	return &treev1.GroupAddresses{Group: group, Addresses: addrs}
}

func checkGroupAddresses(groups ...*treev1.GroupAddresses) error {
	for _, g := range groups {
		validText := message.ValidText(g.GetGroup()) && message.ValidText(g.GetAddresses()...)
		if !validText || len(g.GetAddresses()) > maxParents {
			return message.Errorf("malformed parents")
		}
	}
	return nil
}
