package view

import (
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// safekeeping describes how well a member of headquarters is prepared for the loss of its machine.
type safekeeping struct {
	// Reported means that the member has reported these facts. Otherwise the other fields are empty.
	Reported bool `json:"reported"`
	// LastBackup is when the last backup was made at the member. It is zero if none was made.
	LastBackup time.Time `json:"lastBackup,omitzero"`
	// HasRootKey means that the private root key, which should be kept offline, is still beside the agent.
	HasRootKey bool `json:"hasRootKey,omitempty"`
	// Checksums is used to compare the configuration values that all members should have in common. It maps
	// each configuration key to a number, and members with the same value have the same number. It is a
	// pointer so that a Member can be compared with ==.
	Checksums *map[string]string `json:"checksums,omitempty"`
}

// safekeepingOf converts a member's report, which may be nil.
func safekeepingOf(s *treev1.Safekeeping) safekeeping {
	doc := safekeeping{Reported: s != nil, HasRootKey: s.GetHasRootKey()}
	if sums := s.GetChecksums(); len(sums) > 0 {
		doc.Checksums = &sums
	}
	if last := timeOrNil(s.GetLastBackup()); last != nil {
		doc.LastBackup = *last
	}
	return doc
}
