package recovery

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The record of an undecided tag has a release for each candidate image. It names the groups that are known to show that
// image. To older agents, these look like the releases of a rollout that was aborted.

// CandidatePrefix begins the rollout ID in the release of a candidate. No such rollout exists.
const CandidatePrefix = "undecided-"

// CandidateID returns that ID for a ref. Each has its own, since sites move the refs of one rollout together.
func CandidateID(ref string) string {
	return fmt.Sprintf("%s%.8x", CandidatePrefix, sha256.Sum256([]byte(ref)))
}

// IsCandidate reports whether a release is one of the images among which a person must choose.
func IsCandidate(release *catalogv1.Release) bool {
	return strings.HasPrefix(release.GetRollout(), CandidatePrefix)
}

// IsUndecided reports whether a record has candidates, and no later rollout.
func IsUndecided(rec *catalogv1.Record) bool { return IsCandidate(LastRollout(rec)) }

// LastRollout returns the release of the last rollout in a record, or nil. A candidate counts as one.
func LastRollout(rec *catalogv1.Record) *catalogv1.Release {
	for _, release := range slices.Backward(rec.GetReleases()) {
		if release.GetRollout() != "" {
			return release
		}
	}
	return nil
}

// isRejectedCandidate reports whether an image is a candidate, and the last rollout has another image. A person may have
// promoted the candidate first, and then found that it is lost. That promotion has given it a new decision.
func isRejectedCandidate(rec *catalogv1.Record, digest string) bool {
	return hasCandidate(rec, digest) && !IsUndecided(rec) && LastRollout(rec).GetTarget().GetDigest() != digest
}

func hasCandidate(rec *catalogv1.Record, digest string) bool {
	return slices.ContainsFunc(rec.GetReleases(), func(release *catalogv1.Release) bool {
		return IsCandidate(release) && release.GetTarget().GetDigest() == digest
	})
}

// IsUnknownAt reports whether a record has candidates, and neither they nor a later release name a group.
func IsUnknownAt(rec *catalogv1.Record, group string) bool {
	first := slices.IndexFunc(rec.GetReleases(), IsCandidate)
	namesGroup := func(release *catalogv1.Release) bool { return slices.Contains(release.GetGroups(), group) }
	return first >= 0 && !slices.ContainsFunc(rec.GetReleases()[first:], namesGroup)
}

// KeepsServed reports whether a group's tag keeps what it shows, since the image that the record wants there is only the backup's.
func (h History) KeepsServed(rec *catalogv1.Record, group, served, wanted string) bool {
	if !IsUnknownAt(rec, group) || served == wanted || !h.IsRestored(rec, wanted) {
		return false
	}
	// A rollback may remove the tag, or return to an image that some group still had. Any other may itself have been rolled back.
	mayGoBack := wanted == "" || hasCandidate(rec, wanted)
	return !mayGoBack || Find(rec.GetLifecycle().GetWithdrawn(), served) == nil
}
