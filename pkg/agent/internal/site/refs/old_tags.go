package refs

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// A tag or an image is "old" if it was in a registry of headquarters before the agent was installed. It does
// not count as a push, so it is not published automatically. The stored state of such a tag has these forms:
//
//   - Existing is set: the tag is old, and its digest has not been read yet.
//   - Base is set, without a BaseRevision: the tag is old, and Base is its digest. Any other digest is a push.
//   - Gone is set, too: the old tag was missing at the last check.
//   - Only At is set: the tag is not old.
//
// A BaseRevision above 0 means that the state comes from a record of the catalog.
//
// The changes in this file race with the registry's notifications, which are handled without waiting for a
// worker. So each change reads and writes the stored state in one transaction.

// updateStored calls change for the stored state of each ref in ids, which have the form "repository:tag". change
// returns the next state, and whether to write it. Writing an empty state removes the state.
func (t *Table) updateStored(ids []string, change func(catalog.Ref, Stored) (next store.RefState, write bool)) error {
	defer t.OldChanged.Set()
	return t.deps.Store.UpdateRefStates(ids, func(id string, st store.RefState, known bool) (store.RefState, bool) {
		return change(parseRef(id), Stored{st, known})
	})
}

// MarkOld stores that the given tags of a repository are old, unless the catalog has a record for them or this
// site has stored a state for them. tags is the set of all tags that the registry lists.
//
// lostAt is when the registry was last wiped or restored, or zero if that never happened. States that were
// stored before that time are stale, and no longer count.
func (t *Table) MarkOld(repo string, tags map[string]bool, lostAt time.Time) error {
	snap := t.deps.Desired.Catalog()
	now := t.deps.Env.Now()
	wasLost := !lostAt.IsZero()

	err := t.updateStored(userTagIDs(repo, tags), func(ref catalog.Ref, st Stored) (_ store.RefState, write bool) {
		if st.Known && !st.isStale(lostAt) {
			return st.RefState, false
		}
		if st.BaseRevision > 0 {
			return st.RefState, false // the stale state came from a record, which is delivered again
		}
		if isUnrecorded(snap, ref, wasLost) {
			return store.RefState{Existing: true, At: now}, true // the tag is old
		}
		if !st.Known && wasLost {
			// The tag has a record but no state, and the registry was wiped or restored. Give it a state that is
			// stale on purpose. The tag then does not count as a push until it has matched its record.
			return store.RefState{At: lostAt}, true
		}
		return st.RefState, false
	})
	if err != nil || !wasLost {
		return err
	}
	return t.resetLostTags(snap, repo, tags, lostAt)
}

// isStale reports whether the state was stored before the registry was lost. lostAt is as for MarkOld.
func (st Stored) isStale(lostAt time.Time) bool { return !lostAt.IsZero() && !st.At.After(lostAt) }

// userTagIDs returns "repository:tag" for each tag, in the order of the store's keys. It leaves out the tags
// that are not those of users: holds, and fallback tags, which list the referrers of an image.
func userTagIDs(repo string, tags map[string]bool) (ids []string) {
	for tag := range tags {
		_, isFallback := registry.IsFallbackTag(tag)
		if !isFallback && !registry.IsHoldTag(tag) {
			ids = append(ids, repo+":"+tag)
		}
	}
	slices.Sort(ids)
	return ids
}

// isUnrecorded reports whether the catalog has no record that accounts for a tag. A record from a restored backup
// of the catalog counts only if the registry was wiped or restored, too (wasLost).
func isUnrecorded(snap *catalog.Snapshot, ref catalog.Ref, wasLost bool) bool {
	record, hasRecord := snap.Get(ref)
	if !hasRecord {
		return true
	}
	return !wasLost && recovery.HistoryOf(snap).IsRestored(record, catalog.TagDigest(record))
}

// resetLostTags resets the stale state of each tag that the registry has lost, unless a record delivers the tag again.
// If the tag comes back, it then counts as a push. tags is the set of all tags that the registry lists.
func (t *Table) resetLostTags(snap *catalog.Snapshot, repo string, tags map[string]bool, lostAt time.Time) error {
	var gone []string
	err := t.EachOf(repo, func(tag string, st Stored) bool {
		record, ok := snap.Get(catalog.Ref{Repository: repo, Tag: tag})
		hasLiveRecord := ok && !catalog.Tombstone(record)
		if !tags[tag] && st.isStale(lostAt) && !hasLiveRecord {
			gone = append(gone, repo+":"+tag)
		}
		return true
	})
	if err != nil {
		return err
	}

	return t.updateStored(gone, func(_ catalog.Ref, st Stored) (next store.RefState, write bool) {
		// Only the revision and its epoch are kept. Without a revision, the state is removed.
		if st.BaseRevision > 0 {
			next = store.RefState{BaseRevision: st.BaseRevision, Epoch: st.Epoch, At: t.deps.Env.Now()}
		}
		// The state may have changed since it was read, so check it again.
		return next, st.isStale(lostAt)
	})
}

// SetOldDigest stores the observed digest of an old tag, so that a later push to the tag is noticed. since is a time
// just before the registry was asked for the tag.
//
// It does nothing if the stored state differs from expected, which means that a push was noted meanwhile.
func (t *Table) SetOldDigest(ref catalog.Ref, expected Stored, observed string, since time.Time) error {
	return t.updateStored([]string{ref.String()}, func(_ catalog.Ref, st Stored) (store.RefState, bool) {
		isUnchanged := st.At.Equal(expected.At) && st.Existing == expected.Existing && st.Base == expected.Base
		return store.RefState{Base: observed, At: since}, isUnchanged
	})
}

// PushOverOld stores that a tag is no longer old, because digest was pushed to it. It does nothing if the tag
// does not count as old. digest is empty if it is not known. oldTagsListed means that the old tags of the
// repository have already been listed. Until then, every tag without a stored state may be old.
func (t *Table) PushOverOld(ref catalog.Ref, digest string, oldTagsListed bool) error {
	countsAsOld := func(st Stored) bool {
		if !st.Known {
			return !oldTagsListed
		}
		// If the pushed digest differs from the known old digest, it already counts as a push, so the state
		// need not change.
		mayBeOldImage := st.Existing || digest == "" || digest == st.Base
		return st.IsOld() && mayBeOldImage
	}

	// Most pushes need no write, so check before starting a transaction.
	if st, err := t.Stored(ref); err != nil || !countsAsOld(st) {
		return err
	}
	return t.updateStored([]string{ref.String()}, func(_ catalog.Ref, st Stored) (store.RefState, bool) {
		return store.RefState{At: t.deps.Env.Now()}, countsAsOld(st)
	})
}

// MarkOldGone stores that an old tag is missing from the registry. deletedByUser means that a user has
// certainly deleted it. The tag then counts as a push if it comes back. Otherwise it is still old if it comes
// back with the same image.
func (t *Table) MarkOldGone(ref catalog.Ref, deletedByUser bool) error {
	return t.updateStored([]string{ref.String()}, func(_ catalog.Ref, st Stored) (store.RefState, bool) {
		switch {
		case !st.IsOld() || st.Gone:
			return st.RefState, false // a push was noted meanwhile, or the tag is already marked
		case deletedByUser:
			return store.RefState{}, true
		}

		st.Gone = true
		return st.RefState, true
	})
}
