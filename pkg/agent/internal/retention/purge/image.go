package purge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

const (
	// noteKeyPrefix begins the store's key of each purgeNote. The repository, "@" and the digest follow.
	noteKeyPrefix = "purge/"
	// externalBlobCheckInterval is the interval at which an external registry is asked for the layers of a
	// purged image. Harbor does not collect a blob within two hours after a request for it. So the requests
	// must be rare, and must not come at the same time each day.
	externalBlobCheckInterval = 7 * time.Hour
	// syncTimeout bounds the wait for the leader in checkStillPurged.
	syncTimeout = 5 * time.Second
)

// errBusy means that a transfer still writes the image, or that the catalog has just changed or may be outdated. The
// removal is tried again later.
var errBusy = errors.New("the image is in use")

// errNotDeleted means that the registry still has a manifest after it has accepted its deletion.
var errNotDeleted = errors.New("the registry still serves a manifest that it has deleted")

// purgeNote is the stored progress of the removal of one image. It is written before anything is deleted,
// because only the manifests list what belongs to the image.
type purgeNote struct {
	// Manifests lists the manifests of the image and its referrers, each before its children.
	Manifests []string
	// Blobs lists the blobs of the image. After the removal, it lists only those that the registry may still
	// have.
	Blobs []string
	// Removed is true once the image was removed.
	Removed bool
	// Checked is true if the registry had none of the manifests after the removal. fanout 0.3.0 and older did
	// not check that, so their removals are repeated.
	Checked bool
	// Returned is true if the image was removed, and has appeared in the registry again since.
	Returned bool
	// AskAt is the time at which the registry is next asked for the blobs.
	AskAt time.Time
}

// removal is one attempt to remove one purged image from this site.
type removal struct {
	*Purger
	// rec is the record that orders the purge.
	rec          *catalogv1.Record
	repo, digest string
	// displayRef names the image in messages. It is a tag that points to the image if there is one, and
	// otherwise the ref of rec.
	displayRef catalog.Ref
	note       purgeNote
}

// remove removes what is left of the image from the caches and the registry. It is safe to repeat. Without an
// error, it returns one of these states:
//
//   - states.PurgeKept: the image stays, because a record or a leftover tag needs it.
//   - states.PurgeAwaitsGC: the manifests are gone, but the registry's garbage collection may not have removed the
//     blobs yet.
//   - states.Purged: nothing is left.
//
// Below headquarters, it first verifies the signature of the record that orders the purge.
func (rm *removal) remove(ctx context.Context) (string, error) {
	if !rm.Config.Headquarters() {
		if err := rm.Node.CheckRecord(rm.rec); err != nil {
			return "", err
		}
	}

	hasLeftover, err := rm.hasLeftoverTag()
	if err != nil {
		return "", err
	}
	if rm.isKept() || hasLeftover {
		return states.PurgeKept, rm.Store.PutValue(rm.noteKey(), nil /* deletes the note */)
	}

	if err := rm.Store.ReadValue(rm.noteKey(), &rm.note); err != nil {
		return "", err
	}
	if err := rm.stopDeliveries(); err != nil {
		return "", err
	}

	present, err := rm.isPresent(ctx)
	if err != nil {
		return "", err
	}
	// Remove the image if the registry has it, or if no earlier removal was verified. The caches and the
	// manifests of its parts may then still be left.
	if present || !rm.note.Checked {
		if err := rm.removeAll(ctx, present); err != nil {
			return "", err
		}
	}

	return rm.checkCollected(ctx)
}

func (rm *removal) noteKey() string { return noteKeyPrefix + rm.repo + "@" + rm.digest }

// HasRemoved reports whether this site has carried out the purge of an image. If so, any copy in the registry
// arrived after the purge.
func (p *Purger) HasRemoved(repo, digest string) (bool, error) {
	rm := &removal{Purger: p, repo: repo, digest: digest}
	err := p.Store.ReadValue(rm.noteKey(), &rm.note)
	return rm.note.Removed || rm.note.Returned, err
}

// isKept reports whether a record currently needs the image. Headquarters says so in the record of the purge, unless
// its agents are older.
func (rm *removal) isKept() bool {
	if slices.Contains(rm.rec.GetLifecycle().GetPurgeSuspended(), rm.digest) {
		return true
	}

	for rec := range rm.Node.Catalog().Repository(rm.repo) {
		if desired.HasContent(rec, rm.digest) {
			return true
		}
	}
	return false
}

// hasLeftoverTag reports whether the image has a leftover tag. Such a tag was delivered by this site, but the
// group no longer gets its record.
//
// This site can't know whether the leftover tag was purged, too, so the image stays. The groups above find a
// purged tag in the site's report of leftovers.
func (rm *removal) hasLeftoverTag() (found bool, _ error) {
	snap := rm.Node.Catalog()
	if !desired.IsDropped(snap, rm.repo) {
		return false, nil
	}

	err := rm.Refs.EachOf(rm.repo, func(tag string, st refs.Stored) bool {
		_, hasRecord := snap.Get(catalog.Ref{Repository: rm.repo, Tag: tag})
		found = !hasRecord && st.TagMayExist() && st.IsOwn(rm.digest)
		return !found
	})
	return found, err
}

// isOrWasImageOf reports whether the image is the target of rec, or is in its history.
func (rm *removal) isOrWasImageOf(rec *catalogv1.Record) bool {
	return rec.GetTarget().GetDigest() == rm.digest || slices.Contains(rec.GetHistory(), rm.digest)
}

// stopDeliveries cancels the running deliveries of the image, and returns errBusy as long as there is one. No
// new delivery of a purged image begins.
func (rm *removal) stopDeliveries() error {
	underway := map[string]bool{}
	rm.Underway(rm.repo, underway)
	if !underway[rm.digest] {
		return nil
	}

	for rec := range rm.Node.Catalog().Repository(rm.repo) {
		if rm.isOrWasImageOf(rec) {
			rm.Refs.CancelDelivery(catalog.RefOf(rec))
		}
	}
	return errBusy
}

// isPresent reports whether the registry has the image, in its repository or under a hold.
func (rm *removal) isPresent(ctx context.Context) (bool, error) {
	if rm.Registry == nil {
		return false, nil
	}
	if held, err := rm.Registry.HasHold(rm.repo, rm.digest); held || err != nil {
		return held, err
	}
	return rm.hasManifest(ctx, rm.digest)
}

// hasManifest reports whether the repository has a manifest. If a rule of the registry refuses the pull, the
// manifest counts as present.
func (rm *removal) hasManifest(ctx context.Context, digest string) (bool, error) {
	_, err := rm.Registry.Resolve(ctx, rm.repo, digest)
	if err == nil || errors.Is(err, registry.ErrPullRule) {
		return true, nil
	}
	return false, ignoreAbsent(err)
}

// ignoreAbsent returns nil if err means that there is nothing to remove, and otherwise err.
func ignoreAbsent(err error) error {
	if errors.Is(err, registry.ErrNotFound) || errors.Is(err, store.ErrNotFound) || local.IsClosed(err) {
		return nil
	}
	return err
}

// removeAll removes the image from the caches and from the registry, and updates the note. It tries the
// registry even if clearing the caches fails. present is the result of isPresent.
func (rm *removal) removeAll(ctx context.Context, present bool) error {
	if err := rm.recordContents(ctx); err != nil {
		return err
	}

	needed, err := rm.dropCached()
	if rm.Registry != nil {
		err = errors.Join(rm.removeFromRegistry(ctx), err)
	}
	if err != nil {
		return err
	}

	rm.note.Removed = true
	rm.note.Checked = true
	// If the image was not here, its blobs may be gone already, so they are checked at once. Otherwise the
	// registry's garbage collection needs time first.
	rm.note.AskAt = rm.Env.Now()
	if present {
		rm.note.AskAt = rm.Env.Now().Add(rm.blobCheckInterval())
		rm.Events.Normal("Purged", catalog.RefOf(rm.rec).String(), rm.digest)
	}

	rm.note.Blobs = needed.notContained(rm.note.Blobs)
	if err := rm.Store.Forget(rm.repo, rm.note.Blobs...); err != nil {
		return err
	}
	return rm.Store.WriteValue(rm.noteKey(), rm.note)
}

// removeFromRegistry deletes the image's manifests, and its hold.
func (rm *removal) removeFromRegistry(ctx context.Context) error {
	if rm.IsStorageShared() {
		if err := rm.checkStillPurged(ctx); err != nil {
			return err
		}
	}

	deleteErr := rm.deleteManifests(ctx)
	// Release removes the image's hold, a tag that keeps the registry from collecting it.
	releaseErr := rm.Registry.Releaser().Release(ctx, rm.repo, rm.digest)
	return errors.Join(deleteErr, releaseErr)
}

// checkStillPurged returns errBusy unless the group's newest catalog still orders the removal. A push may have ended the
// purge, and another member may have delivered the image again. The check asks the leader, since a member that was cut off
// does not know how far it is behind.
func (rm *removal) checkStillPurged(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := rm.Node.Sync(ctx); err != nil {
		return fmt.Errorf("%w: %v", errBusy, err)
	}

	current, _ := rm.Node.Catalog().Get(catalog.RefOf(rm.rec))
	if current.GetRevision() != rm.rec.GetRevision() || rm.isKept() {
		return errBusy
	}
	return nil
}

// recordContents begins a new removal: it stores a fresh note that lists all manifests and blobs of the image
// and its referrers.
func (rm *removal) recordContents(ctx context.Context) error {
	found, err := rm.findContents(ctx)
	if err != nil {
		return err
	}

	// Keep what earlier attempts have found, since some manifests may be deleted already.
	found.include(rm.note.Manifests, rm.note.Blobs)
	wasRemovedBefore := rm.note.Removed || rm.note.Returned
	rm.note = purgeNote{Manifests: found.manifests, Blobs: found.blobs, Returned: wasRemovedBefore}
	return rm.Store.WriteValue(rm.noteKey(), rm.note)
}

// findContents returns the manifests and blobs of the image and of its referrers, such as signatures.
func (rm *removal) findContents(ctx context.Context) (*contentSet, error) {
	targets := []string{rm.digest}
	if rm.rec.GetTarget().GetDigest() == rm.digest {
		// The record describes this image, so it also names its referrers.
		targets = digestsOf(desired.Targets(rm.rec))
	}

	// A referrer can have referrers of its own, so repeat until no new ones are found.
	found := new(contentSet)
	for len(targets) > 0 {
		firstNew := len(found.manifests)
		if err := found.addRecursive(ctx, rm.readManifest, targets...); err != nil {
			return nil, err
		}
		referrers, err := rm.referrersOf(ctx, found.manifests[firstNew:])
		if err != nil {
			return nil, err
		}
		targets = referrers
	}
	return found, nil
}

// referrersOf returns the digests of the referrers that the registry lists for the given manifests. It is no
// error if a manifest is gone, or if a rule of the registry refuses the pull.
func (rm *removal) referrersOf(ctx context.Context, manifests []string) (digests []string, _ error) {
	if rm.Registry == nil {
		return nil, nil
	}
	for _, manifest := range manifests {
		referrers, err := rm.Registry.Referrers(ctx, rm.repo, manifest)
		if ignoreAbsent(err) != nil && !errors.Is(err, registry.ErrPullRule) {
			return nil, err
		}
		digests = append(digests, digestsOf(referrers)...)
	}
	return digests, nil
}

// dropCached removes from the spool and from the cache of manifests everything that only this image needs. It
// returns the digests that stay because a record needs them.
func (rm *removal) dropCached() (needed digestSet, _ error) {
	spool := rm.Store.Spool()
	blobs := rm.note.Blobs
	// If the image's manifest is not known here, its layers are unknown, too. So treat every complete blob in
	// the spool as a possible layer. The blobs that a record needs still stay.
	if len(blobs) == 0 {
		for _, b := range spool.List() {
			if b.Committed {
				blobs = append(blobs, b.Digest)
			}
		}
	}

	needed = rm.neededByCatalog(slices.Concat(blobs, rm.note.Manifests))
	var errs []error
	for _, digest := range rm.withDeltas(needed.notContained(blobs)) {
		err := spool.Remove(digest, nil /* cause */)
		if errors.Is(err, store.ErrBusy) {
			errs = append(errs, errBusy)
		} else {
			errs = append(errs, ignoreAbsent(err))
		}
	}

	unneededManifests := needed.notContained(rm.note.Manifests)
	errs = append(errs, rm.Store.RemoveManifests(unneededManifests...))
	return needed, errors.Join(errs...)
}

// withDeltas returns the given blobs, preceded by the deltas in the spool from which one of them can be built.
// A delta reveals the content of its layer, so it must go, too.
func (rm *removal) withDeltas(blobs []string) (all []string) {
	if rm.note.Removed || len(blobs) == 0 {
		return blobs
	}

	for _, b := range rm.Store.Spool().List() {
		r, err := rm.Store.Spool().Open(b.Digest)
		if err != nil {
			continue
		}
		if layerdelta.LeadsTo(r, blobs) {
			all = append(all, b.Digest)
		}
		r.Close()
	}
	return append(all, blobs...)
}

// checkCollected returns the state of an image whose manifests are gone: states.PurgeAwaitsGC while the
// registry may still have one of its blobs, and otherwise states.Purged. It asks the registry only when the
// note's AskAt has passed.
func (rm *removal) checkCollected(ctx context.Context) (string, error) {
	note := &rm.note
	if rm.Registry == nil || len(note.Blobs) == 0 {
		return states.Purged, nil
	}
	if rm.Env.Now().Before(note.AskAt) {
		return states.PurgeAwaitsGC, nil
	}

	// The image that replaces this one usually shares some layers. The registry keeps those, so stop
	// waiting for them.
	note.Blobs = rm.neededByCatalog(note.Blobs).notContained(note.Blobs)

	// Drop the blobs that are gone from the list, and stop at the first one that still exists.
	for len(note.Blobs) > 0 {
		_, err := rm.Registry.StatBlob(ctx, rm.repo, note.Blobs[0])
		if err == nil {
			break
		}
		if ignoreAbsent(err) != nil {
			return "", fmt.Errorf("asking for the layers of %s: %w", rm.digest, err)
		}
		note.Blobs = note.Blobs[1:]
	}

	note.AskAt = rm.Env.Now().Add(rm.blobCheckInterval())
	if err := rm.Store.WriteValue(rm.noteKey(), note); err != nil {
		return "", err
	}

	if len(note.Blobs) > 0 {
		return states.PurgeAwaitsGC, nil
	}
	return states.Purged, nil
}

// blobCheckInterval returns the time between two requests for purged blobs. A request delays the garbage
// collection of the blob, in the embedded registry as in Harbor. So the interval is long enough for a
// collection to happen between two requests.
func (p *Purger) blobCheckInterval() time.Duration {
	if r := p.Config.Registry; r.Type == "embedded" {
		return r.GC.Grace + 2*r.GC.Interval
	}
	return externalBlobCheckInterval
}

// removeEndedNotes removes from the store the notes of the images that no task lists any more.
func (p *Purger) removeEndedNotes() error {
	notes, err := p.Store.Values(noteKeyPrefix)
	// The keys of notes lack the prefix. Take the notes that are still needed out of the map, and then delete the
	// remaining ones from the store.
	for ref, t := range p.tasks {
		for _, digest := range t.rec.GetLifecycle().GetPurged() {
			delete(notes, ref.Repository+"@"+digest)
		}
	}
	for key := range notes {
		err = errors.Join(err, p.Store.PutValue(noteKeyPrefix+key, nil /* deletes the note */))
	}
	return err
}
