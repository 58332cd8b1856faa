package web

import adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

// regionalKey is the part of the rollouts feed that an agent below headquarters has. No rollout has such an ID.
const regionalKey = "!regional"

// regionalRollout is an entry of that part. adminv1.RegionalRollout describes the fields.
type regionalRollout struct {
	ID     string            `json:"id"`
	Refs   []regionalRef     `json:"refs"`
	Groups map[string]string `json:"groups"`
}

type regionalRef struct {
	Ref     string `json:"ref"`
	Digest  string `json:"digest"`
	Version string `json:"version,omitempty"`
}

func regionalPart(rollouts []*adminv1.RegionalRollout) (part []regionalRollout) {
	for _, r := range rollouts {
		entry := regionalRollout{ID: r.GetId(), Groups: r.GetGroups()}
		for _, x := range r.GetRefs() {
			entry.Refs = append(entry.Refs, regionalRef{x.GetRef(), x.GetDigest(), x.GetVersion()})
		}
		part = append(part, entry)
	}
	return part
}
