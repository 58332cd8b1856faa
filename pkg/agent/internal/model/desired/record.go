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

// A record has a target, which is the image of its tag. It can also have releases. Here a release is an entry
// that gives the groups which it lists another image, or no tag at all. The releases are ordered from oldest
// to newest, and the newest one that lists a group applies to that group. For example:
//
//	target      A
//	release 1   B   rollout r1, lists hq and hq/gd   these two serve B, and all others A
//	release 2   C   no rollout, lists no group       a staged push
//
// A rollout adds groups to its release wave by wave, and a rollback removes them. Almost all code works with
// the projection of a record: the record as one group should serve it, without releases. A tombstone is a
// record that is deleted for all groups.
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

// SetMissed sets the missed tombstones: the catalog has pruned them before this site deleted their tags.
// Record returns them for refs that have no record. The caller must not modify the map afterwards.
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
			out = append(out, r.GetTarget())
			out = append(out, r.GetReferrers()...)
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

// IsReleased reports whether an image of a record is released to this site's group: the group serves it now, or
// would serve it again after a rollback.
func (v *View) IsReleased(record *catalogv1.Record, digest string) bool {
	// TagDigest is the record's own target, which a group serves if no release lists it.
	if catalog.TagDigest(record) == digest {
		return true
	}
	return slices.ContainsFunc(record.GetReleases(), func(r *catalogv1.Release) bool {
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

	newest := record.GetReleases()[len(record.GetReleases())-1]
	switch {
	case newest.GetTarget().GetDigest() == catalog.TagDigest(projected):
		return nil
	case newest.GetRollout() == "", recovery.IsCandidate(newest):
		// The release is a staged push, or one of several images among which a person must choose after a restore.
		return sentence.New("wait-promotion", "waits for a promotion; its content is here")
	default:
		return sentence.New("wait-wave", "waits for a wave of rollout %s; its content is here", newest.GetRollout())
	}
}

// RolloutOf returns the ID of the rollout that is moving a group's tag, or "" if there is none. observed is the
// digest that the tag has now.
//
// If the tag moves forward, the result is the rollout whose release applies to the group. If the tag is rolled
// back, the result is that of WithdrawnBy, and isRollback is true.
func RolloutOf(record *catalogv1.Record, group, observed string) (rollout string, isRollback bool) {
	release := ReleaseFor(record, group)
	if isImageOfRollout(release) && release.GetTarget().GetDigest() != observed {
		return release.GetRollout(), false
	}

	rollout = WithdrawnBy(record, group, observed)
	return rollout, rollout != ""
}

// isImageOfRollout reports whether a release has an image, and belongs to a rollout. release may be nil.
func isImageOfRollout(release *catalogv1.Release) bool {
	return release.GetTarget() != nil && release.GetRollout() != ""
}

// ChangedBy returns the ID of the rollout that made the last change of a record, or "" if no rollout made it.
func ChangedBy(rec *catalogv1.Record) string { return catalog.RolloutOfPublisher(rec.GetPublishedBy()) }

// WithdrawnBy returns the ID of the newest rollout that has withdrawn the image observed from a group: its release
// has that image, but no longer lists the group. It returns "" if there is no such rollout.
func WithdrawnBy(record *catalogv1.Record, group, observed string) string {
	if observed == "" {
		return ""
	}

	for _, r := range slices.Backward(releasesNewerThanApplied(record, group)) {
		if r.GetRollout() != "" && r.GetTarget().GetDigest() == observed {
			return r.GetRollout()
		}
	}
	return ""
}

// IsTakenOver reports whether a later rollout has taken a ref over from the given rollout, in one group. The
// group then has the release of the later rollout.
func IsTakenOver(rec *catalogv1.Record, rollout, group string) bool {
	groupRelease := ReleaseFor(rec, group)
	if !isImageOfRollout(groupRelease) {
		return false
	}

	releases := rec.GetReleases()
	olderReleases := releases[:slices.Index(releases, groupRelease)]
	return slices.ContainsFunc(olderReleases, func(r *catalogv1.Release) bool { return r.GetRollout() == rollout })
}

// releasesNewerThanApplied returns the releases that are newer than the one that applies to a group, or all
// releases if none applies. So none of them lists the group, and only these can have been withdrawn from it. Older
// releases were replaced, for example by a push.
func releasesNewerThanApplied(record *catalogv1.Record, group string) []*catalogv1.Release {
	for i, r := range slices.Backward(record.GetReleases()) {
		if slices.Contains(r.GetGroups(), group) {
			return record.GetReleases()[i+1:]
		}
	}
	return record.GetReleases()
}

// IsWithdrawn reports whether the release of a rollout is withheld from a group. That is the case if the
// record has such a release, and neither that release nor any newer one lists the group.
func IsWithdrawn(rec *catalogv1.Record, rollout, group string) bool {
	return slices.ContainsFunc(releasesNewerThanApplied(rec, group), func(r *catalogv1.Release) bool {
		return r.GetRollout() == rollout && r.GetTarget() != nil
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

// Needed returns the images of a record that this site must have. These are the target and the images of all
// releases, except those for which IsOnlyForRollback is true.
//
// Below headquarters, Needed also leaves out the image of an overtaken rollout. For example, r1 has not reached
// this group yet when r2 begins with a corrected image. The image of r1 is then not needed, so r2 does not wait
// for its transfer. That image is needed again if the group must serve it after all, or if r2 is rolled back.
func (v *View) Needed(record *catalogv1.Record) []catalog.Target {
	content := slices.DeleteFunc(catalog.Content(record), func(t catalog.Target) bool {
		return v.IsOnlyForRollback(record, t.Descriptor.GetDigest())
	})
	if v.config.Headquarters() {
		return content
	}

	// Collect the image of the latest rollout, and the images of the staged pushes after it.
	upcoming := map[string]bool{}
	for _, r := range slices.Backward(record.GetReleases()) {
		upcoming[r.GetTarget().GetDigest()] = true
		if isImageOfRollout(r) {
			break
		}
	}

	// Keep only the images that are upcoming, or are already released to this group.
	return slices.DeleteFunc(content, func(t catalog.Target) bool {
		digest := t.Descriptor.GetDigest()
		return !upcoming[digest] && !v.IsReleased(record, digest)
	})
}

// IsOnlyForRollback reports whether an image of a record dates from before a restore of headquarters, and would
// now be used only by a rollback. A site that has the image keeps it, but other sites fetch it only if that
// rollback happens.
func (v *View) IsOnlyForRollback(record *catalogv1.Record, digest string) bool {
	// The group should serve this image now.
	if digest == catalog.ShownBy(record, v.config.Group) {
		return false
	}
	return recovery.HistoryOf(v.Catalog()).IsSuperseded(record, digest)
}

// Needs reports whether an image is among those that Needed returns.
func (v *View) Needs(record *catalogv1.Record, digest string) bool {
	return containsImage(v.Needed(record), digest)
}

// HasContent reports whether a record has the image with the given digest for any group.
func HasContent(rec *catalogv1.Record, digest string) bool {
	return containsImage(catalog.Content(rec), digest)
}

func containsImage(images []catalog.Target, digest string) bool {
	return slices.ContainsFunc(images, func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest })
}
