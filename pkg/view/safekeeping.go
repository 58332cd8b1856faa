package view

import (
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// safekeeping says how well a member of headquarters is prepared for the loss of its machine.
type safekeeping struct {
	Reported   bool      `json:"reported"`
	LastBackup time.Time `json:"lastBackup,omitzero"`
	HasRootKey bool      `json:"hasRootKey,omitempty"`
	// Checksums has a number for each key. Members with the same value have the same number. It is a pointer, so that a
	// Member can be compared with ==.
	Checksums *map[string]string `json:"checksums,omitempty"`
}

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
