package history

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/naming"
	"github.com/fanout-io/fanout/pkg/store"
)

// The tags that a registry of headquarters had before the agent came are not pushes. So the agent
// lists the names of all tags at its first start, and again after the registry was wiped or restored: this is
// the baseline. No tag is read for it, so it is quick.
//
// The baseline is kept for each repository, so one that can't be listed affects itself alone: it gets its
// baseline when it can be listed. A repository that was not in the first complete list of repositories is
// new: all of its tags are pushes. The old tags are kept in the store, as states of refs.

const (
	// BaselineKey marks in the store that a first sweep has ended. Earlier versions had no other baseline.
	BaselineKey = "baseline"
	// reposListedKey holds the BaselineEntry of the first complete list of repositories.
	reposListedKey = "baselineCatalog"
	// BaselinePrefix and a repository's name make the key of its BaselineEntry.
	BaselinePrefix = "baseline/"
	// baselinesAtOnce is how many repositories are listed at the same time.
	baselinesAtOnce = 8
	// ListTimeout is how long a sweep waits for the next list of tags for the baseline.
	ListTimeout = 10 * time.Second
	// baselineTimeout bounds the list for which a publish waits.
	baselineTimeout = 15 * time.Second
)

// BaselineEntry says what the baseline has of a repository, or of the list of repositories.
type BaselineEntry struct {
	// Losses is how often the registry had been wiped or restored then. An entry with another number has no
	// meaning.
	Losses int `json:"losses"`
	// Pending: the repository's tags have not been listed yet.
	Pending bool `json:"pending,omitempty"`
	// At is when the list was read. Earlier versions did not store it.
	At time.Time `json:"at,omitzero"`
}

// Baseline is what is known of the registry's repositories. It is a copy of what is in the store.
type Baseline struct {
	turn  wait.Locks    // of repositories whose tags are listed
	lists chan struct{} // has an element for each list in progress

	mu sync.Mutex
	// reposListed is nil until a complete list of repositories was read.
	reposListed  *BaselineEntry
	repositories map[string]BaselineEntry
}

// loadBaseline reads what an earlier process stored.
func (h *History) loadBaseline() error {
	b := &h.baseline
	b.repositories, b.lists = map[string]BaselineEntry{}, make(chan struct{}, baselinesAtOnce)
	if !h.Config.Headquarters() {
		return nil
	}
	stored, err := h.Store.Values(BaselinePrefix)
	if err != nil {
		return err
	}
	for repo, v := range stored {
		var e BaselineEntry
		if err := json.Unmarshal(v, &e); err != nil {
			return fmt.Errorf("%w: the baseline of %s: %w", naming.ErrDamagedValue, repo, err)
		}
		b.repositories[repo] = e
	}
	if err := h.Store.ReadValue(reposListedKey, &b.reposListed); err != nil || b.reposListed != nil {
		return err
	}
	d := h.DistrustNow()
	publishesOld := h.Config.Publish.Existing == "publish" && !h.isSuspended()
	_, err = h.Store.Value(BaselineKey)
	switch {
	case err == nil && (d.At.IsZero() || d.Swept): // an earlier version has read all of this registry
	case errors.Is(err, store.ErrNotFound) && d.At.IsZero() && publishesOld: // old tags are pushes, too
	case err != nil && !errors.Is(err, store.ErrNotFound):
		return err
	default:
		return nil
	}
	return h.EnterBaseline(nil, nil, true)
}

// SweptBefore reports whether a sweep of this registry has ever ended.
func (h *History) SweptBefore() bool {
	_, err := h.Store.Value(BaselineKey)
	return err == nil
}

// InBaseline returns the entry of a repository.
func (h *History) InBaseline(repo string) (e BaselineEntry, ok bool) {
	losses := h.DistrustNow().Losses
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	e, ok = b.repositories[repo]
	return e, ok && e.Losses == losses
}

// HasBaseline reports whether a tag of a repository counts as a push when nothing is known of it.
func (h *History) HasBaseline(repo string) bool {
	if e, ok := h.InBaseline(repo); ok {
		return !e.Pending
	}
	return h.ReposListed()
}

// BaselineAt returns when the old tags of a repository were listed, or zero. Its other tags were pushed later.
func (h *History) BaselineAt(repo string) time.Time {
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	if at := b.repositories[repo].At; !at.IsZero() || b.reposListed == nil {
		return at
	}
	return b.reposListed.At
}

// ReposListed reports whether a complete list of the registry's repositories was read, at any time since it
// was first seen.
func (h *History) ReposListed() bool {
	losses := h.DistrustNow().Losses
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.reposListed != nil && b.reposListed.Losses == losses
}

// EnterBaseline enters repositories that have no entry yet. Those of found are new if a complete list was
// read earlier, else their tags are to be listed. Those of named are to be listed in any case: the registry
// does not list them, so nothing says that they are new. All is durable at once, so that a restart does not
// make a new repository an old one.
func (h *History) EnterBaseline(found, named []string, complete bool) error {
	losses := h.DistrustNow().Losses
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	listed := b.reposListed != nil && b.reposListed.Losses == losses
	entries := map[string]BaselineEntry{}
	enter := func(repos []string, pending bool) {
		for _, repo := range repos {
			e, ok := b.repositories[repo]
			if _, entered := entries[repo]; !entered && !desired.OwnRepository(repo) && (!ok || e.Losses != losses) {
				entries[repo] = BaselineEntry{Losses: losses, Pending: pending}
			}
		}
	}
	enter(found, !listed)
	enter(named, true)
	if complete = complete && !listed; !complete && len(entries) == 0 {
		return nil
	}
	values := map[string][]byte{}
	put := func(key string, e BaselineEntry) (err error) {
		values[key], err = json.Marshal(e)
		return err
	}
	for repo, e := range entries {
		if err := put(BaselinePrefix+repo, e); err != nil {
			return err
		}
	}
	all := BaselineEntry{Losses: losses, At: h.Env.Now()}
	if complete {
		if err := put(reposListedKey, all); err != nil {
			return err
		}
	}
	if err := h.Store.PutValues(values); err != nil {
		return err
	}
	maps.Copy(b.repositories, entries)
	if complete {
		b.reposListed = &all
	}
	return nil
}

// PendingBaselines returns the repositories whose tags are still to be listed.
func (h *History) PendingBaselines() (out []string) {
	losses := h.DistrustNow().Losses
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	for repo, e := range b.repositories {
		if e.Pending && e.Losses == losses {
			out = append(out, repo)
		}
	}
	slices.Sort(out)
	return out
}

// EnteredRepositories returns all repositories with an entry, also those from before the registry was lost.
func (h *History) EnteredRepositories() []string {
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.repositories))
}

// ListBaseline lists the old tags of a repository. After an error it stays pending. The list does not begin
// once start has ended.
func (h *History) ListBaseline(ctx, start context.Context, repo string) error {
	done, err := h.baseline.turn.Lock(start, repo)
	if err != nil {
		return err
	}
	defer done()
	select {
	case <-start.Done():
		return context.Cause(start)
	case h.baseline.lists <- struct{}{}:
		defer func() { <-h.baseline.lists }()
	}
	if e, ok := h.InBaseline(repo); !ok || !e.Pending {
		return nil // another goroutine has just listed them, so newer tags are pushes
	}
	d := h.DistrustNow()
	tags := map[string]bool{}
	for tag, err := range h.Registry.Tags(ctx, repo) {
		if errors.Is(err, registry.ErrNotFound) || errors.Is(err, registry.ErrProxyCache) {
			break // all tags that a proxy cache has once it is an ordinary project are pushes
		}
		if err != nil {
			return err
		}
		tags[tag] = true
	}
	if err := h.Refs.ListOld(repo, tags, d.At); err != nil {
		return err
	}
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.repositories[repo].Losses != d.Losses {
		return nil // the registry was lost meanwhile: they are listed again
	}
	e := BaselineEntry{Losses: d.Losses, At: h.Env.Now()}
	if err := h.Store.WriteValue(BaselinePrefix+repo, e); err != nil {
		return err
	}
	b.repositories[repo] = e
	return nil
}

// BeforePublish lists the old tags of a repository that the agent did not know, as when the registry does not
// list its repositories. So a later push there is recognised.
func (h *History) BeforePublish(ctx context.Context, repo string) {
	if _, ok := h.InBaseline(repo); ok || h.ReposListed() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, baselineTimeout)
	defer cancel()
	err := h.EnterBaseline([]string{repo}, nil, false)
	if err == nil {
		err = h.ListBaseline(ctx, ctx, repo)
	}
	if err != nil {
		h.Logger.Debug("the old tags of a repository were not listed; the next sweep tries again", "repository", repo, "error", err)
	}
}
