// Package desired determines which tags and images a site's registry should have, according to the catalog and
// the site's configuration. It reads snapshots of the catalog and does no I/O. Its own state consists of
// caches, of a few facts that other packages set, and of a count of the running writes that a takeover allows
// in shadow mode.
package desired

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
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
//   - Its demand is the set of repositories that it or a group below it asks for (IsSubscribedAt).
//   - subscribe.tags filters the tags by name (IsSelectedAt).
//   - subscribe.keep limits each repository to its newest images; 0 means no limit.
//
// A group keeps a tag that passes subscribe.tags and subscribe.keep (Keeps, IsKeptAt).
// The group's keep rule contains the filter, and determines whether live releases and pinned images are kept
// regardless of the limit. Without a rule, as in older versions, the limit counts tags instead of images.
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
	keptTagsAtFreeze repositoryCache[map[string]bool]                // wasKeptAtFreeze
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
	return recovery.RevisionBefore(snap, uint64(v.BatchSize)) //nolint:gosec // it is not negative
}

// Publishes reports whether the current settings publish a push to a ref automatically.
func (v *View) Publishes(ref catalog.Ref) bool {
	return IsPublishable(v.Catalog().Settings().GetPublish(), ref)
}

// IsComplete reports whether the group has received a whole catalog: it has an epoch, and is not in the middle
// of a resync, in which its parent sends it all records again.
func IsComplete(snap *catalog.Snapshot) bool {
	return snap.Position().GetEpoch() != "" && snap.Resyncing() == ""
}

// IsDropped reports whether the group receives no records of a repository, because neither it nor a group
// below it asks for them. It is false at headquarters, which has no demand, and for fanout's own repositories.
func IsDropped(snap *catalog.Snapshot, repo string) bool {
	return snap.Demand() != nil && !catalog.MatchScope(snap.Demand(), repo) && !IsOwnRepository(repo)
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

// IsOwnRepository reports whether fanout uses a repository for its own purposes. Such a repository is neither
// published nor compared with the catalog.
func IsOwnRepository(repo string) bool {
	return repo == registry.MarkerRepository || repo == registry.ScratchRepository || repo == registry.HeldRepository
}

// IsPublishable reports whether the settings p publish a push to a ref automatically. Hold tags, pins, fanout's
// own repositories and the fallback tags for referrers are never published automatically. Builds for upgrades
// always are, since they change nothing until they are promoted.
func IsPublishable(p *catalogv1.PublishSettings, ref catalog.Ref) bool {
	if registry.IsHoldTag(ref.Tag) || catalog.PinnedDigest(ref.Tag) != "" || IsOwnRepository(ref.Repository) {
		return false
	}
	if _, fallback := registry.IsFallbackTag(ref.Tag); fallback {
		return false
	}
	if ref.Repository == upgraderef.Repository {
		return ref.Tag != upgraderef.Tag
	}
	return catalog.MatchPatterns(p.GetRepositories(), p.GetExclude(), ref.Repository)
}
