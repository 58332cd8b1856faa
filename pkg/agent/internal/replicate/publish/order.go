package publish

import (
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/tagorder"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// In this file, a release is any tag except those of signatures and pins, and a version is a tag such as
// 1.4.2. The releases of a repository are ordered by age, using the time ordered_at in their records (see
// catalog.CompareAge). This file chooses that time for a tag that is being published.
//
// The best time is that of the push, and the next best is that of the build. The time at which the agent found
// the tag is never used. A tag without a usable time takes the time of a neighbouring release. Since releases
// with equal times are ordered by version, the version then decides. For example, an old tag 1.5 without a
// date gets the time of 1.4, and so comes directly after it.

// foundTogetherWindow is the time within which pushes without a notification count as found together. Their
// real order is unknown: the push that was published second may have come first.
const foundTogetherWindow = 5 * time.Minute

// dateTimeout bounds the requests that find out the time of one push.
const dateTimeout = 5 * time.Second

// undated is the time for a release without any date. It makes the release older than all releases with a
// date.
var undated = time.Unix(0, 0)

// orderedAt returns the value of ordered_at for the image that is being published under a ref. pushed is the
// time in the notification of the push, or zero. The result is zero if the record needs no such time.
func (p *Publisher) orderedAt(ctx context.Context, ref catalog.Ref, digest string, pushed time.Time) (time.Time, error) {
	snap := p.Desired.Catalog()
	if snap.Level() < feature.Lifecycle || !catalog.IsRelease(ref.Tag) {
		return time.Time{}, nil
	}

	// Errors of the registry are ignored here. They only leave a time unknown, and must not keep the push from
	// being published. At most one of pushed and built ends up set.
	ctx, cancel := context.WithTimeout(ctx, dateTimeout)
	defer cancel()
	var built time.Time
	if pushed.IsZero() {
		pushed, _ = p.Registry.PushTime(ctx, ref.Repository, ref.Tag, digest)
	}
	if pushed.IsZero() {
		built, _ = p.buildTime(ctx, ref.Repository, digest)
	}

	stored, err := p.Refs.Stored(ref)
	if err != nil {
		return time.Time{}, err
	}
	otherReleases := releases(snap.Releases(ref.Repository))

	// A tag is old if it was in the registry before the agent. The store then has either the flag Existing, or
	// the digest of its image in Base.
	hasOldImage := stored.IsOld() && stored.Base == digest
	ownTime := cmp.Or(pushed, built)
	if stored.Existing || hasOldImage {
		return p.timeOfOldTag(ctx, ref, ownTime, otherReleases), nil
	}

	// The tag is a new push. A build date is of no use if other images have it, too.
	isBuildDateShared := !built.IsZero() && otherReleases.hasOtherImageAt(built, digest)
	if ownTime.IsZero() || isBuildDateShared {
		// It becomes the newest release. All new pushes came after the old tags were listed.
		oldTagsListedAt := p.History.BaselineAt(ref.Repository)
		return otherReleases.placeOnTop(ref.Tag, oldTagsListedAt, p.Env.Now()), nil
	}
	return otherReleases.placeAfterEqual(ref.Tag, ownTime), nil
}

// timeOfOldTag returns the value of ordered_at for a tag that was in the registry before the agent. ownTime is
// the time of its push or its build, or zero if it has neither.
func (p *Publisher) timeOfOldTag(ctx context.Context, ref catalog.Ref, ownTime time.Time, others releases) time.Time {
	if !ownTime.IsZero() {
		return ownTime
	}

	if p.isHighestUndated(ctx, ref.Repository) {
		// The highest version has no date either, so the undated tags are the newest of the old tags.
		oldTagsListedAt := p.History.BaselineAt(ref.Repository)
		return others.placeByVersion(ref.Tag, oldTagsListedAt)
	}

	// The tag takes the time of a lower version, or else counts as the oldest.
	return others.placeByVersion(ref.Tag, undated)
}

// highestVersion is the cached result of isHighestUndated for one repository. One entry is enough, since old
// tags are published one repository after another.
type highestVersion struct {
	repo      string
	isUndated bool
}

// isHighestUndated reports whether the image with the highest version in a repository has no build date, as
// after a change to reproducible builds. In that case, the old tags without a date are newer than the old tags
// with one, whichever are published first. It returns false after an error.
func (p *Publisher) isHighestUndated(ctx context.Context, repo string) bool {
	if last := p.lastHighest.Load(); last != nil && last.repo == repo {
		return last.isUndated
	}

	tag, err := p.highestTag(ctx, repo)
	if err != nil {
		return false
	}

	found := &highestVersion{repo: repo}
	if tag != "" {
		digest, err := p.Registry.Observe(ctx, catalog.Ref{Repository: repo, Tag: tag})
		if err != nil || digest == "" {
			return false
		}
		built, err := p.buildTime(ctx, repo, digest)
		if err != nil {
			return false
		}
		found.isUndated = built.IsZero()
	}
	p.lastHighest.Store(found)
	return found.isUndated
}

// highestTag returns the tag of a repository that comes last in the order of versions, or "" if there is none. It
// ignores "latest" and fanout's own hold tags.
func (p *Publisher) highestTag(ctx context.Context, repo string) (highest string, _ error) {
	for tag, err := range p.Registry.Tags(ctx, repo) {
		if err != nil {
			return "", err
		}
		if tag == "latest" || registry.IsHoldTag(tag) {
			continue
		}
		if tagorder.Compare(tag, highest) > 0 {
			highest = tag
		}
	}
	return highest, nil
}

// releases is the sequence of the records of a repository's releases. Its methods compute the time that places
// a new record among them.
type releases iter.Seq[*catalogv1.Record]

// placeByVersion returns the time for an old tag without a date, so that it lies between its neighbours in the
// order of versions. It starts from earliest, and then applies two bounds:
//
//  1. The time is raised to that of the newest lower version.
//  2. The time is lowered to that of the oldest higher version.
//
// Releases without a date are ignored.
func (all releases) placeByVersion(tag string, earliest time.Time) time.Time {
	at := cmp.Or(earliest, undated)
	var oldestHigher time.Time // the time of the oldest higher version, or zero if there is none
	for rec := range all {
		recTime := catalog.OrderedAt(rec)
		if !recTime.After(undated) {
			continue
		}

		order := tagorder.Compare(rec.GetTag(), tag)
		isLowerVersion, isHigherVersion := order < 0, order > 0
		if isLowerVersion && recTime.After(at) {
			at = recTime
		}
		if isHigherVersion && (oldestHigher.IsZero() || recTime.Before(oldestHigher)) {
			oldestHigher = recTime
		}
	}

	if !oldestHigher.IsZero() && oldestHigher.Before(at) {
		return oldestHigher
	}
	return at
}

// placeOnTop returns the time for a new push without a usable date. It is later than all releases, and later
// than notBefore, which is a time at which the registry did not have the tag yet.
//
// There is one exception. If the newest release was found together with this push (see foundTogetherWindow)
// and the tag is a version, both get the same time, so that their versions decide.
func (all releases) placeOnTop(tag string, notBefore, now time.Time) time.Time {
	newest := undated
	if notBefore.After(newest) {
		newest = notBefore
	}
	for rec := range all {
		if recTime := catalog.OrderedAt(rec); !recTime.Before(newest) {
			newest = recTime
		}
	}

	if tagorder.IsVersion(tag) && all.hasJustFoundAt(newest, now) {
		return newest
	}
	return newest.Add(time.Nanosecond)
}

// hasJustFoundAt reports whether a release with the time orderedAt was published without a notification, within
// foundTogetherWindow before now.
func (all releases) hasJustFoundAt(orderedAt, now time.Time) bool {
	for rec := range all {
		wasJustFound := rec.GetPushedAt() == nil && now.Sub(rec.GetPublishedAt().AsTime()) < foundTogetherWindow
		if wasJustFound && catalog.OrderedAt(rec).Equal(orderedAt) {
			return true
		}
	}
	return false
}

// hasOtherImageAt reports whether a release with another digest has the given date, as happens with
// reproducible builds.
func (all releases) hasOtherImageAt(date time.Time, digest string) bool {
	for rec := range all {
		if isAt(rec, date) && rec.GetTarget().GetDigest() != digest {
			return true
		}
	}
	return false
}

// placeAfterEqual returns the time for a new push that has a time of its own. Equal times are common, since
// Harbor's notifications have only whole seconds. A version keeps its time, since the order of versions then
// decides. Any other tag is placed just after the releases with the same time.
func (all releases) placeAfterEqual(tag string, ownTime time.Time) time.Time {
	if tagorder.IsVersion(tag) {
		return ownTime
	}

	at := ownTime
	for rec := range all {
		if t := catalog.OrderedAt(rec); isAt(rec, ownTime) && !t.Before(at) {
			at = t.Add(time.Nanosecond)
		}
	}
	return at
}

// isAt reports whether a record has the time t, or was placed just after t. Each placement adds a nanosecond, so
// a millisecond covers all of them.
func isAt(rec *catalogv1.Record, t time.Time) bool {
	d := catalog.OrderedAt(rec).Sub(t)
	return d >= 0 && d < time.Millisecond
}
