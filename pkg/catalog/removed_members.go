package catalog

import catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

// RemovedMembers returns the entries of the sites that were removed from the group, sorted by site.
func (s *Snapshot) RemovedMembers() (removed []*catalogv1.Member) {
	for _, m := range s.members {
		if m.GetRemoved() {
			removed = append(removed, m)
		}
	}
	return removed
}
