package catalog

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A record is in one of these states:
//
//   - Published: the sites should have the tag.
//   - Expired: the sites that have the tag keep it, and no other site gets it. See expiry.go.
//   - Deleted: the sites must remove the tag. The record is then called a tombstone.
//   - Purged: the record is a tombstone, and the sites must also remove the image. See purge.go.
//
// A record may also be a pin, which publishes an image by its digest (see pin.go).
// pkg/agent/internal/site/refs/DESIGN.md has the model.

const (
	// pinPrefix is the prefix of the tag of a pin. The hexadecimal part of the digest follows.
	pinPrefix = "fanout-pin."
	// DefaultHoldTime is how long content is protected from garbage collection for an undo or a rollback,
	// unless the group's settings have another time.
	DefaultHoldTime = 7 * 24 * time.Hour
	// maxPurgedDigests is the maximum number of digests that a record purges: one for its own target, and one
	// for each entry of Record.Releases and of Record.History.
	maxPurgedDigests = 1 + maxReleases + maxHistory
)

// PinRef returns the ref that pins a SHA-256 digest in a repository.
func PinRef(repository, digest string) Ref {
	return Ref{repository, pinPrefix + strings.TrimPrefix(digest, digestAlgo)}
}

// PinnedDigest returns the digest that the tag of a pin names. It returns "" for other tags.
func PinnedDigest(tag string) string {
	if hex, ok := strings.CutPrefix(tag, pinPrefix); ok && isHex(hex, digestHexDigits) {
		return digestAlgo + hex
	}
	return ""
}

// Expired reports whether all registries of headquarters have deleted the tag of a record, and the record has
// not become a tombstone yet. In contrast, [Optional] stays true for an expired record that becomes a tombstone.
func Expired(rec *catalogv1.Record) bool { return Optional(rec) && !Tombstone(rec) }

// Purges reports whether a record orders every site to remove the image with a digest.
func Purges(rec *catalogv1.Record, digest string) bool {
	return slices.Contains(rec.GetLifecycle().GetPurged(), digest)
}

// HoldTime returns how long this group protects content from garbage collection for an undo or a rollback.
func (s *Snapshot) HoldTime() time.Duration { return s.holdTime() }

// holdTime ignores the setting below feature.Lifecycle, the feature level that introduced it.
func (s *state) holdTime() time.Duration {
	if d := s.settings.GetHoldTime(); d != nil && s.groupLevel >= feature.Lifecycle {
		return d.AsDuration()
	}
	return DefaultHoldTime
}

func validateLifecycle(where string, l *catalogv1.Lifecycle) *Refusal {
	if len(l.GetPurged()) > maxPurgedDigests {
		return refuse(ErrInvalid, "%s: %d purged digests, at most %d", where, len(l.Purged), maxPurgedDigests)
	}
	if len(l.GetPurgeSuspended()) > len(l.GetPurged()) {
		return refuse(ErrInvalid, "%s: more suspended purges than purges", where)
	}
	for _, d := range slices.Concat(l.GetPurged(), l.GetPurgeSuspended()) {
		if !ValidDigest(d) {
			return refuse(ErrInvalid, "%s: purged digest %s", where, quote(d))
		}
	}

	times := []*timestamppb.Timestamp{l.GetOrderedAt(), l.GetExpiredAt(), l.GetPinnedUntil(), l.GetUrgentUntil()}
	for _, t := range times {
		if err := validateTime(where, t); err != nil {
			return err
		}
	}
	return validateIndexes(where, l.GetIndexes())
}
