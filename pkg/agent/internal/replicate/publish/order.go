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

// A record gets its place among the releases of its repository from a time: see catalog.CompareAge. That is never
// the time at which the tag was found. A tag without a time of its own takes that of a neighbour, so that the order
// of versions decides.

// foundTogetherWindow is how long after a push without a notification another one may still have come before it.
const foundTogetherWindow = 5 * time.Minute

// dateTimeout bounds the requests for the time of one push.
const dateTimeout = 5 * time.Second

// undated is the time of a release that is older than all others, as far as anybody knows.
var undated = time.Unix(0, 0)

// orderedAt returns ordered_at for the image that a tag shows. pushed is the time in the notification, or zero. The
// result is zero if the catalog needs none.
func (p *Publisher) orderedAt(ctx context.Context, ref catalog.Ref, digest string, pushed time.Time) (time.Time, error) {
	snap := p.Desired.Catalog()
	if snap.Level() < feature.Lifecycle || !catalog.IsRelease(ref.Tag) {
		return time.Time{}, nil
	}
	// An error only leaves a time unknown. It must not keep a push from being published.
	ctx, cancel := context.WithTimeout(ctx, dateTimeout)
	defer cancel()
	var built time.Time
	if pushed.IsZero() {
		pushed, _ = p.Registry.PushTime(ctx, ref.Repository, ref.Tag, digest)
	}
	if pushed.IsZero() {
		built, _ = p.buildTime(ctx, ref.Repository, digest)
	}
	st, err := p.Refs.Stored(ref)
	if err != nil {
		return time.Time{}, err
	}
	others := releases(snap.Releases(ref.Repository))
	switch own, old := cmp.Or(pushed, built), st.Existing || st.IsOld() && st.Base == digest; {
	case old && own.IsZero() && p.isHighestUndated(ctx, ref.Repository):
		return others.placeByVersion(ref.Tag, p.History.BaselineAt(ref.Repository)), nil
	case old && own.IsZero():
		return others.placeByVersion(ref.Tag, undated), nil
	case old:
		return own, nil
	case own.IsZero(), pushed.IsZero() && others.hasOtherImageAt(built, digest):
		return others.placeOnTop(ref.Tag, p.History.BaselineAt(ref.Repository), p.Env.Now()), nil
	default:
		return others.placeAfterEqual(ref.Tag, own), nil
	}
}

// highestVersion is what isHighestUndated found last. Old tags are published repository by repository.
type highestVersion struct {
	repo      string
	isUndated bool
}

// isHighestUndated reports whether the highest version in a repository has no date, as after a change to reproducible
// builds. Then old tags without a date are newer than those with one, whichever are published first.
func (p *Publisher) isHighestUndated(ctx context.Context, repo string) bool {
	if last := p.lastHighest.Load(); last != nil && last.repo == repo {
		return last.isUndated
	}
	highest := catalog.Ref{Repository: repo}
	for tag, err := range p.Registry.Tags(ctx, repo) {
		if err != nil {
			return false
		}
		if tag != "latest" && tagorder.Compare(tag, highest.Tag) > 0 && !registry.IsHoldTag(tag) {
			highest.Tag = tag
		}
	}
	found := &highestVersion{repo: repo}
	if highest.Tag != "" {
		digest, err := p.Registry.Observe(ctx, highest)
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

// releases are the records of a repository.
type releases iter.Seq[*catalogv1.Record]

// placeByVersion places a tag from before fanout at a time or after the lower versions, but not after a higher one.
func (all releases) placeByVersion(tag string, from time.Time) time.Time {
	at := cmp.Or(from, undated)
	limit := time.Time{}
	for rec := range all {
		t := catalog.OrderedAt(rec)
		if !t.After(undated) {
			continue
		}
		if c := tagorder.Compare(rec.GetTag(), tag); c < 0 && t.After(at) {
			at = t
		} else if c > 0 && (limit.IsZero() || t.Before(limit)) {
			limit = t
		}
	}
	if !limit.IsZero() && limit.Before(at) {
		return limit
	}
	return at
}

// placeOnTop places a new push after all releases, and not before a time at which the registry did not have it. Versions
// that are found together get the same time.
func (all releases) placeOnTop(tag string, notBefore, now time.Time) time.Time {
	at := undated
	isTogether := false
	if notBefore.After(at) {
		at = notBefore
	}
	for rec := range all {
		if t := catalog.OrderedAt(rec); !t.Before(at) {
			found := rec.GetPushedAt() == nil && now.Sub(rec.GetPublishedAt().AsTime()) < foundTogetherWindow
			at, isTogether = t, found || isTogether && t.Equal(at)
		}
	}
	if isTogether && tagorder.IsVersion(tag) {
		return at
	}
	return at.Add(time.Nanosecond)
}

// hasOtherImageAt reports whether another image has the same date, as with reproducible builds.
func (all releases) hasOtherImageAt(date time.Time, digest string) bool {
	for rec := range all {
		if isAt(rec, date) && rec.GetTarget().GetDigest() != digest {
			return true
		}
	}
	return false
}

// placeAfterEqual places a new push after those of the same time, unless its version can decide. Harbor's notifications
// have whole seconds.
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

// isAt reports whether a record has a time, or was placed just after it.
func isAt(rec *catalogv1.Record, t time.Time) bool {
	d := catalog.OrderedAt(rec).Sub(t)
	return d >= 0 && d < time.Millisecond
}
