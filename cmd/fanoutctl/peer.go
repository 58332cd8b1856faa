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

// learnTimeout is how long the first command at an address may take longer, to find out whose address that is.
const learnTimeout = 2 * time.Second

// peer is the agent at an address of another machine. It must be the same one as before, or another member of its
// group if the address is that of a balancer.
type peer struct {
	known  userconf.Known
	addr   string
	lastID atomic.Pointer[identity.ID] // who answered last
}

// peers are the agents at the configured addresses.
type peers map[client.Address]*peer

func newPeers(known userconf.Known, servers client.Addresses) peers {
	all := peers{}
	for _, addr := range servers {
		if !addr.Loopback() { // a tunnel of SSH may lead to another agent each time
			all[addr] = &peer{known: known, addr: addr.HostPort}
		}
	}
	return all
}

// allow returns an error if another agent answers than before. Nothing has been sent to it then.
func (all peers) allow(addr client.Address, id identity.ID) error {
	p := all[addr]
	if p == nil {
		return nil
	}
	p.lastID.Store(&id)
	return p.known.Check(p.addr, id.Group, id.Site)
}

// learn finds out whether the address in use is that of one site, if it is not known yet.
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
