package agent

import (
	"net"
	"slices"

	"google.golang.org/grpc/stats"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/traffic"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/tree"
)

// openPeers prepares the connections to other agents, and the meter that counts their bytes.
func (a *Agent) openPeers() (err error) {
	if a.meter, err = traffic.OpenMeter(a.env, a.Store.Store, a.Logger); err != nil {
		return err
	}

	countBytes := func(addr string, conn net.Conn) net.Conn {
		if a.Config.Headquarters() {
			return conn // Headquarters has no link to a parent, so there is nothing to measure.
		}
		return a.meter.Count(conn, func() bool { return a.isMemberAddress(addr) })
	}
	a.Peers = peers.NewPeers(a.env, a.Identity, a.Config.Group, a.statsHandlerFor, countBytes)
	return nil
}

// statsHandlerFor returns the gRPC stats handler that counts the messages exchanged with the agent at addr.
// They count as traffic within the group if that agent is a member, and otherwise as traffic with the parent.
func (a *Agent) statsHandlerFor(addr string) stats.Handler {
	return a.Counts.Links.Through(a.Config.Group, func() string {
		if a.isMemberAddress(addr) {
			return peers.LinkMember
		}
		return peers.LinkParent
	})
}

// isMemberAddress reports whether addr is the fabric address of a member of this site's group.
func (a *Agent) isMemberAddress(addr string) bool {
	roster := a.Node.Roster()
	// RootAddr is the address of the group's leader.
	if addr == roster.RootAddr {
		return true
	}
	if slices.ContainsFunc(roster.Members, func(p tree.Peer) bool { return p.Addr == addr }) {
		return true
	}

	hasAddress := func(m *catalogv1.Member) bool { return m.GetFabricAddress() == addr }
	return slices.ContainsFunc(a.Node.Catalog().Members(), hasAddress)
}
