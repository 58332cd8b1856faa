package desired

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A record with releases says for each group what its registries should show. Almost all code works with the
// record as one group should show it, which is its projection. Content that a group will show later, or may
// show again, is delivered ahead of the tag: it is put by digest and kept by holds, so that the tag moves by
// the put of one manifest.

// Project returns a record as this site's group should show it.
func (v *View) Project(record *catalogv1.Record) *catalogv1.Record {
	return catalog.Project(record, v.config.Group)
}

// Record returns the record of a ref as the catalog has it, and as this site's group should show it; nil:
// there is none.
func (v *View) Record(ref catalog.Ref) (record, projected *catalogv1.Record) {
	record, ok := v.Catalog().Get(ref)
	if !ok {
		if missed := v.missedTombstones.Load(); missed != nil {
			record = (*missed)[ref]
		}
		return record, record
	}
	return record, v.Project(record)
}

// SetMissed sets the tombstones that the catalog has pruned before this site applied them. Record returns them for refs
// without a record. The map must not be modified any more.
func (v *View) SetMissed(tombstones map[catalog.Ref]*catalogv1.Record) {
	v.missedTombstones.Store(&tombstones)
}

// IsIndex reports whether a manifest is an index, with an image for each platform.
func IsIndex(d *catalogv1.Descriptor) bool {
	t := d.GetMediaType()
	return t == registry.MediaTypeOCIIndex || t == registry.MediaTypeDockerList
}

// Targets returns all content of a record, for whatever group: targets, referrers, and what a tombstone showed.
func Targets(rec *catalogv1.Record) []*catalogv1.Descriptor {
	out := append([]*catalogv1.Descriptor{rec.GetTarget()}, rec.GetReferrers()...)
	for _, r := range rec.GetReleases() {
		if r.GetTarget() != nil {
			out = append(append(out, r.GetTarget()), r.GetReferrers()...)
		}
	}
	return out
}

// ReleaseFor returns the release of a record that applies to a group; nil: none does.
func ReleaseFor(record *catalogv1.Record, group string) *catalogv1.Release {
	for _, r := range slices.Backward(record.GetReleases()) {
		if slices.Contains(r.GetGroups(), group) {
			return r
		}
	}
	return nil
}

// Released reports whether this site's group shows an image of a record, or does so again after a rollback.
func (v *View) Released(record *catalogv1.Record, digest string) bool {
	return catalog.TagDigest(record) == digest || slices.ContainsFunc(record.GetReleases(), func(r *catalogv1.Release) bool {
		return r.GetTarget().GetDigest() == digest && slices.Contains(r.GetGroups(), v.config.Group)
	})
}

// HeldReason returns why a group does not show the newest release of a record yet; nil: it does.
func HeldReason(record, projected *catalogv1.Record) *sentence.Sentence {
	if len(record.GetReleases()) == 0 {
		return nil
	}
	switch newest := record.GetReleases()[len(record.GetReleases())-1]; {
	case newest.GetTarget().GetDigest() == catalog.TagDigest(projected):
		return nil
	case newest.GetRollout() == "", recovery.IsCandidate(newest):
		return sentence.New("wait-promotion", "waits for a promotion; its content is here")
	default:
		return sentence.New("wait-wave", "waits for a wave of rollout %s; its content is here", newest.GetRollout())
	}
}

// RolloutOf returns the rollout that moves a group's tag from the digest that it shows; empty: none does.
// Forward that is the rollout whose release applies to the group. On the way back it is the newest one that
// moved the tag to that digest and no longer includes the group.
func RolloutOf(record *catalogv1.Record, group, observed string) (rollout string, back bool) {
	if r := ReleaseFor(record, group); r.GetTarget() != nil && r.GetRollout() != "" && r.GetTarget().GetDigest() != observed {
		return r.GetRollout(), false
	}
	rollout = WithdrawnBy(record, group, observed)
	return rollout, rollout != ""
}

// ChangedBy returns the rollout that made the last change of a record, or "".
func ChangedBy(rec *catalogv1.Record) string { return catalog.RolloutOfPublisher(rec.GetPublishedBy()) }

// WithdrawnBy returns the newest rollout that moved a tag to a digest and no longer includes a group, or "".
func WithdrawnBy(record *catalogv1.Record, group, observed string) string {
	for _, r := range slices.Backward(releasesAboveGroup(record, group)) {
		if r.GetRollout() != "" && observed != "" && r.GetTarget().GetDigest() == observed && !slices.Contains(r.GetGroups(), group) {
			return r.GetRollout()
		}
	}
	return ""
}

// TakenOver reports whether a group has the release of a later rollout of a ref, instead of that of the given one.
func TakenOver(rec *catalogv1.Record, rollout, group string) bool {
	groupRelease := ReleaseFor(rec, group)
	if groupRelease.GetTarget() == nil || groupRelease.GetRollout() == "" {
		return false
	}
	for _, r := range rec.GetReleases() {
		if r == groupRelease || r.GetRollout() == rollout {
			return r != groupRelease
		}
	}
	return false
}

// releasesAboveGroup returns the releases above the one that applies to a group. What lies below it was replaced, by a push for
// example, and not withdrawn.
func releasesAboveGroup(record *catalogv1.Record, group string) []*catalogv1.Release {
	for i, r := range slices.Backward(record.GetReleases()) {
		if slices.Contains(r.GetGroups(), group) {
			return record.GetReleases()[i+1:]
		}
	}
	return record.GetReleases()
}

// IsWithdrawn reports whether a record has a release of a rollout that does not include a group.
func IsWithdrawn(rec *catalogv1.Record, rollout, group string) bool {
	return slices.ContainsFunc(releasesAboveGroup(rec, group), func(r *catalogv1.Release) bool {
		return r.GetRollout() == rollout && r.GetTarget() != nil && !slices.Contains(r.GetGroups(), group)
	})
}

// UndoUntil returns until when the deletion of a tombstone can be undone without any transfer.
func (v *View) UndoUntil(rec *catalogv1.Record) time.Time {
	return rec.GetPublishedAt().AsTime().Add(v.Catalog().HoldTime())
}

// HoldsContent reports whether a site holds the content of a record, whatever its tag shows.
func HoldsContent(record *catalogv1.Record) bool {
	return len(record.GetReleases()) > 0 || catalog.IsPin(record)
}

// Needed returns the content of a record that this site must have. Below headquarters, that leaves out the image of a
// rollout that a later one has followed before it reached this group: a correction must not wait for the mistake. The image is
// needed again if the group is to show it after all, or if the later rollout goes back. See also OnlyForRollback.
func (v *View) Needed(record *catalogv1.Record) []catalog.Target {
	content := slices.DeleteFunc(catalog.Content(record), func(t catalog.Target) bool { return v.OnlyForRollback(record, t.Descriptor.GetDigest()) })
	if v.config.Headquarters() {
		return content
	}
	upcoming := map[string]bool{} // the images of the last rollout, and of the staged pushes since
	for _, r := range slices.Backward(record.GetReleases()) {
		upcoming[r.GetTarget().GetDigest()] = true
		if r.GetRollout() != "" && r.GetTarget() != nil {
			break
		}
	}
	return slices.DeleteFunc(content, func(t catalog.Target) bool {
		digest := t.Descriptor.GetDigest()
		return !upcoming[digest] && !v.Released(record, digest)
	})
}

// OnlyForRollback reports whether an image from before a restore of headquarters would only serve a rollback. The site keeps it if it
// has it, but fetches it only for that rollback.
func (v *View) OnlyForRollback(record *catalogv1.Record, digest string) bool {
	return digest != catalog.ShownBy(record, v.config.Group) && recovery.HistoryOf(v.Catalog()).IsSuperseded(record, digest)
}

// Needs reports whether an image is among those that Needed returns.
func (v *View) Needs(record *catalogv1.Record, digest string) bool {
	return slices.ContainsFunc(v.Needed(record), func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest })
}

// HasContent reports whether a digest is a target of a record, for any group.
func HasContent(rec *catalogv1.Record, digest string) bool {
	return slices.ContainsFunc(catalog.Content(rec), func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest })
}
