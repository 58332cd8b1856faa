package catalog

import (
	"bytes"
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// setPullAccess replaces the pull accounts and the list of public projects. They are stored in the access
// table, since that is sent to all groups. The machine does not decode them: internal/domain/pull has their
// rules.
func (m *Machine) setPullAccess(set *catalogv1.SetPullAccess, actor string) *Refusal {
	sameHashes := slices.EqualFunc(set.GetHashes(), m.access.GetPullHashes(), bytes.Equal)
	switch {
	case m.level < feature.PullAccounts:
		return refuse(ErrUnknown, "a member of this group is too old for pull accounts: upgrade its agent")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "pull accounts are set at headquarters only")
	case set.GetExpect() != 0 && set.GetExpect() != m.access.GetVersion():
		return refuse(ErrConflict, "the access table is at version %d, and version %d was expected",
			m.access.GetVersion(), set.GetExpect())
	case sameHashes && bytes.Equal(set.GetPull(), m.access.GetPull()):
		return refuse(ErrUnchanged, "these pull accounts already apply")
	}

	return m.changeAccess(actor, func(a *catalogv1.Access) {
		a.Pull = bytes.Clone(set.GetPull())
		a.PullHashes = slices.Clone(set.GetHashes())
	})
}
