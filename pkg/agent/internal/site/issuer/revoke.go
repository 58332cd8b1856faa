package issuer

import (
	"context"
	"crypto/x509"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/identity"
)

// Refuse returns an error if a certificate was revoked.
func (i *Issuer) Refuse(id identity.ID, cert *x509.Certificate) error {
	return CheckRevoked(i.Node.Catalog().Access(), id, cert)
}

// CheckRevoked returns an error if an access table revokes a certificate.
func CheckRevoked(table *catalogv1.Access, id identity.ID, cert *x509.Certificate) error {
	if isRevoked(table, id, identity.IssuedAt(cert)) {
		return fmt.Errorf("its certificate was revoked by %s", revocationOf(table, id).GetBy())
	}
	return nil
}

// WatchRevocations closes the connections of sites and users whose certificates are revoked, until ctx ends.
func (i *Issuer) WatchRevocations(ctx context.Context) {
	changed, stop := i.Node.Watch()
	defer stop()

	// Tables are compared by pointer, since the tables of two epochs can have the same version.
	var checked *catalogv1.Access
	for {
		if table := i.Node.Catalog().Access(); table != checked {
			checked = table
			i.Identity.Recheck()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}
