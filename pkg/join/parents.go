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

// chooseParents returns the addresses for the keys fabric.parents and fabric.fallbackParents. responder is the
// agent that answered the join request.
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

	// Keep one address for each site of the parent group that answers.
	var parentSites []string
	for _, c := range e.probe(ctx, responder, advertised) {
		isNewParent := c.id.Group == parentGroup && !slices.Contains(parentSites, c.id.Site)
		didNotAnswer := c.id.Site == ""
		isGivenByUser := !slices.Contains(advertised, c.addr)
		switch {
		case isNewParent:
			parents = append(parents, c.addr)
			parentSites = append(parentSites, c.id.Site)
		case didNotAnswer && responder.id.Group == parentGroup && isGivenByUser:
			// The user gave this address together with the responder's, and the responder is a parent. So this
			// address may belong to a parent that is down, and is kept.
			parents = append(parents, c.addr)
		}
	}

	switch {
	case len(parents) > 0:
		return parents, nil
	case grouppath.Below(parentGroup, responder.id.Group):
		// No parent answers, but the responder is in a group further up, and can serve as a fallback.
		return advertised, []string{responder.addr}
	}
	return advertised, nil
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
	for i := range contacts[1:] {
		c := &contacts[i+1]
		wg.Go(func() {
			conn, err := orDirect(e.Dial)(ctx, c.addr)
			if err != nil {
				return
			}
			defer conn.Close()

			var id identity.ID
			conf := identity.PinnedTLS(Protocol, e.Authorities, func(peerID identity.ID) error {
				id = peerID
				return nil
			})
			if tls.Client(conn, conf).HandshakeContext(ctx) == nil {
				c.id = id
			}
		})
	}

	wg.Wait()
	return contacts
}
