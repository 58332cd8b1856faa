package web

import adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

// regionalKey is the key of a part in the feed "rollouts" that exists only at an agent below headquarters. The
// other keys are IDs of rollouts, and no rollout has this ID.
const regionalKey = "!regional"

// regionalRollout is an entry in the part regionalKey. It contains the facts about a rollout that are
// available in a region, from its records and the reports of its sites. See adminv1.RegionalRollout for the
// details.
type regionalRollout struct {
	ID   string        `json:"id"`
	Refs []regionalRef `json:"refs"`
	// Groups maps the path of each group to its state in the rollout.
	Groups map[string]string `json:"groups"`
}

// regionalRef is a ref that a rollout changes, with the image that the rollout brings.
type regionalRef struct {
	Ref     string `json:"ref"`
	Digest  string `json:"digest"`
	Version string `json:"version,omitempty"`
}

// regionalPart converts rollouts to the content of the part regionalKey.
func regionalPart(rollouts []*adminv1.RegionalRollout) (part []regionalRollout) {
	for _, r := range rollouts {
		entry := regionalRollout{ID: r.GetId(), Groups: r.GetGroups()}
		for _, ref := range r.GetRefs() {
			entry.Refs = append(entry.Refs, regionalRef{
				Ref:     ref.GetRef(),
				Digest:  ref.GetDigest(),
				Version: ref.GetVersion(),
			})
		}
		part = append(part, entry)
	}
	return part
}
