package refs

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// An old image was in a registry of headquarters before the agent, so it is no push. These transitions race with
// notifications, which do not wait for a worker. So each reads and writes in one transaction.

// updateStored changes the stored states of refs where change returns true. An empty state is removed.
func (t *Table) updateStored(ids []string, change func(catalog.Ref, Stored) (store.RefState, bool)) error {
	defer t.OldChanged.Set()
	return t.deps.Store.UpdateRefStates(ids, func(id string, st store.RefState, known bool) (store.RefState, bool) {
		return change(parseRef(id), Stored{st, known})
	})
}

// MarkOld stores that the tags of a repository are old, unless the catalog or this site knows them. lost is when
// the registry was last wiped or restored, or zero. What was stored before that time no longer counts.
func (t *Table) MarkOld(repo string, tags map[string]bool, lostAt time.Time) error {
	snap := t.deps.Desired.Catalog()
	now := t.deps.Env.Now()
	isStale := func(st Stored) bool { return !lostAt.IsZero() && !st.At.After(lostAt) }
	var present []string
	for tag := range tags {
		if _, fallback := registry.IsFallbackTag(tag); !fallback && !registry.IsHoldTag(tag) {
			present = append(present, repo+":"+tag)
		}
	}
	slices.Sort(present) // as the store has them
	err := t.updateStored(present, func(ref catalog.Ref, st Stored) (store.RefState, bool) {
		record, inCatalog := snap.Get(ref)
		isRestored := recovery.HistoryOf(snap).IsRestored(record, catalog.TagDigest(record))
		switch {
		case st.Known && !isStale(st), st.BaseRevision > 0: // if it is stale, the catalog's record is delivered again
		case !inCatalog, isRestored && lostAt.IsZero():
			return store.RefState{Existing: true, At: now}, true
		case !st.Known && !lostAt.IsZero():
			return store.RefState{At: lostAt}, true // no push, until the tag shows what the catalog says
		}
		return st.RefState, false
	})
	if err != nil || lostAt.IsZero() {
		return err
	}
	// A tag that the registry lost, and that is not delivered again, is a push when it comes back.
	var gone []string
	err = t.EachOf(repo, func(tag string, st Stored) bool {
		record, ok := snap.Get(catalog.Ref{Repository: repo, Tag: tag})
		if !tags[tag] && isStale(st) && (!ok || catalog.Tombstone(record)) {
			gone = append(gone, repo+":"+tag)
		}
		return true
	})
	if err != nil {
		return err
	}
	return t.updateStored(gone, func(_ catalog.Ref, st Stored) (store.RefState, bool) {
		if st.BaseRevision == 0 {
			return store.RefState{}, isStale(st)
		}
		return store.RefState{BaseRevision: st.BaseRevision, Epoch: st.Epoch, At: t.deps.Env.Now()}, isStale(st)
	})
}

// SetOldDigest stores the digest that an old tag has shown since a time, so that a push to it is noticed. It does
// nothing if the state is no longer was, because a push was noted meanwhile.
func (t *Table) SetOldDigest(ref catalog.Ref, expected Stored, observed string, since time.Time) error {
	return t.updateStored([]string{ref.String()}, func(_ catalog.Ref, st Stored) (store.RefState, bool) {
		return store.RefState{Base: observed, At: since}, st.At.Equal(expected.At) && st.Existing == expected.Existing && st.Base == expected.Base
	})
}

// PushOverOld stores that a digest was pushed to a tag that would otherwise count as old. The digest is empty if
// it is not known. listed says that the old tags of the repository have been listed.
func (t *Table) PushOverOld(ref catalog.Ref, digest string, hasBaseline bool) error {
	countsAsOld := func(st Stored) bool {
		if !st.Known {
			return !hasBaseline
		}
		return st.IsOld() && (st.Existing || digest == "" || digest == st.Base)
	}
	if st, err := t.Stored(ref); err != nil || !countsAsOld(st) { // most pushes need no write
		return err
	}
	return t.updateStored([]string{ref.String()}, func(_ catalog.Ref, st Stored) (store.RefState, bool) {
		return store.RefState{At: t.deps.Env.Now()}, countsAsOld(st)
	})
}

// MarkOldGone stores that the tag of an old image is missing. If it is certain that a user deleted it, the tag is a
// push when it comes back. Otherwise the same image stays old.
func (t *Table) MarkOldGone(ref catalog.Ref, deletedByUser bool) error {
	return t.updateStored([]string{ref.String()}, func(_ catalog.Ref, st Stored) (store.RefState, bool) {
		switch {
		case !st.IsOld() || st.Gone:
			return st.RefState, false // a push was noted meanwhile
		case deletedByUser:
			return store.RefState{}, true
		}
		st.Gone = true
		return st.RefState, true
	})
}
