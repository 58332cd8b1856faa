package join

import (
	"context"
	"crypto/tls"
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/identity"
)

// probeTimeout limits how long probe waits for agents to answer.
const probeTimeout = 3 * time.Second

// contact is an address together with the ID of the agent that answered there. The ID is empty if no agent
// answered.
type contact struct {
	addr string
	id   identity.ID
}

// chooseParents returns the addresses for the keys fabric.parents and fabric.fallbackParents. The fallback
// parents are agents in groups further up, which the site uses while no parent answers. responder is the agent
// that answered the join request.
//
// advertised are the parent group's addresses according to headquarters. They may be private, and unreachable
// from this site. So chooseParents prefers addresses that are known to work, beginning with the responder's.
func (e *Enrollment) chooseParents(ctx context.Context, responder contact, advertised []string) (parents, fallback []string) {
	parentGroup := grouppath.Parent(e.Site.Group)
	switch {
	case parentGroup == "": // headquarters has no parent
		return nil, nil
	case len(advertised) == 0:
		// Headquarters knows no address, so use the addresses that the user gave.
		return e.Addresses, nil
	case slices.Contains(advertised, responder.addr):
		// The responder was reached at an advertised address, so such addresses work from here.
		return advertised, nil
	}

	parents = e.probeParents(ctx, parentGroup, responder, advertised)
	switch {
	case len(parents) > 0:
		return parents, nil
	case grouppath.Below(parentGroup, responder.id.Group):
		// No parent answers, but the responder is in a group further up, and can serve as a fallback.
		return advertised, []string{responder.addr}
	}
	return advertised, nil
}

// probeParents returns one address for each site of parentGroup that answers. It also returns the addresses that
// probably belong to a parent which is down.
func (e *Enrollment) probeParents(
	ctx context.Context, parentGroup string, responder contact, advertised []string,
) (parents []string) {
	isResponderParent := responder.id.Group == parentGroup
	hasAddress := map[string]bool{} // by site
	for _, c := range e.probe(ctx, responder, advertised) {
		isSilent := c.id.Site == ""
		isGivenByUser := !slices.Contains(advertised, c.addr)
		switch {
		case c.id.Group == parentGroup && !hasAddress[c.id.Site]:
			parents = append(parents, c.addr)
			hasAddress[c.id.Site] = true
		case isSilent && isGivenByUser && isResponderParent:
			// The user gave this address together with that of a parent, so it probably belongs to one too.
			parents = append(parents, c.addr)
		}
	}
	return parents
}

// probe finds out with a TLS handshake which agent answers at each address in e.Addresses and advertised. The
// result begins with responder, which is not probed again, and contains each address once.
func (e *Enrollment) probe(ctx context.Context, responder contact, advertised []string) []contact {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	contacts := []contact{responder}
	for _, addr := range slices.Concat(e.Addresses, advertised) {
		if !slices.ContainsFunc(contacts, func(c contact) bool { return c.addr == addr }) {
			contacts = append(contacts, contact{addr: addr})
		}
	}

	var wg sync.WaitGroup
	// contacts[0] is the responder, whose ID is known.
	for i := 1; i < len(contacts); i++ {
		c := &contacts[i]
		wg.Go(func() { c.id = e.identify(ctx, c.addr) })
	}
	wg.Wait()
	return contacts
}

// identify returns the ID of the agent at addr. It returns an empty ID if no trusted agent answers there.
func (e *Enrollment) identify(ctx context.Context, addr string) identity.ID {
	dial := orDirect(e.Dial)
	conn, err := dial(ctx, addr)
	if err != nil {
		return identity.ID{}
	}
	defer conn.Close()

	var id identity.ID
	conf := identity.PinnedTLS(Protocol, e.Authorities, func(peerID identity.ID) error {
		id = peerID
		return nil
	})
	if err := tls.Client(conn, conf).HandshakeContext(ctx); err != nil {
		return identity.ID{}
	}
	return id
}
