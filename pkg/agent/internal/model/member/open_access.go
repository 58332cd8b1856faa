package member

import (
	"crypto/x509"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/identity"
)

// AccessOpenSince returns since when everybody with a user certificate may do everything. It is zero if roles apply, and
// without TLS, since then only users of this machine can call the agent.
// It is also zero while a restore keeps the users out.
func (m *Member) AccessOpenSince(id *identity.Source) time.Time {
	if id == nil || !m.Replayed() || m.AccessInDoubt() {
		return time.Time{}
	}
	return openSince(m.Catalog().Access(), id.Authorities())
}

// openSince returns since when a table allows everything: since it was left without roles, or, if headquarters never
// decided, since there is an authority that issues certificates.
func openSince(table *catalogv1.Access, authorities []*x509.Certificate) (since time.Time) {
	switch {
	case !access.Open(table):
		return time.Time{}
	case table.GetDecided():
		return table.GetChangedAt().AsTime()
	}
	for _, ca := range authorities {
		if at := identity.IssuedAt(ca); since.IsZero() || at.Before(since) {
			since = at
		}
	}
	return since
}
