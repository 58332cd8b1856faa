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

// Stored is the persistent part of a ref's state. It records what this site did last with the tag.
//
// Base is the digest that this site last delivered, published or found correct, and BaseRevision is the
// revision of that record. Package reconcile compares Base with the record and with the registry, to find out
// which of them has changed. Intent is a digest that this site is about to put. It is stored first, so that
// the site recognizes its own change after a crash.
//
// For example, to move a tag from A to B, a worker calls Intend (Base is A, Intent is B), puts the tag, and
// calls MarkDelivered (Base is B, Intent is empty).
type Stored struct {
	store.RefState
	// Known is false if nothing is stored for the ref.
	Known bool
}

// IsOld reports whether the image was in the registry before the agent was installed. Such a tag has Existing
// set until its digest is read. Afterwards the tag has a Base, but no BaseRevision.
func (st Stored) IsOld() bool {
	hasBaseWithoutRecord := st.Base != "" && st.BaseRevision == 0 && st.Intent == ""
	return st.Existing || hasBaseWithoutRecord
}

// IsOwn reports whether this site has made the tag point to digest, or was about to. An empty digest means
// that the tag does not exist.
func (st Stored) IsOwn(digest string) bool {
	isIntent := st.Intent != "" && digest == st.Intent
	return digest == st.Base || isIntent
}

// HasApplied reports whether the last thing that this site did with the tag was to apply the record wanted.
func (st Stored) HasApplied(snap *catalog.Snapshot, wanted *catalogv1.Record) bool {
	return st.Known && st.Intent == "" && st.InEpochOf(snap).BaseRevision == wanted.GetRevision()
}

// maxEarlier is how many releases of a tag can be rolled back.
const maxEarlier = 3

// IsRollbackTarget reports whether the tag pointed to digest before one of its last releases, so that a
// rollback can return it there.
func (st Stored) IsRollbackTarget(digest string) bool {
	return slices.Contains(strings.Fields(st.Earlier), digest)
}

// earlierAfter returns the new value of st.Earlier for a tag that has moved to digest. Earlier lists the
// digests to which a rollback can return the tag, newest first and separated by spaces. hasReleases means that
// the tag's record has staged or promoted images. Without them, the tag can't be rolled back, and the result
// is empty.
func (st Stored) earlierAfter(digest string, hasReleases bool) string {
	if !hasReleases {
		return ""
	}

	earlier := strings.Fields(st.Earlier)
	if i := slices.Index(earlier, digest); i >= 0 {
		earlier = earlier[i+1:] // the tag was rolled back
	} else if st.Base != "" && st.Base != digest {
		earlier = slices.Insert(earlier, 0, st.Base)
	}
	return strings.Join(earlier[:min(len(earlier), maxEarlier)], " ")
}

// registryName returns the name of a repository in the registry, or "" if that is the same as in the catalog.
// Each state is stored with this name. Stored and EachOf ignore a state with another name, since it describes
// another repository of the registry.
func (t *Table) registryName(repo string) string {
	if name := t.deps.Names.Name(repo); name != repo {
		return name
	}
	return ""
}

// Stored returns the stored state of a ref. It returns the zero value if there is none.
func (t *Table) Stored(ref catalog.Ref) (Stored, error) {
	st, known, err := t.deps.Store.RefState(ref.String())
	if err != nil || !known || st.Name != t.registryName(ref.Repository) {
		return Stored{}, err
	}
	return Stored{RefState: st, Known: true}, nil
}

// put stores the state of a ref, together with the current name of its repository in the registry.
func (t *Table) put(ref catalog.Ref, st store.RefState) error {
	st.Name = t.registryName(ref.Repository)
	return t.deps.Store.PutRefState(ref.String(), st)
}

// Each calls yield for each ref that has a stored state, sorted by name, until yield returns false. Unlike
// EachOf, it includes the states that were stored under another registry name.
func (t *Table) Each(yield func(catalog.Ref, Stored) bool) error {
	return t.deps.Store.RefStates(func(id string, st store.RefState) bool {
		return yield(parseRef(id), Stored{RefState: st, Known: true})
	})
}

// Unlisted returns at most limit refs that this site has delivered, and for which snap has no record. limit
// must be positive.
func (t *Table) Unlisted(snap *catalog.Snapshot, limit int) (list []catalog.Ref, err error) {
	err = t.Each(func(ref catalog.Ref, st Stored) bool {
		_, listed := snap.Get(ref)
		if !listed && st.TagMayExist() && !st.IsOld() {
			list = append(list, ref)
		}
		return len(list) < limit
	})
	return list, err
}

// parseRef parses a key of the store, which has the form "repository:tag".
func parseRef(id string) catalog.Ref {
	repo, tag, _ := strings.Cut(id, ":")
	return catalog.Ref{Repository: repo, Tag: tag}
}

// EachOf is like Each, for the tags of one repository. It skips states that were stored under another registry
// name.
func (t *Table) EachOf(repo string, yield func(tag string, st Stored) bool) error {
	name := t.registryName(repo)
	return t.deps.Store.RefStatesOf(repo, func(tag string, st store.RefState) bool {
		if st.Name != name {
			return true
		}
		return yield(tag, Stored{RefState: st, Known: true})
	})
}

// HasTags reports whether a repository has any tag in the registry, according to the stored states. An old tag
// counts only after its digest was read.
func (t *Table) HasTags(repo string) (has bool, err error) {
	err = t.EachOf(repo, func(_ string, st Stored) bool {
		has = st.Base != "" || st.Intent != ""
		return !has
	})
	return has, err
}

// Serves reports whether clients can pull an image by the tag of a ref that this site has delivered. If in
// doubt, it returns false.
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

// IsRepositoryInUse reports whether a repository is one of fanout's own, or has a tag in the catalog or in the
// registry.
func (t *Table) IsRepositoryInUse(repo string) (bool, error) {
	if desired.IsOwnRepository(repo) {
		return true, nil
	}
	for record := range t.deps.Desired.Catalog().Repository(repo) {
		// A tombstone is the record of a deleted tag.
		if !catalog.Tombstone(record) {
			return true, nil
		}
	}
	return t.HasTags(repo)
}

// Intend stores that this site is about to move a tag from the digest observed to the target of the record
// wanted. It must be called before the tag is put, so that after a crash the agent does not mistake its own
// change for a push.
func (t *Table) Intend(wanted *catalogv1.Record, observed string) error {
	ref := catalog.RefOf(wanted)
	snap := t.deps.Desired.Catalog()
	st, err := t.Stored(ref)
	if err != nil {
		return err
	}

	// The put may overwrite a push whose notification arrives only later. notePut lets the site detect that.
	t.notePut(ref, st, observed, wanted.GetTarget().GetDigest())

	st = st.InEpochOf(snap) // clears the revisions that a restore of the catalog has made invalid
	if st.Existing {
		st.Base = observed
		st.Existing = false // the digest of the old tag is known now
	}

	st.Intent = wanted.GetTarget().GetDigest()
	st.At = t.deps.Env.Now()
	st.Epoch, st.IntentRevision = epochAndRevision(snap, wanted)
	return t.put(ref, st.RefState)
}

// IntendBack is like Intend, for undoing a move. digest is the digest that the tag pointed to before the move.
func (t *Table) IntendBack(ref catalog.Ref, digest string) error {
	st, err := t.Stored(ref)
	if err != nil {
		return err
	}
	st.Intent = digest
	st.IntentRevision = st.BaseRevision
	return t.put(ref, st.RefState)
}

// MarkDelivered stores that the tag matches the record wanted, and then calls Done. The tag was seen to match
// after the time since. If the registry is found to be wiped or restored after that time, the stored state is
// no longer trusted.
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
		// The tag exists. Store how its image has arrived (the receipt), and where a rollback can return it.
		receipt := t.takeReceipt(ref, digest)
		st.Receipt = receiptToKeep(previous.Receipt, receipt, digest)

		record, _ := snap.Get(ref)
		hasReleases := len(record.GetReleases()) > 0
		st.Earlier = previous.earlierAfter(digest, hasReleases)
	}
	if err := t.setBase(wanted, st); err != nil {
		return err
	}

	if isNews := st.BaseRevision != previous.BaseRevision; isNews {
		t.deps.Queue.NoteProgress()
	}

	t.noteDelivered(wanted, previous)
	if previous.IsOld() {
		t.OldChanged.Set()
	}
	t.Done(ref, wanted.GetRevision())
	return nil
}

// MarkReturned stores that a frozen tag points to the image of the record wanted, such as the image that it
// had before a rollout. The stored revision does not change, so the record in the catalog still counts as new.
// The tag was seen to match after the time since.
func (t *Table) MarkReturned(wanted *catalogv1.Record, since time.Time) error {
	previous, err := t.Stored(catalog.RefOf(wanted))
	if err != nil {
		return err
	}
	previous = previous.InEpochOf(t.deps.Desired.Catalog())
	return t.setBase(wanted, store.RefState{BaseRevision: previous.BaseRevision, Epoch: previous.Epoch, At: since})
}

// setBase stores st with the digest of the record wanted as its base. The tag is settled then, so setBase also
// forgets that another member delivers it (delegation), and that its digest was unexplained (dispute).
func (t *Table) setBase(wanted *catalogv1.Record, st store.RefState) error {
	st.Base = catalog.TagDigest(wanted)
	// Of an image with several platforms, the site has only those to which it subscribes now.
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

// Confirm stores that a tag still matched its stored state st at the given time. After the registry was wiped
// or restored, this makes the state trusted again, so that later changes of the tag count.
func (t *Table) Confirm(ref catalog.Ref, st Stored, at time.Time) error {
	st.At = at
	return t.put(ref, st.RefState)
}

// MarkDisplaced stores that a push without an admission has taken a tag from its base. The next MarkDelivered ends that.
func (t *Table) MarkDisplaced(ref catalog.Ref) error {
	st, err := t.Stored(ref)
	if err != nil || st.Base == "" || st.Displaced {
		return err
	}

	// Somebody else has changed the tag, which ends the series of this site's puts.
	t.edit(ref, func(e *entry) { e.ownPuts = nil })

	st.Displaced = true
	return t.put(ref, st.RefState)
}

// Backdate moves each state that is dated in the future back to the given time. Such states were stored while
// the clock was ahead. They would otherwise seem to be newer than a wipe or restore of the registry.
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

// Forget removes the stored state of a ref. The tag is then treated as if this site saw it for the first time.
func (t *Table) Forget(ref catalog.Ref) error { return t.deps.Store.DeleteRefState(ref.String()) }

// MarkTrimmed notes that a tag which the group does not keep is gone from the registry. If the group keeps the
// tag again later, it is delivered like a new one.
func (t *Table) MarkTrimmed(ref catalog.Ref, revision uint64) error {
	if err := t.Forget(ref); err != nil {
		return err
	}
	t.Written.Set()
	t.Dismiss(ref, revision)
	return nil
}

// HasPlatforms reports whether the registry has all subscribed platforms of a record, according to the stored
// state. The selection of platforms applies only to this site's registry. It affects neither the catalog, nor
// the content that other sites fetch through this site.
func (st Stored) HasPlatforms(wanted *catalogv1.Record, subscribed registry.PlatformSelector) bool {
	if st.Platforms == "" || st.Base != wanted.GetTarget().GetDigest() {
		return true // all platforms were delivered, or the state describes another image
	}
	if subscribed.All() {
		return false // only some platforms were delivered
	}

	delivered := strings.Fields(st.Platforms)
	for platform := range strings.FieldsSeq(subscribed.String()) {
		if !slices.Contains(delivered, platform) {
			return false
		}
	}
	return true
}
