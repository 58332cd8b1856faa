package holds

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file finds the images that the group's clusters run, and puts holds on them, so that nodes can still
// pull them. A hold is an extra tag that protects an image from garbage collection. Reconcile releases these
// holds like all others.
//
// Reconciler.inUse has the holds of each running digest that was examined. Its entry is empty if the registry
// did not have the image.

const (
	// followPause is the minimum time between two checks of the clusters' reports.
	followPause = time.Second
	// followRetryDelay is the time until the next check after a temporary error of the registry.
	followRetryDelay = 10 * time.Second
	// maxRepositoriesPerDigest limits the repositories in which a digest is held, apart from the repositories that
	// a cluster has named.
	maxRepositoriesPerDigest = 16
)

// FollowClusters puts holds on images as soon as a cluster reports that it runs them, until ctx ends. changed
// signals a new report. The next sweep could come too late, because Harbor's garbage collection has no grace
// period.
func (r *Reconciler) FollowClusters(ctx context.Context, changed wait.Notifier) {
	for {
		if err := r.runLock.Lock(ctx); err != nil {
			return
		}
		neverRecheck := func(string) bool { return false } // examine only the digests that are new
		err := r.holdInUse(ctx, neverRecheck)
		r.runLock.Unlock()

		// A lasting error is not reported here, since the sweep reports it.
		pause := r.Config.Sweep.Interval
		if local.IsTemporary(err) {
			pause = followRetryDelay
		}
		if _, alive := changed.Wait(ctx, followPause, pause); !alive {
			return
		}
	}
}

// reviewInUse checks the running images again, once for each sweep. It looks for the images that the registry
// did not have before, and puts lost holds again. A large site spreads the checks of the images that are
// already held over several sweeps. After an outage, it checks all of them.
func (r *Reconciler) reviewInUse(ctx context.Context, afterOutage bool) error {
	passCount := r.passesToSpreadOver(len(r.inUse) + r.Desired.Catalog().Len())
	return r.holdInUse(ctx, func(digest string) bool {
		return afterOutage || len(r.inUse[digest]) == 0 || r.hasTurn(digest, passCount)
	})
}

// holdInUse puts holds on the images that the clusters report as running. It skips a digest that it has
// examined before, unless shouldRecheck returns true for it. The caller must hold r.runLock.
func (r *Reconciler) holdInUse(ctx context.Context, shouldRecheck func(digest string) bool) (errs error) {
	snap := r.Desired.Catalog()
	reported := r.Desired.ReportedImages(snap)
	r.forgetStoppedImages(reported)

	search := &inUseSearch{Reconciler: r, snap: snap, indexes: map[string]map[string][]string{}}
	temporaryErrors := 0
	for _, digest := range slices.Sorted(maps.Keys(reported)) {
		if _, known := r.inUse[digest]; known && !shouldRecheck(digest) {
			continue
		}

		held, err := search.holdEverywhere(ctx, digest, reported[digest])
		r.inUse[digest] = held
		if err != nil {
			errs = errors.Join(errs, fmt.Errorf("the hold of the running image %s: %w", digest, err))
		}

		if local.IsTemporary(err) {
			delete(r.inUse, digest) // The next call examines it again.
			temporaryErrors++
		}
		// Repeated temporary errors may mean that the registry is down. Then the other digests would fail too.
		if temporaryErrors > 1 && r.Registry.Ping(ctx) != nil {
			break
		}
	}
	return errs
}

// forgetStoppedImages removes the digests that no cluster runs any more from r.inUse. If the group keeps only
// the newest tags, it also queues their refs, because their tags may have been kept only while the images ran.
func (r *Reconciler) forgetStoppedImages(reported map[string][]string) {
	if r.inUse == nil {
		r.inUse = map[string][]hold{}
	}

	for digest, held := range r.inUse {
		if reported[digest] != nil {
			continue
		}
		delete(r.inUse, digest)

		if keepsAllTags := r.Desired.Catalog().Keep() == 0; keepsAllTags {
			continue
		}
		for _, h := range held {
			for _, ref := range r.refsOf(h) {
				r.Queue.Add(queue.KeyOf(ref))
			}
		}
	}
}

// inUseSearch is the state of one call of holdInUse.
type inUseSearch struct {
	*Reconciler
	snap *catalog.Snapshot
	// indexes caches, for each repository, the digests of the indexes that list a manifest. The keys are the
	// repository and then the manifest's digest.
	indexes map[string]map[string][]string
}

// holdEverywhere holds a running image in each repository that has it, and returns the holds. names are the
// repository names that the clusters have reported for it.
func (s *inUseSearch) holdEverywhere(ctx context.Context, digest string, names []string) (all []hold, _ error) {
	if !strings.HasPrefix(digest, "sha256:") {
		return nil, nil // No record can contain such a digest.
	}

	repos, errs := s.candidateRepositories(digest, names)
	for _, repo := range repos {
		held, err := s.holdIn(ctx, repo, digest)
		all = append(all, held...)
		errs = errors.Join(errs, err)
	}
	return all, errs
}

// candidateRepositories returns the repositories of this fabric that may have a digest, by their names in the
// catalog. The reported names are not enough, because a mirror can give a repository any name. So it also
// looks up the digest in the store. After an error, it still returns the repositories that it has found.
func (s *inUseSearch) candidateRepositories(digest string, reported []string) ([]string, error) {
	stored, errs := s.storedRepositories(digest)

	// A reported name may be the one in the catalog or the one in the registry, so it is tried in both ways.
	names := slices.Clone(reported)
	for _, registryName := range slices.Concat(reported, stored) {
		if repo, ok := s.Names.CatalogName(registryName); ok {
			names = append(names, repo)
		}
	}
	slices.Sort(names)

	var repos []string
	for _, repo := range slices.Compact(names) {
		mayHold, err := s.mayHoldIn(repo)
		errs = errors.Join(errs, err)
		if mayHold {
			repos = append(repos, repo)
		}
	}
	return repos, errs
}

// storedRepositories returns the repositories that have a manifest according to the store, by their names in
// the registry.
func (s *inUseSearch) storedRepositories(digest string) (names []string, _ error) {
	// Places returns the store's entries in the order of their digests, starting at this digest. So the result
	// may include other digests, which the loop skips.
	skipNone := func(string) bool { return false }
	places, err := s.Registry.Store.Places(digest, maxRepositoriesPerDigest, skipNone)
	for _, place := range places {
		if place.Digest == digest && place.Manifest {
			names = append(names, place.Repository)
		}
	}
	return names, err
}

// mayHoldIn reports whether this site may hold running images in a repository. The answer is valid even with an
// error, since the catalog or a hold can still show that the repository belongs to this fabric.
func (s *inUseSearch) mayHoldIn(repo string) (bool, error) {
	isInUse, err := s.Refs.IsRepositoryInUse(repo)
	belongsToFabric := isInUse || s.inCatalog(repo) || s.Registry.HasHolds(repo)
	if !belongsToFabric || desired.IsOwnRepository(repo) {
		return false, err
	}
	// In shadow mode, the agent writes nothing to the repository.
	return !s.Desired.Shadows(repo), err
}

// holdIn holds a running manifest in one repository, and returns the holds. It holds the indexes that list the
// manifest. Only if it can hold no such index does it hold the manifest itself.
func (s *inUseSearch) holdIn(ctx context.Context, repo, digest string) (held []hold, _ error) {
	if present, err := s.Registry.Contains(ctx, repo, digest); !present {
		return nil, err
	}

	indexes, errs := s.indexesWith(repo, digest)
	for _, index := range indexes {
		isHeld, err := s.holdIfInUse(ctx, repo, index)
		if isHeld {
			held = append(held, hold{repo: repo, digest: index})
		}
		errs = errors.Join(errs, err)
	}
	if len(held) > 0 {
		return held, errs // An index already protects the manifest.
	}

	isHeld, err := s.holdIfInUse(ctx, repo, digest)
	if isHeld {
		held = append(held, hold{repo: repo, digest: digest})
	}
	return held, errors.Join(errs, err)
}

// holdIfInUse holds an image in its own repository if its stage, the reason for a hold, is refs.InUse. It
// reports whether it has held the image.
func (s *inUseSearch) holdIfInUse(ctx context.Context, repo, image string) (isHeld bool, _ error) {
	const private = false
	stage, err := s.Refs.StageOfHold(s.Desired.Catalog(), repo, image, private)
	if stage != refs.InUse {
		return false, err
	}
	return s.Registry.HoldInRepository(ctx, repo, image)
}

// indexesWith returns the digests of the indexes that list a manifest. It considers the indexes that a
// repository has, had before, or holds.
func (s *inUseSearch) indexesWith(repo, digest string) ([]string, error) {
	if isIndex := len(s.Refs.Children(digest)) > 0; isIndex {
		return nil, nil
	}

	if s.indexes[repo] == nil {
		images, err := s.possibleIndexes(repo)
		if err != nil {
			return nil, err
		}
		s.indexes[repo] = map[string][]string{}
		for _, image := range slices.Sorted(maps.Keys(images)) {
			for _, child := range s.Refs.Children(image) {
				s.indexes[repo][child] = append(s.indexes[repo][child], image)
			}
		}
	}
	return s.indexes[repo][digest], nil
}

// possibleIndexes returns the digests of the images of a repository that may be indexes: its held images, the
// former images of its records, and their current indexes.
func (s *inUseSearch) possibleIndexes(repo string) (map[string]bool, error) {
	images, err := s.Registry.HoldsFor(repo)
	if err != nil {
		return nil, err
	}

	for record := range s.snap.Repository(repo) {
		for _, earlier := range record.GetHistory() {
			images[earlier] = true
		}
		for _, t := range catalog.Images(record) {
			if desired.IsIndex(t.Descriptor) {
				images[t.Descriptor.GetDigest()] = true
			}
		}
	}

	// Demand is the subscription for which this site's catalog was received.
	if catalog.MatchScope(s.snap.Demand(), repo) {
		return images, nil
	}

	// The group no longer subscribes to the repository. The tags that remain there have no records, so take
	// the digests that this site has last delivered for them (Base).
	err = s.Refs.EachOf(repo, func(_ string, state refs.Stored) bool {
		images[state.Base] = true
		return true
	})
	return images, err
}

// ensureManifestCached reads the manifest of a held image again if the cache has lost it. The manifest is
// needed to determine whether a cluster runs one of the image's platforms. It returns only temporary errors.
func (r *Reconciler) ensureManifestCached(ctx context.Context, h hold) error {
	snap := r.Desired.Catalog()
	if h.private || len(snap.Clusters()) == 0 || snap.Purged(h.repo, h.digest) {
		return nil
	}
	if _, err := r.Registry.CacheManifest(ctx, h.repo, h.digest); local.IsTemporary(err) {
		return err
	}
	return nil
}
