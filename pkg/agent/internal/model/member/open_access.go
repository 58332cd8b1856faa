package member

import (
	"crypto/x509"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/identity"
)

// AccessOpenSince returns the time since which everybody with a user certificate may do everything. id is the
// agent's identity, which is nil without TLS. It returns the zero time in these cases:
//
//   - There is no TLS, so only users of this machine can call the agent.
//   - The log is not replayed yet.
//   - A restore keeps the users out.
//   - Roles apply.
func (m *Member) AccessOpenSince(id *identity.Source) time.Time {
	if id == nil || !m.Replayed() || m.AccessInDoubt() {
		return time.Time{}
	}
	return openSince(m.Catalog().Access(), id.Authorities())
}

// openSince returns the time since which an access table allows everything, or the zero time if it does not.
func openSince(table *catalogv1.Access, authorities []*x509.Certificate) (since time.Time) {
	if !access.Open(table) {
		return time.Time{}
	}
	if table.GetDecided() {
		return table.GetChangedAt().AsTime() // Somebody has explicitly set the roles to none.
	}

	// Nobody has ever set roles, so access has been open since the oldest certificate authority was created.
	for _, ca := range authorities {
		issuedAt := identity.IssuedAt(ca)
		if since.IsZero() || issuedAt.Before(since) {
			since = issuedAt
		}
	}
	return since
}
