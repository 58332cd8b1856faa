package refs

import (
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// Stored is the stored part of an entry: what this site did last with a tag.
type Stored struct {
	store.RefState
	Known bool // false: nothing is stored
}

// IsOld reports whether the image was in the registry before the agent.
func (st Stored) IsOld() bool {
	return st.Existing || st.Base != "" && st.BaseRevision == 0 && st.Intent == ""
}

// IsOwn reports whether this site has made the tag show a digest, or was about to. An empty digest means that
// the tag does not exist.
func (st Stored) IsOwn(digest string) bool {
	return digest == st.Base || st.Intent != "" && digest == st.Intent
}

// HasApplied reports whether the last thing that this site did with the tag was to carry out a record.
func (st Stored) HasApplied(snap *catalog.Snapshot, wanted *catalogv1.Record) bool {
	return st.Known && st.Intent == "" && st.InEpochOf(snap).BaseRevision == wanted.GetRevision()
}

// maxEarlier is how many releases of a tag can be rolled back.
const maxEarlier = 3

// IsRollbackTarget reports whether the tag showed a digest before its last releases.
func (st Stored) IsRollbackTarget(digest string) bool {
	return slices.Contains(strings.Fields(st.Earlier), digest)
}

// earlierAfter returns Earlier for a tag that now shows a digest. Only a record with releases can be rolled back.
func (st Stored) earlierAfter(digest string, hasReleases bool) string {
	earlier := strings.Fields(st.Earlier)
	if i := slices.Index(earlier, digest); !hasReleases {
		return ""
	} else if i >= 0 {
		earlier = earlier[i+1:]
	} else if st.Base != "" && st.Base != digest {
		earlier = slices.Insert(earlier, 0, st.Base)
	}
	return strings.Join(earlier[:min(len(earlier), maxEarlier)], " ")
}

// registryName returns the name of a repository in the registry, or "" if it is that of the catalog. What was stored
// under another name says nothing about the tag.
func (t *Table) registryName(repo string) string {
	if name := t.deps.Names.Name(repo); name != repo {
		return name
	}
	return ""
}

// Stored returns the stored part of a ref's entry.
func (t *Table) Stored(ref catalog.Ref) (Stored, error) {
	st, known, err := t.deps.Store.RefState(ref.String())
	if err != nil || !known || st.Name != t.registryName(ref.Repository) {
		return Stored{}, err
	}
	return Stored{st, true}, nil
}

func (t *Table) put(ref catalog.Ref, st store.RefState) error {
	st.Name = t.registryName(ref.Repository)
	return t.deps.Store.PutRefState(ref.String(), st)
}

// Each calls yield for each ref with a stored state, in order, until it returns false.
func (t *Table) Each(yield func(catalog.Ref, Stored) bool) error {
	return t.deps.Store.RefStates(func(id string, st store.RefState) bool {
		return yield(parseRef(id), Stored{st, true})
	})
}

// Unlisted returns at most limit refs that this site has delivered, and for which a catalog has no record.
func (t *Table) Unlisted(snap *catalog.Snapshot, limit int) (list []catalog.Ref, err error) {
	err = t.Each(func(ref catalog.Ref, st Stored) bool {
		if _, listed := snap.Get(ref); !listed && st.TagMayExist() && !st.IsOld() {
			list = append(list, ref)
		}
		return len(list) < limit
	})
	return list, err
}

// parseRef splits a key of the store.
func parseRef(id string) catalog.Ref {
	repo, tag, _ := strings.Cut(id, ":")
	return catalog.Ref{Repository: repo, Tag: tag}
}

// EachOf is Each for the tags of one repository.
func (t *Table) EachOf(repo string, yield func(tag string, st Stored) bool) error {
	name := t.registryName(repo)
	return t.deps.Store.RefStatesOf(repo, func(tag string, st store.RefState) bool {
		return st.Name != name || yield(tag, Stored{st, true})
	})
}

// HasTags reports whether a repository of the registry has a tag, as far as this site has stored.
func (t *Table) HasTags(repo string) (has bool, err error) {
	err = t.EachOf(repo, func(_ string, st Stored) bool {
		has = st.Base != "" || st.Intent != ""
		return !has
	})
	return has, err
}

// Serves reports whether clients can pull an image by a tag that this site has delivered. In doubt they can't.
func (t *Table) Serves(ref catalog.Ref, image string) bool {
	st, err := t.Stored(ref)
	if err != nil || st.Base == "" || st.Base != image {
		return false
	}
	if p := t.Pending(ref); p != nil && p.GetDigest() != image {
		return false // the registry has lost the tag, or was not asked since the record changed
	}
	return t.Unserved(ref) != image && !t.IsIncomplete(ref, image)
}

// IsRepositoryInUse reports whether a repository is fanout's own, or has a tag in the catalog or in the registry.
func (t *Table) IsRepositoryInUse(repo string) (bool, error) {
	if desired.OwnRepository(repo) {
		return true, nil
	}
	for record := range t.deps.Desired.Catalog().Repository(repo) {
		if !catalog.Tombstone(record) {
			return true, nil
		}
	}
	return t.HasTags(repo)
}

// Intend stores that this site is about to make a tag, which shows a digest, show a record. It must be called
// before the tag is put, so that after a crash the agent does not take its own work for a push.
func (t *Table) Intend(wanted *catalogv1.Record, observed string) error {
	ref := catalog.RefOf(wanted)
	snap := t.deps.Desired.Catalog()
	st, err := t.Stored(ref)
	if err != nil {
		return err
	}
	t.notePut(ref, st, observed, wanted.GetTarget().GetDigest())
	st = st.InEpochOf(snap)
	if st.Existing {
		st.Base = observed
		st.Existing = false // now the digest from before the agent is known
	}
	st.Intent = wanted.GetTarget().GetDigest()
	st.At = t.deps.Env.Now()
	st.Epoch, st.IntentRevision = epochAndRevision(snap, wanted)
	return t.put(ref, st.RefState)
}

// IntendBack is Intend for the digest that a tag showed before a move that is undone.
func (t *Table) IntendBack(ref catalog.Ref, digest string) error {
	st, err := t.Stored(ref)
	if err != nil {
		return err
	}
	st.Intent = digest
	st.IntentRevision = st.BaseRevision
	return t.put(ref, st.RefState)
}

// MarkDelivered stores that the registry shows a record, and that this was seen after since. Then it calls Done. If
// the registry was found wiped or restored after that time, it is not believed to show the record.
func (t *Table) MarkDelivered(wanted *catalogv1.Record, since time.Time) error {
	ref := catalog.RefOf(wanted)
	snap := t.deps.Desired.Catalog()
	previous, err := t.Stored(ref)
	if err != nil {
		return err
	}
	st := store.RefState{At: since}
	st.Epoch, st.BaseRevision = epochAndRevision(snap, wanted)
	if digest := catalog.TagDigest(wanted); digest != "" {
		st.Receipt = receiptToKeep(previous.Receipt, t.takeReceipt(ref, digest), digest)
		record, _ := snap.Get(ref)
		st.Earlier = previous.earlierAfter(digest, len(record.GetReleases()) > 0)
	}
	if err := t.setBase(wanted, st); err != nil {
		return err
	}
	t.noteDelivered(wanted, previous)
	if previous.IsOld() {
		t.OldChanged.Set()
	}
	t.Done(ref, wanted.GetRevision())
	return nil
}

// MarkReturned stores that the registry shows again what it had before a rollout, in spite of a freeze. The revision
// stays, so that the catalog's record still counts as new.
func (t *Table) MarkReturned(wanted *catalogv1.Record, since time.Time) error {
	previous, err := t.Stored(catalog.RefOf(wanted))
	if err != nil {
		return err
	}
	previous = previous.InEpochOf(t.deps.Desired.Catalog())
	return t.setBase(wanted, store.RefState{BaseRevision: previous.BaseRevision, Epoch: previous.Epoch, At: since})
}

// setBase stores st with the digest of a record as its base.
func (t *Table) setBase(wanted *catalogv1.Record, st store.RefState) error {
	st.Base = catalog.TagDigest(wanted)
	if st.Base != "" && desired.IsIndex(wanted.GetTarget()) {
		st.Platforms = t.deps.Desired.Platforms.String()
	}
	if err := t.put(catalog.RefOf(wanted), st); err != nil {
		return err
	}
	t.Written.Set()
	t.edit(catalog.RefOf(wanted), func(e *entry) {
		e.delegation = nil
		e.dispute = nil
	})
	return nil
}

// Confirm stores that a tag was still as st says at a time. After a loss of the registry, a later change to the
// tag then counts again.
func (t *Table) Confirm(ref catalog.Ref, st Stored, at time.Time) error {
	st.At = at
	return t.put(ref, st.RefState)
}

// Backdate gives a time to the states that are dated in the future, since the clock was ahead when they were stored.
// Otherwise they would count as seen after a loss of the registry.
func (t *Table) Backdate(to time.Time) error {
	var ids []string
	err := t.Each(func(ref catalog.Ref, st Stored) bool {
		if st.At.After(t.deps.Env.Now()) {
			ids = append(ids, ref.String())
		}
		return true
	})
	if err != nil {
		return err
	}
	return t.deps.Store.UpdateRefStates(ids, func(_ string, st store.RefState, known bool) (store.RefState, bool) {
		st.At = to
		return st, known
	})
}

// Forget removes what is stored of a ref. The tag is then compared as if this site saw it for the first time.
func (t *Table) Forget(ref catalog.Ref) error { return t.deps.Store.DeleteRefState(ref.String()) }

// MarkTrimmed notes that a tag which the group does not keep is gone from the registry. If the group keeps it
// again, it is delivered like a new one.
func (t *Table) MarkTrimmed(ref catalog.Ref, revision uint64) error {
	if err := t.Forget(ref); err != nil {
		return err
	}
	t.Written.Set()
	t.Dismiss(ref, revision)
	return nil
}

// HasPlatforms reports whether the registry has all platforms of a record that this site subscribes to, as far
// as st says. Only this site selects platforms: the catalog, and what others fetch through this site, are not
// affected.
func (st Stored) HasPlatforms(wanted *catalogv1.Record, subscribed registry.PlatformSelector) bool {
	if st.Platforms == "" || st.Base != wanted.GetTarget().GetDigest() {
		return true // it has all of them, or shows another image
	}
	delivered := strings.Fields(st.Platforms)
	isMissing := func(platform string) bool { return !slices.Contains(delivered, platform) }
	return !subscribed.All() && !slices.ContainsFunc(strings.Fields(subscribed.String()), isMissing)
}
