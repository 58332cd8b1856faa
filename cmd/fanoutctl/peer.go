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

// peer is the agent at an address of another machine. It must be the same one as before, or another member of its
// group if the address is that of a balancer.
type peer struct {
	known  userconf.Known
	addr   string
	lastID atomic.Pointer[identity.ID] // who answered last
}

// peers has a peer for each configured address that is not on this machine.
type peers map[client.Address]*peer

func newPeers(known userconf.Known, servers client.Addresses) peers {
	all := peers{}
	for _, addr := range servers {
		// Loopback addresses are not tracked, because an SSH tunnel may lead to another agent each time.
		if !addr.Loopback() {
			all[addr] = &peer{known: known, addr: addr.HostPort}
		}
	}
	return all
}

// allow returns an error if the agent with the identity id is not the one that has answered at addr before.
// The client calls it before it sends any request to that agent.
func (all peers) allow(addr client.Address, id identity.ID) error {
	p := all[addr]
	if p == nil {
		return nil
	}
	p.lastID.Store(&id)
	return p.known.Check(p.addr, id.Group, id.Site)
}

// learn records whether the address that c uses belongs to one site, or to a load balancer in front of its
// group. It does nothing if that is already recorded. It ignores errors, so the next command tries again.
func (all peers) learn(ctx context.Context, c *client.Client) {
	p := all[c.Server()]
	if p == nil || p.lastID.Load() == nil || p.known.Complete(p.addr) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, learnTimeout)
	defer cancel()
	v, err := c.Version(ctx, &adminv1.VersionRequest{})
	if id := p.lastID.Load(); err == nil && v.GetSite() == id.Site {
		p.known.Learn(p.addr, id.Group, id.Site, v.GetFabricAddress())
	}
}
