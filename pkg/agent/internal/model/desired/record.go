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

// A record can have releases, which give different groups different images for the same tag. The releases are
// ordered from oldest to newest, and the newest one that lists a group applies to that group. Almost all code
// works with the projection of a record: the record as one group should serve it, without releases.
//
// Images that a group will serve later, or may serve again after a rollback, are delivered before the tag
// moves. They are pushed by digest and protected by hold tags, so that moving the tag takes only the push of
// one manifest.

// Project returns a record as this site's group should serve it.
func (v *View) Project(record *catalogv1.Record) *catalogv1.Record {
	return catalog.Project(record, v.config.Group)
}

// Record returns the record of a ref in two forms: as the catalog stores it, and as this site's group should
// serve it. If the catalog has no record, both results are the tombstone from SetMissed, or nil.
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

// SetMissed sets the tombstones, which are the records of deleted tags, that the catalog has pruned before
// this site applied them. Record returns them for refs that have no record. The caller must not modify the map
// afterwards.
func (v *View) SetMissed(tombstones map[catalog.Ref]*catalogv1.Record) {
	v.missedTombstones.Store(&tombstones)
}

// IsIndex reports whether a manifest is an index, which lists an image for each platform.
func IsIndex(d *catalogv1.Descriptor) bool {
	t := d.GetMediaType()
	return t == registry.MediaTypeOCIIndex || t == registry.MediaTypeDockerList
}

// Targets returns the descriptors of all manifests that a record has for any group: its target, the targets of
// its releases, and all their referrers. For a tombstone, that includes the last target before the deletion.
func Targets(rec *catalogv1.Record) []*catalogv1.Descriptor {
	out := append([]*catalogv1.Descriptor{rec.GetTarget()}, rec.GetReferrers()...)
	for _, r := range rec.GetReleases() {
		if r.GetTarget() != nil {
			out = append(append(out, r.GetTarget()), r.GetReferrers()...)
		}
	}
	return out
}

// ReleaseFor returns the release of a record that applies to a group. It returns nil if no release lists the
// group.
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

// HeldReason returns why a group does not serve the newest release of a record yet. projected is the record as
// that group should serve it. The result is nil if the record has no releases, or if the group serves the
// newest one.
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

// ChangedBy returns the ID of the rollout that made the last change of a record, or "" if no rollout made it.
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

// TakenOver reports whether a later rollout has taken over a ref in a group, so that the group has the release
// of that rollout instead of the release of the given one.
func TakenOver(rec *catalogv1.Record, rollout, group string) bool {
	groupRelease := ReleaseFor(rec, group)
	if groupRelease.GetTarget() == nil || groupRelease.GetRollout() == "" {
		return false
	}

	// The releases are ordered from oldest to newest. The group's release is the later one if the loop reaches
	// the release of the given rollout first.
	for _, r := range rec.GetReleases() {
		if r == groupRelease || r.GetRollout() == rollout {
			return r != groupRelease
		}
	}
	return false
}

// releasesAboveGroup returns the releases that are newer than the one that applies to a group, or all releases
// if none applies. Only these can have been withdrawn from the group. Older releases were replaced, for
// example by a push.
func releasesAboveGroup(record *catalogv1.Record, group string) []*catalogv1.Release {
	for i, r := range slices.Backward(record.GetReleases()) {
		if slices.Contains(r.GetGroups(), group) {
			return record.GetReleases()[i+1:]
		}
	}
	return record.GetReleases()
}

// IsWithdrawn reports whether a record has a release of the given rollout that does not list a group, and that
// no newer release for the group has replaced.
func IsWithdrawn(rec *catalogv1.Record, rollout, group string) bool {
	return slices.ContainsFunc(releasesAboveGroup(rec, group), func(r *catalogv1.Release) bool {
		return r.GetRollout() == rollout && r.GetTarget() != nil && !slices.Contains(r.GetGroups(), group)
	})
}

// UndoUntil returns the time until which the deletion of a tag can be undone without a transfer, because the
// sites still hold its image. rec is the tombstone of the tag.
func (v *View) UndoUntil(rec *catalogv1.Record) time.Time {
	return rec.GetPublishedAt().AsTime().Add(v.Catalog().HoldTime())
}

// HoldsContent reports whether a site protects the images of a record with hold tags, whichever image the tag
// points to.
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

// OnlyForRollback reports whether an image of a record dates from before a restore of headquarters, and would
// now be used only by a rollback. A site that has the image keeps it, but other sites fetch it only if that
// rollback happens.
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
