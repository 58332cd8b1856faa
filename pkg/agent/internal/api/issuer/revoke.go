package issuer

import (
	"context"
	"crypto/x509"
	"fmt"

	"github.com/fanout-io/fanout/pkg/identity"
)

// Refuse returns an error if a certificate was revoked.
func (i *Issuer) Refuse(id identity.ID, cert *x509.Certificate) error {
	table := i.Node.Catalog().Access()
	if revokes(table, id, identity.IssuedAt(cert)) {
		return fmt.Errorf("its certificate was revoked by %s", revocationOf(table, id).GetBy())
	}
	return nil
}

// WatchRevocations closes the connections of sites and users whose certificates are revoked, until ctx ends.
func (i *Issuer) WatchRevocations(ctx context.Context) {
	changed, stop := i.Node.Watch()
	defer stop()
	var known uint64
	for {
		if now := i.Node.Catalog().Access().GetVersion(); now != known {
			known = now
			i.Identity.Recheck()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
