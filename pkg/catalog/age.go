package catalog

import (
	"cmp"
	"iter"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// CompareAge orders the records of a repository by age, the newest first. It is a total order. OrderedAt decides. Of
// equal times, records with ordered_at come first, by version and then by name, so that a later signature changes
// nothing. The others follow by revision.
func CompareAge(a, b *catalogv1.Record) int {
	if c := OrderedAt(b).Compare(OrderedAt(a)); c != 0 {
		return c
	}
	x, y := a.GetLifecycle().GetOrderedAt() != nil, b.GetLifecycle().GetOrderedAt() != nil
	if x && y {
		return cmp.Or(CompareVersions(b.Tag, a.Tag), strings.Compare(b.Tag, a.Tag))
	}
	return cmp.Or(compareBools(y, x), cmp.Compare(b.Revision, a.Revision), strings.Compare(b.Tag, a.Tag))
}

// OrderedAt returns the time that gives a record its place among the releases of its repository. Before feature
// level 5 that is when its target was pushed, or published if that is not known.
func OrderedAt(rec *catalogv1.Record) time.Time {
	return cmp.Or(rec.GetLifecycle().GetOrderedAt(), rec.GetPushedAt(), rec.GetPublishedAt()).AsTime()
}

// order sets ordered_at of a record that this edit changes.
func (e *edit) order(rec *catalogv1.Record, at *timestamppb.Timestamp) {
	if e.m.level < LifecycleLevel {
		return
	}
	rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
	rec.Lifecycle.OrderedAt = proto.CloneOf(at)
}

// keepOrder keeps a record from before feature level 5 in its place, although a change renews published_at.
func (e *edit) keepOrder(held, rec *catalogv1.Record) {
	if held != nil && rec.GetLifecycle().GetOrderedAt() == nil {
		e.order(rec, timestamppb.New(OrderedAt(held)))
	}
}

// orderPromotion makes a record the newest if a rollout brings it an image from another ref, since that is a push to
// its repository. A rollout that brings the same image to more groups changes nothing.
func (e *edit) orderPromotion(rec *catalogv1.Record, it *catalogv1.RolloutItem) {
	has := slices.ContainsFunc(Content(rec), func(t Target) bool { return sameTarget(t.Descriptor, it.Target) })
	if !has && (it.SourceRepository != it.Repository || it.SourceTag != it.Tag) {
		e.order(rec, e.now())
	}
}

// CompareVersions orders tags by version, the lowest first: 1.9, 1.10-rc2, 1.10-rc10, 1.10. Tags that are no version
// are equal and below all versions, except that "latest" is above them.
func CompareVersions(a, b string) int {
	x, xSuffix := splitVersion(a)
	y, ySuffix := splitVersion(b)
	return cmp.Or(compareBools(a == "latest", b == "latest"), compareNatural(x, y),
		compareBools(xSuffix == "", ySuffix == ""), compareNatural(xSuffix, ySuffix))
}

// splitVersion returns the numbers and the suffix of a tag such as 1.2, v1.2.3-rc1 or build-17. Both are empty for other
// tags, such as main or sha-3fa9c1e.
func splitVersion(tag string) (numbers, suffix string) {
	start := strings.IndexFunc(tag, isDigit)
	if start < 0 {
		return "", ""
	}
	prefix := strings.TrimSuffix(tag[:start], "v")
	suffix = strings.TrimLeftFunc(tag[start:], func(r rune) bool { return isDigit(r) || r == '.' })
	numbers = tag[start : len(tag)-len(suffix)]
	separates := func(c byte) bool { return c == '-' || c == '_' || c == '.' }
	if prefix != "" && !separates(prefix[len(prefix)-1]) ||
		suffix != "" && !separates(suffix[0]) && !strings.Contains(numbers, ".") {
		return "", ""
	}
	return numbers, suffix
}

// compareNatural compares texts in which a run of digits counts as one number, of any length.
func compareNatural(a, b string) int {
	for a != "" && b != "" {
		restA, restB := strings.TrimLeftFunc(a, isDigit), strings.TrimLeftFunc(b, isDigit)
		c := 0
		if len(restA) == len(a) || len(restB) == len(b) {
			c, restA, restB = cmp.Compare(a[0], b[0]), a[1:], b[1:]
		} else {
			x, y := strings.TrimLeft(a[:len(a)-len(restA)], "0"), strings.TrimLeft(b[:len(b)-len(restB)], "0")
			c = cmp.Or(cmp.Compare(len(x), len(y)), strings.Compare(x, y))
		}
		if c != 0 {
			return c
		}
		a, b = restA, restB
	}
	return cmp.Compare(len(a), len(b))
}

func isDigit(r rune) bool { return '0' <= r && r <= '9' }

// compareBools orders false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// IsRelease reports whether a tag has a place in the order of releases. Signatures and pins have none.
func IsRelease(tag string) bool { return SignedDigest(tag) == "" && PinnedDigest(tag) == "" }

// Releases yields the records of a repository for which IsRelease is true, without tombstones.
func (s *Snapshot) Releases(repo string) iter.Seq[*catalogv1.Record] {
	return func(yield func(*catalogv1.Record) bool) {
		for rec := range s.Repository(repo) {
			if !Tombstone(rec) && IsRelease(rec.Tag) && !yield(rec) {
				return
			}
		}
	}
}
