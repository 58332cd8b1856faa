package main

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/pkg/identity"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// learnTimeout limits the extra call that the first command at an address makes to find out which site owns
// the address.
const learnTimeout = 2 * time.Second

// peer tracks the identity of the agent at one remote address, as SSH does with its known hosts. The agent must be
// the same one as in earlier commands. If the address belongs to a load balancer, it may be any member of the same
// group.
type peer struct {
	// known is the user's file that records which agent has answered at each address.
	known userconf.Known
	addr  string
	// lastID is the identity of the agent that answered last. It is nil until an agent has answered.
	lastID atomic.Pointer[identity.ID]
}

// peers has a peer for each configured address that is not on this machine.
type peers map[client.Address]*peer

func newPeers(known userconf.Known, servers client.Addresses) peers {
	all := peers{}
	for _, addr := range servers {
		// Loopback addresses are not tracked, because an SSH tunnel may lead to another agent each time.
		if !addr.IsLoopback() {
			all[addr] = &peer{known: known, addr: addr.HostPort}
		}
	}
	return all
}

// allow returns an error if another agent than id has answered at addr before. The client calls allow before
// it sends any request to the agent.
func (all peers) allow(addr client.Address, id identity.ID) error {
	p := all[addr]
	if p == nil {
		return nil // The address is not tracked.
	}
	p.lastID.Store(&id)
	return p.known.Check(p.addr, id.Group, id.Site)
}

// learn records whether the address that c uses belongs to one site, or to a load balancer in front of its
// group. To tell them apart, it asks the agent for its own address. It does nothing if the answer is already
// recorded. It ignores errors, so the next command tries again.
func (all peers) learn(ctx context.Context, c *client.Client) {
	p := all[c.Server()]
	if p == nil {
		return // The address is not tracked.
	}
	hasAnswered := p.lastID.Load() != nil
	if !hasAnswered || p.known.IsComplete(p.addr) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, learnTimeout)
	defer cancel()
	v, err := c.Version(ctx, &adminv1.VersionRequest{})
	if err != nil {
		return
	}

	// The call may have opened a new connection, so read the identity only now. The reported address counts
	// only if it comes from the site with that identity.
	id := p.lastID.Load()
	if v.GetSite() == id.Site {
		p.known.Learn(p.addr, id.Group, id.Site, v.GetFabricAddress())
	}
}
