package catalog

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// MaxReferrers is the maximum number of referrers of a record, such as signatures. They are counted over its
// own target, the base, and over all entries of Record.Releases, which give some groups another image.
const MaxReferrers = maxReferrers

// ReferrersLeft returns how many more referrers a publish of the image with the digest target can add to a
// record. rec is the current record of the ref, or nil if there is none.
func (s *Snapshot) ReferrersLeft(rec *catalogv1.Record, target string) int {
	if rec == nil {
		return maxReferrers
	}

	// The new referrers are stored once for the base and for each release that has the image.
	copies := 0
	if !rec.GetDeleted() && rec.GetTarget().GetDigest() == target {
		copies++
	}
	for _, r := range rec.GetReleases() {
		if r.GetTarget().GetDigest() == target {
			copies++
		}
	}

	room := max(0, maxReferrers-countReferrers(rec))
	switch {
	case copies > 0:
		return room / copies
	case s.isStaged(rec.GetRepository()):
		// The image is new and waits for a promotion. It gets one new release, and all old referrers stay.
		return room
	default:
		// The image is new, and replaces the base and all releases with their referrers.
		return maxReferrers
	}
}
