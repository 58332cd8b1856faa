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
// If somebody has explicitly set the roles to none (Decided), that is the time of the table's last change. If
// nobody has ever set roles, it is the time at which the oldest certificate authority was created.
func openSince(table *catalogv1.Access, authorities []*x509.Certificate) (since time.Time) {
	switch {
	case !access.Open(table):
		return time.Time{}
	case table.GetDecided():
		return table.GetChangedAt().AsTime()
	}

	for _, ca := range authorities {
		issuedAt := identity.IssuedAt(ca)
		if since.IsZero() || issuedAt.Before(since) {
			since = issuedAt
		}
	}
	return since
}
