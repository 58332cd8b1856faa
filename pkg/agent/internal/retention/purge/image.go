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
	// noteKeyPrefix is the prefix of the store's keys for notes. The repository, "@" and the digest follow.
	noteKeyPrefix = "purge/"
	// externalBlobCheckInterval is the interval at which an external registry is asked for the layers of a purged image.
	// Harbor does not collect a blob within two hours after a request for it. So the requests must be rare, and not
	// at the same time each day.
	externalBlobCheckInterval = 7 * time.Hour
)

// errBusy means that a transfer still writes the image, or that the catalog has just changed.
var errBusy = errors.New("the image is in use")

// errNotDeleted means that the registry still has a manifest after it has accepted its deletion.
var errNotDeleted = errors.New("the registry still serves a manifest that it has deleted")

// purgeNote is what the store has of a purged image. It is written before anything is deleted, since only the manifests say
// what belongs to the image.
type purgeNote struct {
	Manifests []string // each before its children
	Blobs     []string // after the removal: those that the registry may still have
	Removed   bool
	Checked   bool      // after the removal, the registry had none of the manifests; releases up to 0.3.0 did not ask
	Returned  bool      // it was removed, and the registry has had it again since
	AskAt     time.Time // when the registry is asked for the blobs
}

// removal is one attempt to remove one image.
type removal struct {
	*Purger
	rec          *catalogv1.Record
	repo, digest string
	displayRef   catalog.Ref // for messages: a tag that shows the image, if there is one
	note         purgeNote
}

// remove removes what is left of the image, and returns its state.
func (i *removal) remove(ctx context.Context) (string, error) {
	if !i.Config.Headquarters() {
		if err := i.Node.CheckRecord(i.rec); err != nil {
			return "", err
		}
	}
	hasLeftover, err := i.hasLeftoverTag()
	if err != nil {
		return "", err
	}
	if i.isKept() || hasLeftover {
		return states.PurgeKept, i.Store.PutValue(i.noteKey(), nil)
	}
	if err := i.Store.ReadValue(i.noteKey(), &i.note); err != nil {
		return "", err
	}
	if err := i.stopDeliveries(); err != nil {
		return "", err
	}
	present, err := i.isPresent(ctx)
	if err == nil && (present || !i.note.Checked) {
		err = i.removeAll(ctx, present)
	}
	if err != nil {
		return "", err
	}
	return i.checkCollected(ctx)
}

func (i *removal) noteKey() string { return noteKeyPrefix + i.repo + "@" + i.digest }

// HasRemoved reports whether this site has carried out the purge of an image. If so, any copy in the registry
// arrived after the purge.
func (p *Purger) HasRemoved(repo, digest string) (bool, error) {
	i := &removal{Purger: p, repo: repo, digest: digest}
	err := p.Store.ReadValue(i.noteKey(), &i.note)
	return i.note.Removed || i.note.Returned, err
}

// isKept reports whether a record has the image now.
func (i *removal) isKept() bool {
	for rec := range i.Node.Catalog().Repository(i.repo) {
		if desired.HasContent(rec, i.digest) {
			return true
		}
	}
	return false
}

// hasLeftoverTag reports whether a tag shows the image whose record the group no longer gets. Nobody is known to have
// purged that tag. If somebody has, the groups above see that in the report of leftovers.
func (i *removal) hasLeftoverTag() (found bool, _ error) {
	snap := i.Node.Catalog()
	if !desired.IsDropped(snap, i.repo) {
		return false, nil
	}
	err := i.Refs.EachOf(i.repo, func(tag string, st refs.Stored) bool {
		_, hasRecord := snap.Get(catalog.Ref{Repository: i.repo, Tag: tag})
		found = !hasRecord && st.TagMayExist() && st.IsOwn(i.digest)
		return !found
	})
	return found, err
}

// isFormerImageOf reports whether a record had the image before.
func (i *removal) isFormerImageOf(rec *catalogv1.Record) bool {
	return rec.GetTarget().GetDigest() == i.digest || slices.Contains(rec.GetHistory(), i.digest)
}

// stopDeliveries returns errBusy while a delivery of the image runs, and ends it. No new one begins.
func (i *removal) stopDeliveries() error {
	underway := map[string]bool{}
	i.Underway(i.repo, underway)
	if !underway[i.digest] {
		return nil
	}
	for rec := range i.Node.Catalog().Repository(i.repo) {
		if i.isFormerImageOf(rec) {
			i.Refs.CancelDelivery(catalog.RefOf(rec))
		}
	}
	return errBusy
}

// isPresent reports whether the registry has the image, in its repository or under a hold.
func (i *removal) isPresent(ctx context.Context) (bool, error) {
	if i.Registry == nil {
		return false, nil
	}
	if held, err := i.Registry.HasHold(i.repo, i.digest); held || err != nil {
		return held, err
	}
	return i.hasManifest(ctx, i.digest)
}

// hasManifest reports whether the repository has a manifest.
func (i *removal) hasManifest(ctx context.Context, digest string) (bool, error) {
	_, err := i.Registry.Resolve(ctx, i.repo, digest)
	if err == nil || errors.Is(err, registry.ErrPullRule) {
		return true, nil
	}
	return false, ignoreAbsent(err)
}

// ignoreAbsent returns an error, unless it says that there is nothing to remove.
func ignoreAbsent(err error) error {
	if errors.Is(err, registry.ErrNotFound) || errors.Is(err, store.ErrNotFound) || local.IsClosed(err) {
		return nil
	}
	return err
}

// removeAll removes the image from the caches, and from the registry even if that fails.
func (i *removal) removeAll(ctx context.Context, present bool) error {
	if err := i.recordContents(ctx); err != nil {
		return err
	}
	needed, err := i.dropCached()
	if i.Registry != nil {
		err = errors.Join(i.deleteManifests(ctx), i.Registry.Releaser().Release(ctx, i.repo, i.digest), err)
	}
	if err != nil {
		return err
	}
	i.note.Removed = true
	i.note.Checked = true
	i.note.AskAt = i.Env.Now()
	if present {
		i.note.AskAt = i.Env.Now().Add(i.blobCheckInterval())
		i.Events.Normal("Purged", catalog.RefOf(i.rec).String(), i.digest)
	}
	i.note.Blobs = needed.notContained(i.note.Blobs)
	if err := i.Store.Forget(i.repo, i.note.Blobs...); err != nil {
		return err
	}
	return i.Store.WriteValue(i.noteKey(), i.note)
}

// recordContents adds everything under the image and its referrers to the note, and stores that.
func (i *removal) recordContents(ctx context.Context) error {
	var found contentSet
	targets := []string{i.digest}
	if i.rec.GetTarget().GetDigest() == i.digest {
		targets = digestsOf(desired.Targets(i.rec))
	}
	for asked := 0; len(targets) > 0; {
		if err := found.addRecursive(ctx, i.readManifest, targets...); err != nil {
			return err
		}
		for targets = nil; i.Registry != nil && asked < len(found.manifests); asked++ {
			referrers, err := i.Registry.Referrers(ctx, i.repo, found.manifests[asked])
			if err := ignoreAbsent(err); err != nil && !errors.Is(err, registry.ErrPullRule) {
				return err
			}
			targets = append(targets, digestsOf(referrers)...)
		}
	}
	found.include(i.note.Manifests, i.note.Blobs)
	i.note = purgeNote{Manifests: found.manifests, Blobs: found.blobs, Returned: i.note.Removed || i.note.Returned}
	return i.Store.WriteValue(i.noteKey(), i.note)
}

// dropCached removes from the spool and the cache of manifests what only this image needs. If its manifest is not known
// here, any complete blob that no record needs may be one of its layers.
func (i *removal) dropCached() (needed *contentSet, _ error) {
	spool := i.Store.Spool()
	blobs := i.note.Blobs
	if len(blobs) == 0 {
		for _, b := range spool.List() {
			if b.Committed {
				blobs = append(blobs, b.Digest)
			}
		}
	}
	needed = i.neededByCatalog(slices.Concat(blobs, i.note.Manifests))
	var errs []error
	for _, digest := range i.withDeltas(needed.notContained(blobs)) {
		if err := spool.Remove(digest, nil); errors.Is(err, store.ErrBusy) {
			errs = append(errs, errBusy)
		} else {
			errs = append(errs, ignoreAbsent(err))
		}
	}
	return needed, errors.Join(append(errs, i.Store.RemoveManifests(needed.notContained(i.note.Manifests)...))...)
}

// withDeltas adds the deltas in the spool that lead to some blobs, unless an earlier pass has removed them.
func (i *removal) withDeltas(blobs []string) (all []string) {
	if i.note.Removed || len(blobs) == 0 {
		return blobs
	}
	for _, b := range i.Store.Spool().List() {
		if r, err := i.Store.Spool().Open(b.Digest); err == nil {
			if layerdelta.LeadsTo(r, blobs) {
				all = append(all, b.Digest)
			}
			r.Close()
		}
	}
	return append(all, blobs...)
}

// checkCollected returns the state of an image whose manifests are gone.
func (i *removal) checkCollected(ctx context.Context) (string, error) {
	note := &i.note
	if i.Registry != nil && len(note.Blobs) > 0 && !i.Env.Now().Before(note.AskAt) {
		// The image that replaces this one usually shares some of its layers.
		for note.Blobs = i.neededByCatalog(note.Blobs).notContained(note.Blobs); len(note.Blobs) > 0; note.Blobs = note.Blobs[1:] {
			_, err := i.Registry.StatBlob(ctx, i.repo, note.Blobs[0])
			if err == nil {
				break
			}
			if ignoreAbsent(err) != nil {
				return "", fmt.Errorf("asking for the layers of %s: %w", i.digest, err)
			}
		}
		note.AskAt = i.Env.Now().Add(i.blobCheckInterval())
		if err := i.Store.WriteValue(i.noteKey(), note); err != nil {
			return "", err
		}
	}
	if i.Registry != nil && len(note.Blobs) > 0 {
		return states.PurgeAwaitsGC, nil
	}
	return states.Purged, nil
}

// blobCheckInterval returns the time between two requests for purged blobs. In the embedded registry, too, a
// request delays the collection of a blob.
func (p *Purger) blobCheckInterval() time.Duration {
	if r := p.Config.Registry; r.Type == "embedded" {
		return r.GC.Grace + 2*r.GC.Interval
	}
	return externalBlobCheckInterval
}

// removeEndedNotes removes the notes of the images that no task lists.
func (p *Purger) removeEndedNotes() error {
	notes, err := p.Store.Values(noteKeyPrefix)
	for ref, t := range p.tasks {
		for _, digest := range t.rec.GetLifecycle().GetPurged() {
			delete(notes, ref.Repository+"@"+digest)
		}
	}
	for key := range notes {
		err = errors.Join(err, p.Store.PutValue(noteKeyPrefix+key, nil))
	}
	return err
}
