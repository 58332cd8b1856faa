package catalog

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/tagorder"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// CompareAge orders the records of a repository by age, the newest first. This order decides, for example,
// which images subscribe.keep keeps. It is a total order.
//
// The result is negative if a is newer than b. It compares the times that OrderedAt returns. If these are equal:
//
//   - Records with the field ordered_at come first. They are ordered by the version in the tag, and then by name.
//     Their revisions are ignored, because a later signature changes the revision.
//   - Records without that field follow, ordered by revision.
func CompareAge(a, b *catalogv1.Record) int { return AgeOf(a).Compare(AgeOf(b)) }

// Age contains the fields of a record that CompareAge compares.
type Age struct {
	Tag      string
	Revision uint64
	// orderedAt is the result of OrderedAt.
	orderedAt time.Time
	// hasOrderedAt is true if the record has the field ordered_at.
	hasOrderedAt bool
}

// AgeOf returns the age of a record.
func AgeOf(rec *catalogv1.Record) Age {
	return Age{
		Tag:          rec.GetTag(),
		Revision:     rec.GetRevision(),
		orderedAt:    OrderedAt(rec),
		hasOrderedAt: rec.GetLifecycle().GetOrderedAt() != nil,
	}
}

// Compare orders ages in the same way as CompareAge orders records: the newest first.
func (a Age) Compare(b Age) int {
	if c := b.orderedAt.Compare(a.orderedAt); c != 0 {
		return c
	}

	switch {
	case a.hasOrderedAt && b.hasOrderedAt:
		return cmp.Or(tagorder.Compare(b.Tag, a.Tag), strings.Compare(b.Tag, a.Tag))
	case a.hasOrderedAt:
		return -1
	case b.hasOrderedAt:
		return 1
	}
	return cmp.Or(cmp.Compare(b.Revision, a.Revision), strings.Compare(b.Tag, a.Tag))
}

// OrderedAt returns the time that gives a record its place in the order of its repository. That is the field
// ordered_at, which usually has the time of the push. A record from before feature level 5 has no ordered_at.
// For such a record, the result is pushed_at or, if that is not set either, published_at.
func OrderedAt(rec *catalogv1.Record) time.Time {
	return cmp.Or(rec.GetLifecycle().GetOrderedAt(), rec.GetPushedAt(), rec.GetPublishedAt()).AsTime()
}

// setOrderedAt sets the field ordered_at of a record that this edit changes. It does nothing below feature
// level 5 (feature.Lifecycle), at which some members don't know that field.
func (e *edit) setOrderedAt(rec *catalogv1.Record, at *timestamppb.Timestamp) {
	if e.machine.level < feature.Lifecycle {
		return
	}

	// The lifecycle may be shared with the stored record, which must not be modified.
	rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
	rec.Lifecycle.OrderedAt = proto.CloneOf(at)
}

// keepOrder prevents a change from moving a record in the order by age. A record from before feature level 5
// may be ordered by published_at, which every change renews. So keepOrder stores the record's previous time in
// ordered_at. rec is the changed record, and stored is the record that it replaces, or nil.
func (e *edit) keepOrder(stored, rec *catalogv1.Record) {
	if stored != nil && rec.GetLifecycle().GetOrderedAt() == nil {
		e.setOrderedAt(rec, timestamppb.New(OrderedAt(stored)))
	}
}

// orderPromotion makes a record the newest of its repository if a rollout gives it a new image from another ref,
// since that is like a push. If the record already has the image, the rollout only brings it to more groups, and
// the order stays.
func (e *edit) orderPromotion(rec *catalogv1.Record, item *catalogv1.RolloutItem) {
	isItemTarget := func(t Target) bool { return sameTarget(t.Descriptor, item.Target) }
	hasImage := slices.ContainsFunc(Content(rec), isItemTarget)
	isFromOtherRef := item.SourceRepository != item.Repository || item.SourceTag != item.Tag
	if !hasImage && isFromOtherRef {
		e.setOrderedAt(rec, e.now())
	}
}

// IsRelease reports whether a tag is an ordinary one, such as 1.4 or latest, and so has a place in the order
// by age. That is true for all tags except those of signatures and pins. It does not matter whether the tag
// was promoted.
func IsRelease(tag string) bool { return SignedDigest(tag) == "" && PinnedDigest(tag) == "" }

// Releases yields the records of a repository for which IsRelease is true, except those of deleted tags. They
// are ordered by tag.
func (s *Snapshot) Releases(repo string) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		for rec := range s.Repository(repo) {
			if Tombstone(rec) || !IsRelease(rec.Tag) {
				continue
			}
			if !yield(rec) {
				return
			}
		}
	}
}
