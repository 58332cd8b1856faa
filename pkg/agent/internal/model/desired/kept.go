package desired

import (
	"cmp"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/rules/keep"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file answers which tags a group keeps. subscribe.tags selects tags by name, and subscribe.keep limits each
// repository to its newest images. The group's keep rule has the tag filter, and says whether live releases are
// exempt from the limit. A group with neither a limit nor a rule keeps all tags.

// Keeps reports whether the registries of this group should have a ref. With subscribe.keep or subscribe.tags,
// a group fetches only some tags. A tag that it no longer keeps stays in the registry until it is replaced.
func (v *View) Keeps(ref catalog.Ref) bool { return v.KeepsIn(v.Catalog(), ref) }

// KeepsIn is like Keeps, but for the given snapshot.
func (v *View) KeepsIn(snap *catalog.Snapshot, ref catalog.Ref) bool {
	if IsBuildBelowHeadquarters(v.config.Group, ref) {
		return false
	}
	if !KeepsOnlySomeTags(snap) {
		return true
	}

	// The set of kept tags is cached for the last snapshot.
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.keptSnap != snap {
		v.kept = v.keptSet(snap)
		v.keptSnap = snap
	}
	return v.kept.Has(ref)
}

// IsBuildBelowHeadquarters reports whether a ref is a build of fanout itself, and the group is not headquarters. Its
// agents then fetch the program for their own platform, and its registries get nothing.
func IsBuildBelowHeadquarters(group string, ref catalog.Ref) bool {
	return ref.Repository == upgraderef.Repository && grouppath.Parent(group) != ""
}

// keptSet returns a new set of the tags that this group keeps in a snapshot. The set is not safe for
// concurrent use.
func (v *View) keptSet(snap *catalog.Snapshot) *catalog.Newest {
	return snap.Newest(snap.Keep()).For(v.config.Group).Under(snap.KeepRule())
}

// Tags returns the tags of a repository among which subscribe.keep chooses for this group.
func (v *View) Tags(snap *catalog.Snapshot, repo string) *keep.Repository {
	return v.tags.get(snap, repo, func(*catalog.Snapshot, string) *keep.Repository {
		return v.keptSet(snap).Tags(repo)
	})
}

// IsSubscribedAt reports whether a group subscribes to a repository and may read it, according to this site's
// catalog. It returns true for this site's own group, and for a group that the catalog does not list.
func (v *View) IsSubscribedAt(group, repository string) bool {
	if group == v.config.Group {
		return true
	}
	g, ok := v.Catalog().Group(group)
	return !ok || catalog.MatchScope(g.GetDemand(), repository)
}

// IsKeptAt is like Keeps, but for any group, according to this site's catalog. It returns true for a group that
// the catalog does not list.
func (v *View) IsKeptAt(group string, ref catalog.Ref) bool {
	snap := v.Catalog()
	if group == v.config.Group {
		return v.KeepsIn(snap, ref)
	}
	if IsBuildBelowHeadquarters(group, ref) {
		return false
	}

	g, ok := snap.Group(group)
	keepsAllTags := g.GetKeep() == 0 && g.GetKeepRule() == nil
	if !ok || keepsAllTags {
		return true
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if v.keptBelowSnap != snap {
		v.keptBelowSnap = snap
		v.keptBelow = map[string]*catalog.Newest{}
	}
	if v.keptBelow[group] == nil {
		v.keptBelow[group] = snap.Newest(g.GetKeep()).For(group).Under(g.GetKeepRule())
	}
	return v.keptBelow[group].Has(ref)
}

// WasKeptSince reports whether a group certainly kept a record at an earlier revision, given that the group keeps
// the record now. It returns false in case of doubt.
//
// This matters for a site that has processed the catalog only up to revision. A site reports neither the tags
// that it has delivered nor those that it leaves out. So its silence about a tag means "delivered" only if the
// group already kept the tag at that revision.
//
// The catalog has no earlier snapshots, so WasKeptSince assumes the worst case: every tag that was moved or
// deleted since revision had a newer image then, and used one of the places that subscribe.keep allows.
func (v *View) WasKeptSince(group string, record *catalogv1.Record, revision uint64) bool {
	snap := v.Catalog()
	limit, rule := v.keepSettingsOf(snap, group)
	if limit == 0 || revision >= snap.Position().GetRevision() {
		return true
	}
	// Tombstones (the records of deleted tags) and pins are always kept.
	if catalog.Tombstone(record) || catalog.IsPin(record) {
		return true
	}

	// Find the image that decides whether the record is kept. For a signature, that is the signed image. For
	// any other record, it is the image that the group should serve (ShownBy).
	repo := record.GetRepository()
	image := cmp.Or(catalog.SignedDigest(record.GetTag()), catalog.ShownBy(record, group))

	// Live and pinned images are kept regardless of the limit.
	if rule.GetLive() {
		exemptFromLimit := snap.Newest(limit).For(group).Under(rule).SparedSince(repo, revision)
		if exemptFromLimit[image] {
			return true
		}
	}

	others, changedTags := tagsAgainstLimit(snap, group, repo, rule, revision)

	// Without a rule, the limit counts tags instead of images. The record was then certainly kept only if no
	// tag has changed.
	if rule == nil {
		return changedTags == 0
	}

	// The same goes for an image whose place at that revision is unknown.
	newerImages, isKnown := countNewerImages(others, group, image, revision)
	if !isKnown {
		return changedTags == 0
	}
	return newerImages+changedTags < int(limit)
}

// tagsAgainstLimit looks at the tags of a repository that count against a group's limit. changed is the number of
// those that may have been moved or deleted since revision. others are the remaining ones that the group serves.
func tagsAgainstLimit(
	snap *catalog.Snapshot, group, repo string, rule *catalogv1.KeepRule, revision uint64,
) (others []*catalogv1.Record, changed int) {
	selects := tagfilter.For(rule.GetTags(), repo)
	for rec := range snap.Repository(repo) {
		if !catalog.IsRelease(rec.GetTag()) {
			continue // Signatures and pins do not count.
		}
		if selects != nil && !selects(rec.GetTag()) {
			continue
		}

		isGone := catalog.Tombstone(rec) || catalog.Expired(rec)
		hadOtherImages := len(rec.GetHistory())+len(rec.GetReleases()) > 0
		mayHaveMoved := isGone || hadOtherImages
		switch {
		case rec.GetRevision() > revision && mayHaveMoved:
			changed++
		case !isGone && catalog.ShownBy(rec, group) != "":
			others = append(others, rec)
		}
	}
	return others, changed
}

// countNewerImages returns how many images of the records are newer than image, as a group serves them. isKnown is
// false if no record has had image unchanged since revision. It sorts records in place, newest first.
func countNewerImages(records []*catalogv1.Record, group, image string, revision uint64) (count int, isKnown bool) {
	slices.SortFunc(records, catalog.CompareAge)
	newer := map[string]bool{}
	for _, rec := range records {
		if digest := catalog.ShownBy(rec, group); digest != image {
			newer[digest] = true
		} else if rec.GetRevision() <= revision {
			return len(newer), true
		}
	}
	return 0, false
}

// keepSettingsOf returns the value of subscribe.keep and the keep rule of a group, according to this site's
// catalog.
func (v *View) keepSettingsOf(snap *catalog.Snapshot, group string) (limit uint32, rule *catalogv1.KeepRule) {
	if group == v.config.Group {
		return snap.Keep(), snap.KeepRule()
	}
	g, _ := snap.Group(group)
	return g.GetKeep(), g.GetKeepRule()
}

// IsSelectedAt reports whether the filter subscribe.tags of a group selects a ref, according to this site's
// catalog. The filter does not apply to signatures and pins.
func (v *View) IsSelectedAt(group string, ref catalog.Ref) bool {
	_, rule := v.keepSettingsOf(v.Catalog(), group)
	selects := tagfilter.For(rule.GetTags(), ref.Repository)
	return selects == nil || !catalog.IsRelease(ref.Tag) || selects(ref.Tag)
}

// KeepsOnlySomeTags reports whether the group's subscription limits the tags of a repository, with
// subscribe.keep or subscribe.tags.
func KeepsOnlySomeTags(snap *catalog.Snapshot) bool {
	return snap.Keep() != 0 || snap.KeepRule() != nil
}
