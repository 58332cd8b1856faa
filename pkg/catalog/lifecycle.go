package catalog

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A record is live, expired, deleted or purged, and may be a pin. pkg/agent/internal/site/refs/DESIGN.md has the model.

const (
	// pinPrefix is the prefix of the tag of a pin. The hexadecimal part of the digest follows.
	pinPrefix = "fanout-pin."
	// DefaultHoldTime is how long content is held for an undo or a rollback, unless the settings have another time.
	DefaultHoldTime = 7 * 24 * time.Hour
	// maxPurgedDigests bounds the digests that a record purges: its base, its releases and its history.
	maxPurgedDigests = 1 + maxReleases + maxHistory
)

// PinRef returns the ref that pins a SHA-256 digest in a repository.
func PinRef(repository, digest string) Ref {
	return Ref{repository, pinPrefix + strings.TrimPrefix(digest, digestAlgo)}
}

// PinnedDigest returns the digest that a tag pins; "" for other tags.
func PinnedDigest(tag string) string {
	if hex, ok := strings.CutPrefix(tag, pinPrefix); ok && isHex(hex, 64) {
		return digestAlgo + hex
	}
	return ""
}

// Expired reports whether the registries of headquarters have deleted the tag of a record that is no tombstone.
func Expired(rec *catalogv1.Record) bool { return Optional(rec) && !Tombstone(rec) }

// Purges reports whether a record orders every site to remove the image with a digest.
func Purges(rec *catalogv1.Record, digest string) bool {
	return slices.Contains(rec.GetLifecycle().GetPurged(), digest)
}

// HoldTime returns how long this group holds content for an undo or a rollback.
func (s *Snapshot) HoldTime() time.Duration { return s.holdTime() }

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
	for _, d := range l.GetPurged() {
		if !ValidDigest(d) {
			return refuse(ErrInvalid, "%s: purged digest %s", where, quote(d))
		}
	}
	for _, t := range []*timestamppb.Timestamp{l.GetOrderedAt(), l.GetExpiredAt(), l.GetPinnedUntil(), l.GetUrgentUntil()} {
		if err := validateTime(where, t); err != nil {
			return err
		}
	}
	return validateIndexes(where, l.GetIndexes())
}
