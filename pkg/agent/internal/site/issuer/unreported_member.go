package issuer

import "time"

// reportDelay is an upper bound for the time that a group needs to report a new member.
const reportDelay = time.Minute

// mayHaveJoinedUnreported reports whether a site's certificate was issued so recently that the site may have
// joined its group after the group's last report.
//
// The certificate of such a site must be renewed even if the group can't confirm that the site is a member. The group
// may need this site to work again: the site can be its only member, or be needed for a majority.
func (i *Issuer) mayHaveJoinedUnreported(group string, issuedAt time.Time) bool {
	lastContact := i.Node.Health().Group(group).GetLastContact()
	return lastContact == nil || issuedAt.After(lastContact.AsTime().Add(-reportDelay))
}
