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
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/store"
)

// The tags that a registry of headquarters had before the agent came are not pushes. So the agent
// lists the names of all tags at its first start, and again after the registry was wiped or restored: this is
// the baseline. No tag is read for it, so it is quick.
//
// The baseline is kept for each repository, so one that can't be listed affects itself alone: it gets its
// baseline when it can be listed. A repository that was not in the first complete list of repositories is
// new: all of its tags are pushes. The old tags are kept in the store, as states of refs.
//
// A registry may hide what the account may not see. If a list lacked something, that holds only for the account
// that read the list. Harbor is also asked for its dates: see installed.go.

const (
	// BaselineKey holds the time at which a first sweep ended, even if it could not read everything.
	BaselineKey = "baseline"
	// SweepKey holds the progress of the sweeps.
	SweepKey = "sweep"
	// reposListedKey holds the BaselineEntry of the first complete list of repositories.
	reposListedKey = "baselineCatalog"
	// BaselinePrefix and a repository's name make the key of its BaselineEntry.
	BaselinePrefix = "baseline/"
	// maxConcurrentLists is how many repositories are listed at the same time.
	maxConcurrentLists = 8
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
	// MissingFor is set if the entry relies on something that the registry did not show. It is the name of the account,
	// which is empty for a client without one. Earlier versions did not store it.
	MissingFor *string `json:"missingFor,omitempty"`
}

// isOfOtherAccount reports whether the entry relies on what another account could not see.
func (e BaselineEntry) isOfOtherAccount(account string) bool {
	return e.MissingFor != nil && *e.MissingFor != account
}

// Baseline is what is known of the registry's repositories. It is a copy of what is in the store.
type Baseline struct {
	repoLocks wait.Locks    // of repositories whose tags are listed
	listSlots chan struct{} // has an element for each list in progress

	mu sync.Mutex
	// reposListed is nil until a complete list of repositories was read.
	reposListed  *BaselineEntry
	repositories map[string]BaselineEntry
	// installedAt is when the agent first reached its Harbor, or zero.
	installedAt time.Time
	// confirmedNew has the repositories that Harbor has created since then. It only saves requests, and is not stored.
	confirmedNew map[string]bool
}

// loadBaseline reads what an earlier process stored.
func (h *History) loadBaseline() error {
	baseline := &h.baseline
	baseline.repositories = map[string]BaselineEntry{}
	baseline.confirmedNew = map[string]bool{}
	baseline.listSlots = make(chan struct{}, maxConcurrentLists)
	if !h.Config.Headquarters() {
		return nil
	}

	account := h.Config.Registry.Username
	stored, err := h.Store.Values(BaselinePrefix)
	if err != nil {
		return err
	}
	for repo, value := range stored {
		var entry BaselineEntry
		if err := json.Unmarshal(value, &entry); err != nil {
			return fmt.Errorf("%w: the baseline of %s: %w", naming.ErrDamagedValue, repo, err)
		}
		if entry.isOfOtherAccount(account) {
			entry = BaselineEntry{Losses: entry.Losses, Pending: true}
		}
		baseline.repositories[repo] = entry
	}

	if err := h.Store.ReadValue(reposListedKey, &baseline.reposListed); err != nil {
		return err
	}
	if baseline.reposListed != nil && baseline.reposListed.isOfOtherAccount(account) {
		baseline.reposListed = nil
	}
	if baseline.reposListed == nil {
		if err := h.skipBaselineIfNeedless(); err != nil {
			return err
		}
	}
	return h.loadInstalled(h.firstSweptAt())
}

// skipBaselineIfNeedless notes that all tags of which nothing is known are pushes. That is true if the configuration says
// so, or if version 0.1.0 has read the whole registry.
func (h *History) skipBaselineIfNeedless() error {
	// That version stored BaselineKey only after it had read everything. Later ones also store the progress of their sweeps,
	// and entries for repositories.
	hasSwept, err := h.hasValue(BaselineKey)
	if err != nil {
		return err
	}
	hasProgress, err := h.hasValue(SweepKey)
	if err != nil {
		return err
	}
	isOfFirstVersion := hasSwept && !hasProgress && len(h.baseline.repositories) == 0

	loss := h.LastLoss()
	wasLost := !loss.At.IsZero()
	hasReadAll := isOfFirstVersion && (!wasLost || loss.Swept)
	publishesOld := h.Config.Publish.Existing == "publish" && !wasLost && !h.isSuspended()
	if !hasReadAll && !publishesOld {
		return nil
	}
	return h.EnterBaseline(nil, nil, true)
}

// hasValue reports whether the store has a key.
func (h *History) hasValue(key string) (bool, error) {
	_, err := h.Store.Value(key)
	if errors.Is(err, store.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// firstSweptAt returns when the first sweep ended, or zero.
func (h *History) firstSweptAt() time.Time {
	text, _ := h.Store.Value(BaselineKey)
	at, _ := time.Parse(time.RFC3339, string(text))
	return at
}

// SweptBefore reports whether a sweep of this registry has ever ended.
func (h *History) SweptBefore() bool {
	_, err := h.Store.Value(BaselineKey)
	return err == nil
}

// BaselineOf returns the entry of a repository.
func (h *History) BaselineOf(repo string) (entry BaselineEntry, ok bool) {
	losses := h.LastLoss().Losses
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	entry, ok = b.repositories[repo]
	return entry, ok && entry.Losses == losses
}

// HasBaseline reports whether a tag of a repository counts as a push when nothing is known of it.
func (h *History) HasBaseline(repo string) bool {
	if e, ok := h.BaselineOf(repo); ok {
		return !e.Pending
	}
	return h.ReposListed()
}

// isPresumedNew reports whether a repository counts as new only because the registry did not show it earlier.
func (h *History) isPresumedNew(repo string) bool {
	e, _ := h.BaselineOf(repo)
	wasListed := !e.At.IsZero() && e.MissingFor == nil
	if wasListed || !h.HasBaseline(repo) {
		return false
	}
	h.baseline.mu.Lock()
	defer h.baseline.mu.Unlock()
	return !h.baseline.confirmedNew[repo]
}

// confirmNew notes that a repository was created after the installation.
func (h *History) confirmNew(repo string) {
	h.baseline.mu.Lock()
	defer h.baseline.mu.Unlock()
	h.baseline.confirmedNew[repo] = true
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
	losses := h.LastLoss().Losses
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.reposListed != nil && b.reposListed.Losses == losses
}

// EnterBaseline enters repositories that have no entry yet. The repositories in found are new if an earlier complete list
// lacked them. Otherwise their old tags must be listed. So must those of the named repositories, since the registry
// does not list them. All entries are stored at once, so that a restart does not make a new repository an old one.
func (h *History) EnterBaseline(found, configured []string, complete bool) error {
	losses := h.LastLoss().Losses
	baseline := &h.baseline
	baseline.mu.Lock()
	defer baseline.mu.Unlock()
	wasListed := baseline.reposListed != nil && baseline.reposListed.Losses == losses
	entries := map[string]BaselineEntry{}
	enter := func(repos []string, pending bool) {
		for _, repo := range repos {
			e, ok := baseline.repositories[repo]
			if _, entered := entries[repo]; !entered && !desired.OwnRepository(repo) && (!ok || e.Losses != losses) {
				entries[repo] = BaselineEntry{Losses: losses, Pending: pending}
			}
		}
	}
	enter(found, !wasListed)
	enter(configured, true)
	isFirstCompleteList := complete && !wasListed
	if !isFirstCompleteList && len(entries) == 0 {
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
	listEntry := BaselineEntry{Losses: losses, At: h.Env.Now(), MissingFor: &h.Config.Registry.Username}
	if isFirstCompleteList {
		if err := put(reposListedKey, listEntry); err != nil {
			return err
		}
	}
	if err := h.Store.PutValues(values); err != nil {
		return err
	}
	maps.Copy(baseline.repositories, entries)
	if isFirstCompleteList {
		baseline.reposListed = &listEntry
	}
	return nil
}

// PendingBaselines returns the repositories whose tags are still to be listed.
func (h *History) PendingBaselines() (out []string) {
	losses := h.LastLoss().Losses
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
func (h *History) ListBaseline(ctx, startCtx context.Context, repo string) error {
	isPending := func() bool {
		e, ok := h.BaselineOf(repo)
		return ok && e.Pending
	}
	return h.listBaselineIf(ctx, startCtx, repo, isPending)
}

// listBaselineIf is ListBaseline for a repository that needs the list as long as isNeeded says so.
func (h *History) listBaselineIf(ctx, startCtx context.Context, repo string, isNeeded func() bool) error {
	unlock, err := h.baseline.repoLocks.Lock(startCtx, repo)
	if err != nil {
		return err
	}
	defer unlock()
	select {
	case <-startCtx.Done():
		return context.Cause(startCtx)
	case h.baseline.listSlots <- struct{}{}:
		defer func() { <-h.baseline.listSlots }()
	}
	if !isNeeded() {
		return nil // another goroutine has just listed them, so newer tags are pushes
	}
	loss := h.LastLoss()
	tags, exists, err := h.listOldTags(ctx, repo)
	if err != nil {
		return err
	}
	if err := h.Refs.MarkOld(repo, tags, loss.At); err != nil {
		return err
	}
	baseline := &h.baseline
	baseline.mu.Lock()
	defer baseline.mu.Unlock()
	if baseline.repositories[repo].Losses > loss.Losses {
		return nil // the registry was lost meanwhile: they are listed again
	}
	entry := BaselineEntry{Losses: loss.Losses, At: h.Env.Now()}
	if !exists {
		entry.MissingFor = &h.Config.Registry.Username
	}
	if err := h.Store.WriteValue(BaselinePrefix+repo, entry); err != nil {
		return err
	}
	baseline.repositories[repo] = entry
	return nil
}

// listOldTags returns the tags of a repository, without those that are known to be pushes. exists is false if the registry
// denies that it has the repository.
func (h *History) listOldTags(ctx context.Context, repo string) (tags map[string]bool, exists bool, err error) {
	tags = map[string]bool{}
	for tag, err := range h.Registry.Tags(ctx, repo) {
		switch {
		case errors.Is(err, registry.ErrProxyCache):
			return nil, true, nil // all tags that a proxy cache has once it is an ordinary project are pushes
		case errors.Is(err, registry.ErrNotFound):
			// A proxy may answer 404 to everything while the registry behind it starts.
			return nil, false, h.Registry.Ping(ctx)
		case err != nil:
			return nil, false, err
		}
		tags[tag] = true
	}

	pushed, err := h.pushedSinceInstalled(ctx, repo)
	for _, tag := range pushed {
		delete(tags, tag)
	}
	return tags, true, err
}

// BeforePublish lists the old tags of a repository that the agent did not know, as when the registry does not
// list its repositories. So a later push there is recognised.
func (h *History) BeforePublish(ctx context.Context, repo string) {
	if _, ok := h.BaselineOf(repo); ok || h.ReposListed() {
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
