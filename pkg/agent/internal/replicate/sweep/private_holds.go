package sweep

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// strangersEvery is after how many sweeps an agent without private holds looks for those that Harbor has copied.
const strangersEvery = 12

// moveHolds moves the holds that should be private and are not. It returns those whose old tag is immutable.
func (s *Sweeper) moveHolds(ctx context.Context) (immutable []string, failed error) {
	holds, err := s.Registry.HoldsInRepositories()
	if err != nil || s.unavailable != nil {
		return nil, err
	}
	for _, key := range s.dueHolds(holds) {
		repo, digest, _ := strings.Cut(key, "@")
		needed, err := s.needsHold(s.Desired.Catalog(), repo, digest)
		if needed && err == nil {
			err = s.Registry.MoveHold(ctx, repo, digest)
		}
		switch {
		case errors.Is(err, registry.ErrImmutable):
			immutable = append(immutable, key)
		case errors.Is(err, registry.ErrUnavailable), ctx.Err() != nil:
			return immutable, err
		case err != nil && !errors.Is(err, registry.ErrUnsupported):
			failed = fmt.Errorf("move a hold: %w", err)
		}
	}
	return immutable, failed
}

// checkPrivateHolds compares the private holds in the registry with those in the store. Lost ones are put again.
func (s *Sweeper) checkPrivateHolds(ctx context.Context) error {
	holds, err := s.Registry.Holds()
	if err != nil || s.unavailable != nil || !s.Desired.MayHoldPrivately() {
		return err
	}
	put := map[string]string{} // by tag
	for key := range holds {   // before the list, so that a hold that is put meanwhile does not seem lost
		repo, digest, _ := strings.Cut(key, "@")
		if s.Registry.PlaceOf(repo, digest) != repo {
			put[local.HoldRef(registry.HeldRepository, repo, digest).Tag] = key
		}
	}
	copied := s.Config.Registry.Type == registry.TypeHarbor && s.number%strangersEvery == 0
	if len(put) == 0 && len(s.strangers) == 0 && s.listedHolds && !copied {
		return nil
	}
	tags, err := s.Registry.PrivateTags(ctx)
	s.listedHolds = !errors.Is(err, registry.ErrUnavailable)
	if err != nil {
		if len(put) == 0 {
			return nil // the account may have no rights there
		}
		return err
	}
	var errs []error
	var lost []string
	for tag, key := range put {
		if !tags[tag] {
			lost = append(lost, key)
		}
		delete(tags, tag)
	}
	slices.Sort(lost)
	for _, key := range lost {
		repo, digest, _ := strings.Cut(key, "@")
		errs = append(errs, s.repairHold(repo, digest))
	}
	return errors.Join(append(errs, s.settleStrangers(ctx, tags))...)
}

// repairHold has a private hold put again whose tag is lost. The holds of deletions and conflicts are left to verify and
// the scrub.
func (s *Sweeper) repairHold(repo, digest string) error {
	for _, rec := range s.Desired.Naming(s.Desired.Catalog(), repo, digest) {
		if ref := catalog.RefOf(rec); desired.HasContent(rec, digest) {
			if err := s.Registry.LosePrivateHold(repo, digest); err != nil {
				return err
			}
			s.Refs.SetAhead(ref, 0)
			s.Queue.Add(queue.KeyOf(ref))
		}
	}
	return nil
}

// settleStrangers handles the private holds that this agent does not know, by the rules of unknown_holds.go. It takes over
// those that it needs, and removes the others when it sees them for the second time.
func (s *Sweeper) settleStrangers(ctx context.Context, tags map[string]bool) error {
	before := s.strangers
	s.strangers = map[string]bool{}
	repos := map[string]string{} // by the end of their tags
	suffix := func(tag string) string { return tag[strings.Index(tag, ".")+1:] }
	for tag := range tags {
		digest := local.HeldDigest(tag)
		if digest != "" && len(repos) == 0 {
			for repo := range s.Desired.Catalog().Repositories("**") {
				repos[suffix(local.HoldRef(registry.HeldRepository, repo, digest).Tag)] = repo
			}
		}
		if digest != "" && repos[suffix(tag)] != "" {
			s.strangers[tag] = true
		}
	}
	if len(s.strangers) == 0 || !s.sync(ctx) || !s.hasNewestCatalog() {
		return nil
	}
	alone, err := s.aloneHere(ctx)
	errs, snap, releaser := []error{err}, s.Desired.Catalog(), s.Registry.Releaser()
	byRepository := func(a, b string) int { return strings.Compare(suffix(a), suffix(b)) }
	lost := lostConflicts(snap)
	for _, tag := range slices.SortedFunc(maps.Keys(s.strangers), byRepository) {
		repo, digest := repos[suffix(tag)], local.HeldDigest(tag)
		needed, err := s.needsHold(snap, repo, digest)
		switch {
		case err != nil:
		case needed:
			err = s.Registry.NotePrivateHold(repo, digest)
		case before[tag] && alone && s.Config.Registry.Shared == "" && !lost[repo+"@"+digest]:
			err = releaser.ReleasePrivate(ctx, repo, digest)
		}
		if !errors.Is(err, registry.ErrUnsupported) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
