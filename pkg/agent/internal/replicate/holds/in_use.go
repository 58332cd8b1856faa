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

// This file finds the images that the group's clusters run, and puts their holds. They end like all other holds.

const (
	// followPause is the least time between two looks at the clusters, and followRetryDelay the pause after an outage.
	followPause, followRetryDelay = time.Second, 10 * time.Second
	// maxRepositoriesPerDigest bounds the repositories in which a digest is held, besides those that a cluster names.
	maxRepositoriesPerDigest = 16
)

// FollowClusters holds the images that begin to run, until ctx ends. A sweep could come too late, since Harbor's garbage
// collection has no grace period.
func (r *Reconciler) FollowClusters(ctx context.Context, changed wait.Notifier) {
	for r.runLock.Lock(ctx) == nil {
		err := r.holdInUse(ctx, func(string) bool { return false })
		r.runLock.Unlock()
		pause := r.Config.Sweep.Interval // the sweep reports the errors that last
		if local.IsTemporary(err) {
			pause = followRetryDelay
		}
		if _, alive := changed.Wait(ctx, followPause, pause); !alive {
			return
		}
	}
}

// reviewInUse is the work of a sweep. It looks for the images that were not here, and puts lost holds again. A large site
// examines only a share of the others.
func (r *Reconciler) reviewInUse(ctx context.Context, afterOutage bool) error {
	shares := r.shareCount(len(r.inUse) + r.Desired.Catalog().Len())
	return r.holdInUse(ctx, func(digest string) bool {
		return afterOutage || len(r.inUse[digest]) == 0 || r.hasTurn(digest, shares)
	})
}

// holdInUse holds the images of the reported digests that are new, or that again selects.
func (r *Reconciler) holdInUse(ctx context.Context, shouldRecheck func(digest string) bool) (errs error) {
	snap := r.Desired.Catalog()
	reported := r.Desired.Reported(snap)
	r.forgetStoppedImages(reported)
	s := &inUseSearch{Reconciler: r, snap: snap, indexes: map[string]map[string][]string{}}
	outages := 0
	for _, digest := range slices.Sorted(maps.Keys(reported)) {
		if _, known := r.inUse[digest]; known && !shouldRecheck(digest) {
			continue
		}
		held, err := s.holdEverywhere(ctx, digest, reported[digest])
		r.inUse[digest] = held
		if err != nil {
			errs = errors.Join(errs, fmt.Errorf("the hold of the running image %s: %w", digest, err))
		}
		if local.IsTemporary(err) {
			delete(r.inUse, digest)
			outages++
		}
		if outages > 1 && r.Registry.Ping(ctx) != nil {
			break
		}
	}
	return errs
}

// forgetStoppedImages forgets the digests that no longer run, and queues the tags that have stayed for them.
func (r *Reconciler) forgetStoppedImages(reported map[string][]string) {
	if r.inUse == nil {
		r.inUse = map[string][]hold{}
	}
	for digest, held := range r.inUse {
		if reported[digest] != nil {
			continue
		}
		delete(r.inUse, digest)
		if r.Desired.Catalog().Keep() == 0 {
			continue
		}
		for _, h := range held {
			for _, ref := range r.refsOf(h) {
				r.Queue.Add(queue.KeyOf(ref))
			}
		}
	}
}

// inUseSearch is one call of holdInUse.
type inUseSearch struct {
	*Reconciler
	snap    *catalog.Snapshot
	indexes map[string]map[string][]string // by repository, and by a manifest that they list
}

func (s *inUseSearch) holdEverywhere(ctx context.Context, digest string, names []string) (all []hold, _ error) {
	if !strings.HasPrefix(digest, "sha256:") { // no record can name it
		return nil, nil
	}
	repos, errs := s.candidateRepositories(digest, names)
	for _, repo := range repos {
		held, err := s.holdIn(ctx, repo, digest)
		all = append(all, held...)
		errs = errors.Join(errs, err)
	}
	return all, errs
}

// candidateRepositories returns those of this fabric that may have a digest. A mirror can give a repository any name, so the
// store's index is asked, too.
func (s *inUseSearch) candidateRepositories(digest string, names []string) ([]string, error) {
	places, errs := s.Registry.Store.Places(digest, maxRepositoriesPerDigest, func(string) bool { return false })
	registryNames := slices.Clone(names)
	for _, place := range places {
		if place.Digest == digest && place.Manifest {
			registryNames = append(registryNames, place.Repository)
		}
	}
	repos := slices.Clone(names)
	for _, name := range registryNames {
		if repo, ok := s.Names.CatalogName(name); ok {
			repos = append(repos, repo)
		}
	}
	slices.Sort(repos)
	repos = slices.DeleteFunc(slices.Compact(repos), func(repo string) bool {
		delivered, err := s.Refs.IsRepositoryInUse(repo)
		errs = errors.Join(errs, err)
		belongsToFabric := delivered || s.inCatalog(repo) || s.Registry.HasHolds(repo)
		return !belongsToFabric || desired.OwnRepository(repo) || s.Desired.Shadows(repo)
	})
	return repos, errs
}

// holdIn holds the indexes of a repository that list a manifest. If there is none, it holds the manifest itself.
func (s *inUseSearch) holdIn(ctx context.Context, repo, digest string) (held []hold, _ error) {
	if present, err := s.Registry.Contains(ctx, repo, digest); !present {
		return nil, err
	}
	indexes, errs := s.indexesWith(repo, digest)
	for _, image := range slices.Concat(indexes, []string{digest}) {
		if image == digest && len(held) > 0 {
			break
		}
		stage, err := s.Refs.StageOfHold(s.Desired.Catalog(), repo, image, false)
		isHeld := false
		if stage == refs.InUse {
			isHeld, err = s.Registry.HoldInRepository(ctx, repo, image)
		}
		if isHeld {
			held = append(held, hold{repo: repo, digest: image})
		}
		errs = errors.Join(errs, err)
	}
	return held, errs
}

// indexesWith returns the indexes that list a manifest, among those that a repository has, had or holds.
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
	if catalog.MatchScope(s.snap.Demand(), repo) {
		return images, nil
	}
	return images, s.Refs.EachOf(repo, func(_ string, st refs.Stored) bool { // leftovers have no records
		images[st.Base] = true
		return true
	})
}

// ensureManifestCached reads the manifest of a held image again if the cache has lost it. Only that tells whether a cluster
// runs one of its platforms.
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
