// Package desired determines which tags and images a site's registry should have, according to the catalog and
// the site's configuration. It reads snapshots of the catalog and does no I/O. Its own state consists of
// caches, of a few facts that other packages set, and of a count of the running writes that a takeover allows
// in shadow mode.
package desired

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/keep"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// defaultBatchSize is the initial value of View.BatchSize.
const defaultBatchSize = 1000

// View is the catalog as one site sees it. It is safe for concurrent use.
//
// A group need not have every tag of the catalog. Three things narrow the choice:
//
//   - Its demand is the set of repositories that it or a group below it asks for (SubscribedAt).
//   - subscribe.tags filters the tags by name (SelectedAt).
//   - subscribe.keep limits each repository to its newest images; 0 means no limit.
//
// A group keeps a tag if the tag passes the last two (Keeps, KeptAt). The group's keep rule contains the
// filter, and determines whether live releases and pinned images are kept regardless of the limit. Without a
// rule, as in older versions, the limit counts tags instead of images.
type View struct {
	// Catalog returns the current catalog of the site's group.
	Catalog func() *catalog.Snapshot
	// Platforms selects the platforms of a multi-platform image that this site subscribes to.
	Platforms registry.PlatformSelector
	// BatchSize is how many records, tags or holds are checked at once, for example after a start.
	BatchSize int
	// Env provides the clock. It may be nil.
	Env *env.Env

	config   *config.Config
	settings *catalogv1.GroupSettings // the result of Settings for config

	shadow           shadowState
	sharing          atomic.Pointer[Sharing]                           // see SetSharing
	missedTombstones atomic.Pointer[map[catalog.Ref]*catalogv1.Record] // see SetMissed

	// These fields cache the results of the named methods. Each does its own locking.
	reportedCache    atomic.Pointer[reportedImages]                  // ReportedImages
	currentImages    repositoryCache[Current]                        // Current
	tags             repositoryCache[*keep.Repository]               // Tags
	recordsByDigest  repositoryCache[map[string][]*catalogv1.Record] // RecordsOfImage
	imagesByPart     repositoryCache[map[string][]string]            // ImagesContaining
	keptTagsAtFreeze repositoryCache[map[string]bool]                // keptAtFreeze
	lossCheck        lossCheck                                       // checkLoss

	// mu guards the caches below. Each is valid only for the snapshot in the field before it.
	mu sync.Mutex

	keptSnap *catalog.Snapshot
	kept     *catalog.Newest // the tags that this group keeps

	keptBelowSnap *catalog.Snapshot
	keptBelow     map[string]*catalog.Newest // the tags that the groups below keep, by group

	expirySnap *catalog.Snapshot
	expiry     *catalog.Expiry
}

// New returns the view for the site with the given configuration. snapshot must return the current catalog of
// the site's group.
func New(cfg *config.Config, snapshot func() *catalog.Snapshot) (*View, error) {
	platforms, err := registry.ParsePlatforms(cfg.Subscribe.Platforms)
	if err != nil {
		return nil, fmt.Errorf("subscribe.platforms: %w", err)
	}

	return &View{
		Catalog:   snapshot,
		Platforms: platforms,
		BatchSize: defaultBatchSize,
		config:    cfg,
		settings:  Settings(cfg),
	}, nil
}

// At returns a view of one fixed snapshot. It has no configuration of a site, so it is suitable only for
// questions about the given group and the groups below it.
func At(snap *catalog.Snapshot, group string) *View {
	return &View{Catalog: func() *catalog.Snapshot { return snap }, config: &config.Config{Group: group}}
}

// BeforeRecent returns the revision that lies BatchSize revisions before the latest one, or 0 if there are
// fewer. The records after that revision are always checked after a start, however large the catalog is.
func (v *View) BeforeRecent(snap *catalog.Snapshot) uint64 {
	head := snap.Position().GetRevision()
	return head - min(head, uint64(v.BatchSize)) //nolint:gosec // it is not negative
}

// Keeps reports whether the registries of this group should have a ref. With subscribe.keep or subscribe.tags,
// a group fetches only some tags. A tag that it no longer keeps stays in the registry until it is replaced.
func (v *View) Keeps(ref catalog.Ref) bool { return v.KeepsIn(v.Catalog(), ref) }

// KeepsIn is like Keeps, but for the given snapshot.
func (v *View) KeepsIn(snap *catalog.Snapshot, ref catalog.Ref) bool {
	if snap.Keep() == 0 && snap.KeepRule() == nil {
		return true
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	if v.keptSnap != snap {
		kept := v.keptSet(snap)
		v.keptSnap = snap
		v.kept = kept
	}
	return v.kept.Has(ref)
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

// SubscribedAt reports whether a group subscribes to a repository and may read it, according to this site's
// catalog. It returns true for this site's own group, and for a group that the catalog does not list.
func (v *View) SubscribedAt(group, repository string) bool {
	if group == v.config.Group {
		return true
	}
	g, ok := v.Catalog().Group(group)
	return !ok || catalog.MatchScope(g.GetDemand(), repository)
}

// KeptAt is like Keeps, but for any group, according to this site's catalog. It returns true for a group that
// the catalog does not list.
func (v *View) KeptAt(group string, ref catalog.Ref) bool {
	snap := v.Catalog()
	if group == v.config.Group {
		return v.KeepsIn(snap, ref)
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

// KeptSince reports whether a group certainly kept a record at an earlier revision, given that the group keeps
// the record now. It returns false in case of doubt.
//
// A site does not report the tags that it leaves out. So if a site has processed the catalog only up to
// revision, its silence about a tag means "delivered" only if the group already kept the tag then.
//
// The catalog has no earlier snapshots, so KeptSince assumes the worst case: every tag that was moved or
// deleted since revision had a newer image then, and used one of the places that subscribe.keep allows.
func (v *View) KeptSince(group string, record *catalogv1.Record, revision uint64) bool {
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

	// Look at the tags that count against the limit: the selected tags, without signatures and pins
	// (IsRelease). Count the tags that may have been moved or deleted since the revision, and collect the
	// others.
	selects := tagfilter.For(rule.GetTags(), repo)
	changedTags := 0
	var servedRecords []*catalogv1.Record
	for rec := range snap.Repository(repo) {
		if !catalog.IsRelease(rec.GetTag()) {
			continue
		}
		if selects != nil && !selects(rec.GetTag()) {
			continue
		}

		isGone := catalog.Tombstone(rec) || catalog.Expired(rec)
		hadOtherImages := len(rec.GetHistory())+len(rec.GetReleases()) > 0
		mayHaveMoved := isGone || hadOtherImages
		switch {
		case rec.GetRevision() > revision && mayHaveMoved:
			changedTags++
		case !isGone && catalog.ShownBy(rec, group) != "":
			servedRecords = append(servedRecords, rec)
		}
	}

	// Without a rule, the limit counts tags instead of images. The record was then certainly kept only if no
	// tag has changed.
	if rule == nil {
		return changedTags == 0
	}

	// Go from the newest tag to the oldest, and count the images that are newer than the record's image. The
	// record was kept if these images and the changed tags together stay below the limit.
	slices.SortFunc(servedRecords, catalog.CompareAge)
	newerImages := map[string]bool{}
	for _, rec := range servedRecords {
		if digest := catalog.ShownBy(rec, group); digest != image {
			newerImages[digest] = true
		} else if rec.GetRevision() <= revision {
			return len(newerImages)+changedTags < int(limit)
		}
	}

	// No unchanged tag has the record's image, so its rank at that revision is unknown. Only the absence of
	// changed tags is proof then.
	return changedTags == 0
}

// keepSettingsOf returns the value of subscribe.keep and the keep rule of a group, according to this site's
// catalog.
func (v *View) keepSettingsOf(snap *catalog.Snapshot, group string) (uint32, *catalogv1.KeepRule) {
	if group == v.config.Group {
		return snap.Keep(), snap.KeepRule()
	}
	g, _ := snap.Group(group)
	return g.GetKeep(), g.GetKeepRule()
}

// SelectedAt reports whether the filter subscribe.tags of a group selects a ref, according to this site's
// catalog. The filter does not apply to signatures and pins.
func (v *View) SelectedAt(group string, ref catalog.Ref) bool {
	_, rule := v.keepSettingsOf(v.Catalog(), group)
	selects := tagfilter.For(rule.GetTags(), ref.Repository)
	return selects == nil || !catalog.IsRelease(ref.Tag) || selects(ref.Tag)
}

// Publishes reports whether the current settings publish a push to a ref automatically.
func (v *View) Publishes(ref catalog.Ref) bool {
	return Publishable(v.Catalog().Settings().GetPublish(), ref)
}

// IsComplete reports whether the group has received a whole catalog: it has an epoch, and is not in the middle
// of a resync, in which its parent sends it all records again.
func IsComplete(snap *catalog.Snapshot) bool {
	return snap.Position().GetEpoch() != "" && snap.Resyncing() == ""
}

// IsDropped reports whether the group receives no records of a repository, because neither it nor a group
// below it asks for them. It is false at headquarters, which has no demand, and for fanout's own repositories.
func IsDropped(snap *catalog.Snapshot, repo string) bool {
	return snap.Demand() != nil && !catalog.MatchScope(snap.Demand(), repo) && !OwnRepository(repo)
}

// MayHoldPrivately reports whether this site may store still untagged images in registry.HeldRepository, where
// clients do not look for them. That requires feature.Lifecycle, because members of older versions would not
// find content there. It is false in shadow mode.
func (v *View) MayHoldPrivately() bool {
	return v.Catalog().Level() >= feature.Lifecycle && !v.Shadows(registry.HeldRepository)
}

// StagesPrivately reports whether a staged image must not be pullable, even by its digest, until a tag moves
// to it. The image then waits in registry.HeldRepository, and not in the repository of its ref.
func (v *View) StagesPrivately() bool { return v.config.Holds.Staged == "private" }

// OwnRepository reports whether fanout uses a repository for its own purposes. Such a repository is neither
// published nor compared with the catalog.
func OwnRepository(repo string) bool {
	return repo == registry.MarkerRepository || repo == registry.ScratchRepository || repo == registry.HeldRepository
}

// Publishable reports whether the settings p publish a push to a ref automatically. Hold tags, pins, fanout's
// own repositories and the fallback tags for referrers are never published automatically.
func Publishable(p *catalogv1.PublishSettings, ref catalog.Ref) bool {
	if registry.IsHoldTag(ref.Tag) || catalog.PinnedDigest(ref.Tag) != "" || OwnRepository(ref.Repository) {
		return false
	}
	if _, fallback := registry.IsFallbackTag(ref.Tag); fallback {
		return false
	}
	return catalog.MatchPatterns(p.GetRepositories(), p.GetExclude(), ref.Repository)
}

// KeepsOnlySomeTags reports whether the group's subscription limits the tags of a repository, with
// subscribe.keep or subscribe.tags.
func KeepsOnlySomeTags(snap *catalog.Snapshot) bool {
	return snap.Keep() != 0 || snap.KeepRule() != nil
}
