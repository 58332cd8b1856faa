package recovery

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A tag is undecided if, after a restore, headquarters can't determine one image for all groups. For example,
// a rollout that the backup lacks had moved app/web:live in hq/gd, but not in the other groups. The images
// that groups are known to serve are the candidates, and a person must choose among them.
//
// A release, here, is an entry of a record that assigns one image to a list of groups. It is normally made by
// a rollout, and has its ID. The record of an undecided tag has a release for each candidate, which lists the
// groups that serve that image. To older agents, these releases look like the releases of an aborted rollout.

// CandidatePrefix is the prefix of the rollout ID in the release of a candidate. No rollout with such an ID
// exists.
const CandidatePrefix = "undecided-"

// CandidateID returns the rollout ID for the candidates of a ref. Each ref has its own ID, because sites move
// all refs of one rollout together.
func CandidateID(ref string) string {
	return fmt.Sprintf("%s%.8x", CandidatePrefix, sha256.Sum256([]byte(ref)))
}

// IsCandidate reports whether a release represents a candidate: one of the images among which a person must
// choose.
func IsCandidate(release *catalogv1.Release) bool {
	return strings.HasPrefix(release.GetRollout(), CandidatePrefix)
}

// IsUndecided reports whether a record has candidates, and no later rollout.
func IsUndecided(rec *catalogv1.Record) bool { return IsCandidate(LastRollout(rec)) }

// LastRollout returns the release of the last rollout in a record, or nil if there is none. A candidate counts
// as a rollout.
func LastRollout(rec *catalogv1.Record) *catalogv1.Release {
	for _, release := range slices.Backward(rec.GetReleases()) {
		// A release without a rollout is only a staged push.
		if release.GetRollout() != "" {
			return release
		}
	}
	return nil
}

// isRejectedChoice reports whether a person could choose an image for an undecided tag, and a later rollout has chosen
// another image.
//
// History.IsRestored does not cover all such images. A person may have promoted the image first, and then
// found that its content is lost. That promotion has given the image a decision after the restore.
func isRejectedChoice(rec *catalogv1.Record, digest string) bool {
	return wasOffered(rec, digest) && !IsUndecided(rec) && LastRollout(rec).GetTarget().GetDigest() != digest
}

// wasOffered reports whether a record had an image when it got its candidates. The base and the releases before the
// candidates are from the backup.
func wasOffered(rec *catalogv1.Record, digest string) bool {
	hasImage := !rec.GetDeleted() && rec.GetTarget().GetDigest() == digest
	for _, release := range rec.GetReleases() {
		hasImage = hasImage || release.GetTarget().GetDigest() == digest
		if hasImage && IsCandidate(release) {
			return true
		}
	}
	return false
}

func hasCandidate(rec *catalogv1.Record, digest string) bool {
	return slices.ContainsFunc(rec.GetReleases(), func(release *catalogv1.Release) bool {
		return IsCandidate(release) && release.GetTarget().GetDigest() == digest
	})
}

// IsUnknownAt reports whether it is unknown which image a group serves for a tag. That is the case if the
// record has candidates, and neither a candidate nor a later release lists the group.
func IsUnknownAt(rec *catalogv1.Record, group string) bool {
	first := slices.IndexFunc(rec.GetReleases(), IsCandidate)
	namesGroup := func(release *catalogv1.Release) bool { return slices.Contains(release.GetGroups(), group) }
	return first >= 0 && !slices.ContainsFunc(rec.GetReleases()[first:], namesGroup)
}

// KeepsServed reports whether a site of a group keeps the image served for a tag, although rec assigns the
// image wanted to the group. Both are digests, and wanted is empty if the tag should not exist.
//
// The site keeps its image if headquarters does not know which image the group serves, and wanted only comes
// from the backup. The exception is a served image that was rolled back, as explained below.
func (h History) KeepsServed(rec *catalogv1.Record, group, served, wanted string) bool {
	if !IsUnknownAt(rec, group) || served == wanted || !h.IsRestored(rec, wanted) {
		return false
	}

	// The site gives up a rolled-back image only if the rollback removes the tag, or returns to a candidate
	// (an image that some group still had). Any other wanted image may itself have been rolled back, so the
	// site keeps what it serves.
	isSafeRollbackTarget := wanted == "" || hasCandidate(rec, wanted)
	return !isSafeRollbackTarget || Find(rec.GetLifecycle().GetWithdrawn(), served) == nil
}
