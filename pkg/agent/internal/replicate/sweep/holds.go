package sweep

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// ReleaseHolds removes the holds that are no longer needed, moves those that should be private, and puts those that
// are missing. What fails is tried again at the next sweep.
func (s *Sweeper) ReleaseHolds(ctx context.Context) error {
	held, err := s.Registry.Holds()
	if err != nil {
		return err
	}
	snap := s.Desired.Catalog()
	if !desired.IsComplete(snap) {
		return nil // it is not known what is needed
	}
	var errs []error
	var immutable []string
	for c := range snap.AllConflicts() {
		if _, ok := held[c.GetRepository()+"@"+c.GetTarget().GetDigest()]; !ok && c.GetSite() == s.Config.Site && !s.Desired.Shadows(c.GetRepository()) {
			errs = append(errs, s.Registry.Hold(ctx, c.GetRepository(), c.GetTarget().GetDigest()))
		}
	}
	unneeded := func(key string) bool {
		repo, digest, ok := strings.Cut(key, "@")
		if !ok {
			return false
		}
		needed, err := s.needsHold(snap, repo, digest)
		errs = append(errs, err)
		return !needed && err == nil
	}
	keys := slices.DeleteFunc(s.dueHolds(held), func(key string) bool { return !unneeded(key) })
	if len(keys) > 0 && !s.sync(ctx) {
		return errors.Join(errs...)
	}
	snap = s.Desired.Catalog()
	releaser := s.Registry.Releaser()
	for _, key := range keys {
		if !unneeded(key) {
			continue
		}
		repo, digest, _ := strings.Cut(key, "@")
		err = releaser.Release(ctx, repo, digest)
		switch {
		case err == nil:
			s.forgetAhead(snap, repo, digest)
		case errors.Is(err, registry.ErrUnsupported):
			continue // the tag stays for good in such a registry, and does no harm
		case errors.Is(err, registry.ErrImmutable):
			immutable = append(immutable, key)
			continue // until the rule is changed
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("release a hold: %w", err))
		}
	}
	unmoved, err := s.moveHolds(ctx)
	return errors.Join(append(errs, err, s.reportImmutable(held, append(immutable, unmoved...)), s.checkPrivateHolds(ctx))...)
}

// holdsEvery is in how many sweeps each hold is examined once, if there are very many.
const holdsEvery = 12

// dueHolds returns the keys of the holds that this sweep examines. They are sorted, since a hold takes all records of its
// repository.
func (s *Sweeper) dueHolds(holds map[string]bool) []string {
	sweeps := uint32(1 + min(len(holds)/(s.Desired.Few+1), env.Bound(s.Env, holdsEvery-1))) //nolint:gosec // it is positive
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(holds)), func(key string) bool {
		repo, _, _ := strings.Cut(key, "@")
		return hashOf(repo)%sweeps != s.number%sweeps
	})
	slices.Sort(keys)
	return keys
}

// sync waits until this site's catalog has everything that was committed before: what a hold is for may be newer than the catalog
// of a member that is not the root. It returns false if the root does not answer.
func (s *Sweeper) sync(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return s.Node.Sync(ctx) == nil
}

const syncTimeout = 10 * time.Second

// reportImmutable reports holds that a rule for immutable tags keeps from being released, once for each
// project.
func (s *Sweeper) reportImmutable(held map[string]bool, kept []string) error {
	reported := map[string]bool{}
	for key, immutable := range held {
		if immutable {
			reported[s.Explainer.ProjectHere(key)] = true
		}
	}
	for _, key := range kept {
		if held[key] {
			continue
		}
		if project := s.Explainer.ProjectHere(key); !reported[project] {
			reported[project] = true
			s.Events.Warning("HoldsKept", "", fmt.Sprintf("a rule in %s makes the tags %s* of %s immutable, "+
				"so that the content of deleted images stays: let the rule exclude these tags",
				s.Explainer.Address, registry.HoldPrefix, project))
			s.Logger.Warn("a rule for immutable tags keeps fanout-hold.* tags that are no longer needed", "repository", project)
		}
		repo, digest, _ := strings.Cut(key, "@")
		if err := s.Registry.NoteImmutableHold(repo, digest); err != nil {
			return err
		}
	}
	return nil
}

// forgetAhead forgets that content is here ahead of its tag. After a shadow mode it may be needed again.
func (s *Sweeper) forgetAhead(snap *catalog.Snapshot, repo, digest string) {
	for _, rec := range s.Desired.Naming(snap, repo, digest) {
		if desired.HasContent(rec, digest) {
			s.Refs.SetAhead(catalog.RefOf(rec), 0)
		}
	}
}

// needsHold reports whether content must be held here.
func (s *Sweeper) needsHold(snap *catalog.Snapshot, repo, digest string) (bool, error) {
	stage, err := s.Refs.Stage(snap, repo, digest)
	return stage.NeedsHold(), err
}

// releaseDate removes a tag that dates an image, when a newer release has arrived or the image is no longer wanted.
func (s *Sweeper) releaseDate(ctx context.Context, ref catalog.Ref) error {
	shown, err := s.Registry.Observe(ctx, ref)
	if err != nil || shown == "" || s.Desired.Shadows(ref.Repository) {
		return err
	}
	if needed, err := s.Refs.NeedsDate(ref.Repository, shown); needed || err != nil {
		return err
	}
	return s.Registry.DeleteTag(ctx, ref.Repository, ref.Tag)
}
