package issuer

import "time"

// reportDelay is more than a group needs to report a new member.
const reportDelay = time.Minute

// mayHaveJoinedUnreported reports whether a site may have joined a group after the group's last report, because its certificate
// is that new. The group may not come back without this site: it can be the only one, or be needed for a majority. So
// its certificate must be renewed although the group can't confirm that it is a member.
func (i *Issuer) mayHaveJoinedUnreported(group string, issued time.Time) bool {
	lastContact := i.Node.Health().Group(group).GetLastContact()
	return lastContact == nil || issued.After(lastContact.AsTime().Add(-reportDelay))
}
