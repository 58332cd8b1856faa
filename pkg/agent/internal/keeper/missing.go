package keeper

import (
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Some registries, such as Amazon ECR, have only the repositories that a person created; a Harbor may have
// only such projects. When a push is refused for that, the agent tries all repositories that it needs, so
// that the person can create everything at once.

const (
	// searchTimeout bounds a search. 'fanoutctl doctor' waits for one.
	searchTimeout = 6 * time.Second
	// missingEvery is the time between two searches while something is missing.
	missingEvery = 15 * time.Second
	// MaxSearched bounds the repositories that a search tries, and those that 'fanoutctl doctor' names.
	MaxSearched = 100
)

// FollowMissing searches when a push has failed because its repository is missing, and again until none is.
func (k *Keeper) FollowMissing(ctx context.Context) {
	for {
		if len(k.Missing.All()) == 0 {
			select {
			case <-ctx.Done():
				return
			case <-k.Missing.Found:
			}
		}
		k.SearchMissing(ctx)
		if !work.Sleep(ctx, missingEvery) {
			return
		}
	}
}

// SearchMissing finds out which of the repositories that this site needs are missing. Refs that failed for
// one that exists now are retried at once.
func (k *Keeper) SearchMissing(ctx context.Context) {
	if k.searchingMissing.Lock(ctx) != nil {
		return
	}
	defer k.searchingMissing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	repos := k.neededRepositories()
	lacks := make([]bool, len(repos))
	var g errgroup.Group
	g.SetLimit(work.PerRepository)
	for i, repo := range repos {
		lacks[i] = k.Missing.Has(repo)
		if i >= MaxSearched {
			continue
		}
		g.Go(func() error {
			if err := k.tryRepository(ctx, repo); err == nil || k.MustCreate(err) { // another error says nothing
				lacks[i] = err != nil
			}
			return nil
		})
	}
	_ = g.Wait()
	now := map[string]bool{}
	for i, repo := range repos {
		if lacks[i] {
			now[repo] = true
		}
	}
	k.updateMissing(k.Missing.Replace(now), now)
}

// updateMissing updates the advice for pending refs whose repositories are missing, and retries those whose
// repositories exist now.
func (k *Keeper) updateMissing(before, now map[string]bool) {
	pending, _ := k.Progress.Snapshot()
	for _, p := range pending {
		cause := causes.Exact(p.GetTrouble())
		if cause != causes.CauseNoRepository && cause != causes.CauseNoProject {
			continue
		}
		ref := catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()}
		if before[ref.Repository] && !now[ref.Repository] {
			k.Queue.Add(work.KeyOf(ref))
			continue
		}
		if mend := k.FixFor(cause, ref); mend != p.GetTrouble().GetMend() {
			k.Progress.Update(ref, func(p *treev1.PendingRef) {
				if causes.Exact(p.GetTrouble()) == cause {
					p.Trouble = proto.CloneOf(p.GetTrouble())
					p.Trouble.Mend = mend
				}
			}, false)
		}
	}
}

// neededRepositories returns the agent's own repositories and those of pending refs. Any other has a tag
// already, so it exists. Those that are known to be missing come first.
func (k *Keeper) neededRepositories() []string {
	needed := map[string]bool{local.MarkerRepository: true, local.ScratchRepository: true}
	snap := k.Node.Catalog()
	pending, _ := k.Progress.Snapshot()
	for _, p := range pending {
		if rec, ok := snap.Get(catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()}); ok && !catalog.Tombstone(rec) {
			needed[p.GetRepository()] = true
		}
	}
	for repo := range needed {
		if k.Shadows(repo) {
			delete(needed, repo)
		}
	}
	repos := slices.DeleteFunc(k.Missing.All(), func(repo string) bool { return !needed[repo] })
	for _, repo := range repos {
		delete(needed, repo)
	}
	return append(repos, slices.Sorted(maps.Keys(needed))...)
}

// tryRepository pushes two bytes to a repository. Nothing else shows whether a registry creates it on a push.
func (k *Keeper) tryRepository(ctx context.Context, repo string) error {
	if err := k.Registry.EnsureRepository(ctx, repo); err != nil {
		return err
	}
	return k.History.PutBlob(ctx, repo, "{}")
}
