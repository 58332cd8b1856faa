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

// Headquarters publishes each tag that is pushed to its registry. But the tags that the registry had before
// the agent was installed are not pushes, and must not be published automatically. They are called old tags.
// To recognize them, the agent lists the names of all tags at its first start, and again after a loss of the
// registry (a wipe or a restore). This list is the baseline. It is quick to make, since no manifest is read.
//
// The baseline is made in two steps:
//
//  1. EnterBaseline creates a pending entry for each repository that the registry lists.
//  2. ListBaseline lists the tags of one repository, stores them as old in the states of their refs, and
//     marks the entry as done.
//
// So a repository that can't be listed delays no other, and gets its baseline later. A repository that was not
// in the first complete list of repositories is new: it needs no second step, and all of its tags are pushes.
//
// A registry may hide what the agent's account may not see. So if a list lacked something, that result is
// valid only for the account that read the list. With Harbor, the agent also checks dates: see installed.go.

const (
	// BaselineKey is the store's key for the time at which the first sweep ended, even if that sweep could not
	// read everything.
	BaselineKey = "baseline"
	// SweepKey is the store's key for the progress of the sweeps.
	SweepKey = "sweep"
	// reposListedKey is the store's key for the BaselineEntry of the first complete list of repositories.
	reposListedKey = "baselineCatalog"
	// BaselinePrefix, followed by the name of a repository, is the store's key for the BaselineEntry of that
	// repository.
	BaselinePrefix = "baseline/"

	// maxConcurrentLists is the number of repositories whose tags may be listed at the same time.
	maxConcurrentLists = 8
	// ListTimeout is how long a sweep waits for the next list of tags for the baseline.
	ListTimeout = 10 * time.Second
	// baselineTimeout is how long BeforePublish may delay a publish to list the old tags.
	baselineTimeout = 15 * time.Second
)

// BaselineEntry is the state of the baseline for one repository, or for the list of repositories. It is stored
// as JSON.
type BaselineEntry struct {
	// Losses is how often the registry had been wiped or restored when the entry was made. The entry is valid
	// only while this equals the registry's current number of losses.
	Losses int `json:"losses"`
	// Pending is true while the tags of the repository have not been listed.
	Pending bool `json:"pending,omitempty"`
	// At is when the list was read. Earlier versions of the agent did not store it.
	At time.Time `json:"at,omitzero"`
	// MissingFor names the account from which the registry may have hidden something. It is set in the entry of
	// a repository that was not found, and in the entry for the list of repositories. It points to "" for an
	// anonymous client. It is nil in all other entries, and in entries from earlier versions of the agent.
	MissingFor *string `json:"missingFor,omitempty"`
}

// reliesOnOtherAccount reports whether the entry relies on something being absent for an account other than the
// given one. Such an entry can't be trusted, since the given account may see more.
func (e BaselineEntry) reliesOnOtherAccount(account string) bool {
	return e.MissingFor != nil && *e.MissingFor != account
}

// Baseline tracks for which repositories the old tags have been listed. It is a copy in memory of the entries
// in the store.
type Baseline struct {
	// repoLocks has a lock for each repository, which is held while its tags are listed.
	repoLocks wait.Locks
	// listSlots is a semaphore that limits the lists in progress to maxConcurrentLists.
	listSlots chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// reposListed is the entry of the first complete list of repositories. It is nil until such a list was
	// read.
	reposListed *BaselineEntry
	// repositories has the entry of each repository, by name.
	repositories map[string]BaselineEntry
	// installedAt is when the agent first reached its Harbor. It is zero if that is not known.
	installedAt time.Time
	// confirmedNew is the set of repositories that Harbor has created after installedAt. It only saves
	// requests, and is not stored.
	confirmedNew map[string]bool
}

// loadBaseline reads the baseline that an earlier process has stored. Only headquarters has a baseline. If the
// agent's account has changed, it discards the entries whose MissingFor names the former account.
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
		if entry.reliesOnOtherAccount(account) {
			entry = BaselineEntry{Losses: entry.Losses, Pending: true}
		}
		baseline.repositories[repo] = entry
	}

	if err := h.Store.ReadValue(reposListedKey, &baseline.reposListed); err != nil {
		return err
	}
	if baseline.reposListed != nil && baseline.reposListed.reliesOnOtherAccount(account) {
		baseline.reposListed = nil
	}
	if baseline.reposListed == nil {
		if err := h.skipBaselineIfNeedless(); err != nil {
			return err
		}
	}

	return h.loadInstalled(h.firstSweptAt())
}

// skipBaselineIfNeedless marks the baseline as complete without listing anything, so that every unknown tag
// counts as a push. It does so if the configuration asks to publish existing tags, or if version 0.1.0 of the
// agent has already read the whole registry.
func (h *History) skipBaselineIfNeedless() error {
	isFromFirstVersion, err := h.wasSweptByFirstVersion()
	if err != nil {
		return err
	}

	loss := h.LastLoss()
	wasLost := !loss.At.IsZero()
	isReadSinceLoss := !wasLost || loss.Swept
	hasReadAll := isFromFirstVersion && isReadSinceLoss
	// publish.existing does not apply after a loss of the registry, or while headquarters is suspended.
	publishesOld := h.Config.Publish.Existing == "publish" && !wasLost && !h.isSuspended()
	if !hasReadAll && !publishesOld {
		return nil
	}
	// Enter a complete list that has no repositories, so that every repository counts as new.
	return h.EnterBaseline(nil /* found */, nil /* configured */, true /* complete */)
}

// wasSweptByFirstVersion reports whether the store is from version 0.1.0 of the agent, and that version had read
// the whole registry. It stored BaselineKey only after it had read everything. Later versions also store the
// progress of their sweeps, and entries for repositories.
func (h *History) wasSweptByFirstVersion() (bool, error) {
	hasSwept, err := h.hasValue(BaselineKey)
	if err != nil {
		return false, err
	}
	hasProgress, err := h.hasValue(SweepKey)
	if err != nil {
		return false, err
	}
	return hasSwept && !hasProgress && len(h.baseline.repositories) == 0, nil
}

// hasValue reports whether the store has a key.
func (h *History) hasValue(key string) (bool, error) {
	_, err := h.Store.Value(key)
	if errors.Is(err, store.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// firstSweptAt returns when the first sweep ended, or the zero time if none has ended.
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

// BaselineOf returns the entry of a repository. ok is false if it has none, or only an entry from before the
// last loss of the registry.
func (h *History) BaselineOf(repo string) (entry BaselineEntry, ok bool) {
	losses := h.LastLoss().Losses
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	entry, ok = b.repositories[repo]
	return entry, ok && entry.Losses == losses
}

// HasBaseline reports whether the old tags of a repository are known, because they were listed or because the
// repository is new. Only then does a tag without a stored state count as a push.
func (h *History) HasBaseline(repo string) bool {
	if e, ok := h.BaselineOf(repo); ok {
		return !e.Pending
	}
	return h.ReposListed()
}

// isPresumedNew reports whether a repository counts as new only because the registry did not list it earlier.
// It may then be an old repository that was hidden from the agent's account.
func (h *History) isPresumedNew(repo string) bool {
	e, _ := h.BaselineOf(repo)
	tagsWereListed := !e.At.IsZero() && e.MissingFor == nil
	if tagsWereListed || !h.HasBaseline(repo) {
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

// BaselineAt returns when the old tags of a repository were listed. For a new repository, it returns when the
// list of repositories was read. All tags that are not old were pushed after that time. The result is zero if
// the time is not known.
func (h *History) BaselineAt(repo string) time.Time {
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	at := b.repositories[repo].At
	if at.IsZero() && b.reposListed != nil {
		return b.reposListed.At
	}
	return at
}

// ReposListed reports whether a complete list of the registry's repositories was read since the last loss of
// the registry.
func (h *History) ReposListed() bool {
	losses := h.LastLoss().Losses
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.reposListed != nil && b.reposListed.Losses == losses
}

// EnterBaseline creates the entries of the repositories that have no entry since the last loss of the
// registry. It skips fanout's own repositories.
//
// found has the repositories that the registry has listed, and complete is true if that list is complete.
// configured has the repositories that the configuration names. A pending entry means that the old tags must
// still be listed. There are three cases:
//
//   - In found, before any complete list was entered: the entry is pending.
//   - In found, after a complete list that lacked it: the repository is new, and has no old tags.
//   - Only in configured: the entry is pending, since the registry may not list the repository.
//
// All entries are stored in one transaction, so that a restart can't turn a new repository into an old one.
func (h *History) EnterBaseline(found, configured []string, complete bool) error {
	losses := h.LastLoss().Losses
	baseline := &h.baseline
	baseline.mu.Lock()
	defer baseline.mu.Unlock()

	hadCompleteList := baseline.reposListed != nil && baseline.reposListed.Losses == losses
	entries := map[string]BaselineEntry{}
	for _, repo := range configured {
		if baseline.needsEntryLocked(repo, losses) {
			entries[repo] = BaselineEntry{Losses: losses, Pending: true}
		}
	}
	// For a repository that is in both lists, this replaces the entry from above.
	for _, repo := range found {
		if baseline.needsEntryLocked(repo, losses) {
			entries[repo] = BaselineEntry{Losses: losses, Pending: !hadCompleteList}
		}
	}

	var reposListed *BaselineEntry
	if complete && !hadCompleteList {
		reposListed = &BaselineEntry{Losses: losses, At: h.Env.Now(), MissingFor: &h.Config.Registry.Username}
	}
	return h.storeEntriesLocked(entries, reposListed)
}

// needsEntryLocked reports whether a repository has no entry for the given number of losses of the registry, and
// is not one of fanout's own. The caller must hold b.mu.
func (b *Baseline) needsEntryLocked(repo string, losses int) bool {
	if desired.IsOwnRepository(repo) {
		return false
	}
	entry, ok := b.repositories[repo]
	return !ok || entry.Losses != losses
}

// storeEntriesLocked stores the entries of repositories in one transaction. Unless reposListed is nil, it also
// stores that as the entry for the list of repositories. The caller must hold h.baseline.mu.
func (h *History) storeEntriesLocked(entries map[string]BaselineEntry, reposListed *BaselineEntry) error {
	values := map[string][]byte{}
	for repo, entry := range entries {
		value, err := json.Marshal(entry)
		if err != nil {
			return err
		}
		values[BaselinePrefix+repo] = value
	}
	if reposListed != nil {
		value, err := json.Marshal(reposListed)
		if err != nil {
			return err
		}
		values[reposListedKey] = value
	}
	if len(values) == 0 {
		return nil
	}
	if err := h.Store.PutValues(values); err != nil {
		return err
	}

	// The copy in memory changes only after the store has the entries.
	maps.Copy(h.baseline.repositories, entries)
	if reposListed != nil {
		h.baseline.reposListed = reposListed
	}
	return nil
}

// PendingBaselines returns the sorted names of the repositories whose old tags have not been listed yet.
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

// EnteredRepositories returns all repositories that have an entry, even if it is from before the last loss of
// the registry.
func (h *History) EnteredRepositories() []string {
	b := &h.baseline
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.repositories))
}

// ListBaseline lists the tags of a pending repository, and stores them as old. After an error, the repository
// stays pending. ctx bounds the requests. startCtx bounds only the wait for the repository's lock and for a
// free slot.
func (h *History) ListBaseline(ctx, startCtx context.Context, repo string) error {
	isPending := func() bool {
		e, ok := h.BaselineOf(repo)
		return ok && e.Pending
	}
	return h.listBaselineIf(ctx, startCtx, repo, isPending)
}

// listBaselineIf is like ListBaseline, but isNeeded decides whether the tags must still be listed. isNeeded is
// called after the wait, with the lock of the repository held.
func (h *History) listBaselineIf(ctx, startCtx context.Context, repo string, isNeeded func() bool) error {
	unlock, err := h.baseline.repoLocks.Lock(startCtx, repo)
	if err != nil {
		return err
	}
	defer unlock()

	// Wait for a free slot, since only a few repositories are listed at the same time.
	select {
	case <-startCtx.Done():
		return context.Cause(startCtx)
	case h.baseline.listSlots <- struct{}{}:
		defer func() { <-h.baseline.listSlots }()
	}

	if !isNeeded() {
		return nil // Another goroutine has just listed the tags. Tags that have appeared since then are pushes.
	}

	loss := h.LastLoss()
	tags, exists, err := h.listOldTags(ctx, repo)
	if err != nil {
		return err
	}
	if err := h.Refs.MarkOld(repo, tags, loss.At); err != nil {
		return err
	}
	return h.markListed(repo, exists, loss.Losses)
}

// markListed stores that the old tags of a repository have been listed. exists is false if the registry has no
// such repository. losses is the number of losses of the registry when the list began.
func (h *History) markListed(repo string, exists bool, losses int) error {
	baseline := &h.baseline
	baseline.mu.Lock()
	defer baseline.mu.Unlock()
	if baseline.repositories[repo].Losses > losses {
		return nil // The registry was lost during the list, so the tags will be listed again.
	}

	entry := BaselineEntry{Losses: losses, At: h.Env.Now()}
	if !exists {
		entry.MissingFor = &h.Config.Registry.Username
	}
	if err := h.Store.WriteValue(BaselinePrefix+repo, entry); err != nil {
		return err
	}
	baseline.repositories[repo] = entry
	return nil
}

// listOldTags returns the set of tags in a repository, except for the tags that are known to be pushes. exists
// is false if the registry answers that it has no such repository.
func (h *History) listOldTags(ctx context.Context, repo string) (tags map[string]bool, exists bool, err error) {
	tags = map[string]bool{}
	for tag, err := range h.Registry.Tags(ctx, repo) {
		switch {
		case errors.Is(err, registry.ErrProxyCache):
			// A proxy cache has no old tags. If it becomes an ordinary project, all of its tags are pushes.
			return nil, true, nil
		case errors.Is(err, registry.ErrNotFound):
			// A proxy may answer 404 to everything while the registry behind it starts. So the answer counts
			// only if the registry works.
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

// BeforePublish makes the baseline of a repository that the agent did not know before this publish. That
// happens if the registry does not list its repositories. With the baseline, later pushes to the repository
// are recognized. A failure is only logged.
func (h *History) BeforePublish(ctx context.Context, repo string) {
	if _, ok := h.BaselineOf(repo); ok || h.ReposListed() {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, baselineTimeout)
	defer cancel()
	err := h.EnterBaseline([]string{repo}, nil /* configured */, false /* complete */)
	if err == nil {
		err = h.ListBaseline(ctx, ctx, repo)
	}
	if err != nil {
		h.Logger.Debug("the old tags of a repository were not listed; the next sweep tries again",
			"repository", repo, "error", err)
	}
}
