package refs

import (
	"slices"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Stage is the stage of an image's life at this site. It decides whether the image needs a hold, which is an
// extra tag that protects it from garbage collection. In this file, "held" means that an image has a hold. If
// several records name an image, the highest of their stages counts. DESIGN.md has the rules.
//
// A hold is in one of two places. The image's "own repository" is the one that its record names, such as
// shop/web, from which nodes pull. The "private repository" is registry.HeldRepository, which belongs to
// fanout.
type Stage int

// The stages, from the lowest to the highest.
const (
	// Unwanted means that no record needs the image at this site.
	Unwanted Stage = iota
	// Undoable means that the image is held so that its deletion can be undone, or so that a new machine in a
	// frozen group can get it.
	Undoable
	// Purged means that the image must be removed for good.
	Purged
	// Expired means that headquarters has deleted the image's tags. The image stays as long as the registry
	// keeps it.
	Expired
	// Wanted means that a tag must point to the image.
	Wanted
	// WantedAndUndoable means that both Wanted and Undoable apply. The image stays held, since the tag that
	// points to it can move at any time.
	WantedAndUndoable
	// Disputed means that the image is held because it lost a conflict that is not resolved yet.
	Disputed
	// Staged means that the image is held because it waits for its tag, or because a wave, a rollback or the
	// end of a freeze may move a tag to it.
	Staged
	// Signing means that the image is held because it is a signature of a held image.
	Signing
	// Pinned means that the tag of a pin must point to the image. The image is also held, so that it can be
	// repaired.
	Pinned
	// InUse means that a cluster runs the image, so it is held in its own repository. Only StageOfHold returns
	// this stage.
	InUse
)

// NeedsHold reports whether an image in this stage must be held. It relies on the order of the constants: all
// stages from Disputed upwards have a hold.
func (s Stage) NeedsHold() bool { return s.IsUndoable() || s >= Disputed }

// IsUndoable reports whether an image in this stage is held only so that its deletion can be undone.
func (s Stage) IsUndoable() bool { return s == Undoable || s == WantedAndUndoable }

// Stage returns the stage of an image in a repository.
func (t *Table) Stage(snap *catalog.Snapshot, repo, digest string) (Stage, error) {
	return t.stageWithinDepth(snap, repo, digest, maxSignatureDepth)
}

// StageOfHold returns the stage that decides whether one hold of an image is needed. private selects the hold
// in fanout's private repository, instead of the hold in the image's own repository.
//
// That a cluster runs the image counts only for the hold in the image's own repository, from which nodes pull.
// So the report of a cluster never changes which images are fetched, or which are private.
func (t *Table) StageOfHold(snap *catalog.Snapshot, repo, digest string, private bool) (Stage, error) {
	isInUse := !private && t.ClusterRuns(snap, digest)
	if isInUse && !snap.Purged(repo, digest) && !t.deps.Desired.Shadows(repo) {
		return InUse, nil
	}
	return t.Stage(snap, repo, digest)
}

// ClusterRuns reports whether a cluster of the group runs an image or one of its platforms, under any name.
func (t *Table) ClusterRuns(snap *catalog.Snapshot, image string) bool {
	reported := t.deps.Desired.ReportedImages(snap)
	if len(reported) == 0 {
		return false
	}

	isReported := func(digest string) bool { return reported[digest] != nil }
	return isReported(image) || slices.ContainsFunc(t.Children(image), isReported)
}

// maxSignatureDepth limits how far a chain of signatures of signatures is followed. Their tags can form a
// cycle.
const maxSignatureDepth = 3

// stageWithinDepth implements Stage. depth is how many more levels of signatures it may follow.
func (t *Table) stageWithinDepth(snap *catalog.Snapshot, repo, digest string, depth int) (Stage, error) {
	if snap.Purged(repo, digest) { // a purge outranks even a freeze and a conflict
		return Purged, nil
	}

	highest := Unwanted
	undoable := false
	for _, record := range t.deps.Desired.RecordsOfImage(snap, repo, digest) {
		stage, err := t.stageByRecord(snap, record, digest)
		if err != nil {
			return Unwanted, err
		}
		highest = max(highest, stage)
		undoable = undoable || stage == Undoable

		// If the image is a signature, it is held as long as the image that it signs.
		// For a record that is no signature, heldImagesWithinDepth finds nothing.
		if catalog.TagDigest(record) == digest && depth > 0 {
			held, err := t.heldImagesWithinDepth(snap, record, depth-1)
			if err != nil {
				return Unwanted, err
			}
			if len(held) > 0 {
				highest = max(highest, Signing)
			}
		}
	}

	// Wanted and Expired are higher than Undoable, but have no hold. If an undo needs the image, return a
	// stage that has a hold instead.
	switch {
	case undoable && highest == Wanted:
		return WantedAndUndoable, nil
	case undoable && highest == Expired:
		return Undoable, nil
	}
	return highest, nil
}

// HeldImagesOf returns the images that a signature record signs, and that need a hold. An image also counts if
// the record signs only a part of it, such as one platform. The result is empty if the record is not a
// signature.
func (t *Table) HeldImagesOf(snap *catalog.Snapshot, record *catalogv1.Record) ([]string, error) {
	return t.heldImagesWithinDepth(snap, record, maxSignatureDepth-1)
}

// heldImagesWithinDepth implements HeldImagesOf. depth is as for stageWithinDepth.
func (t *Table) heldImagesWithinDepth(snap *catalog.Snapshot, record *catalogv1.Record, depth int) (held []string, _ error) {
	repo := record.GetRepository()
	signed := catalog.SignedDigest(record.GetTag())
	if signed == "" {
		return nil, nil
	}

	containing := t.deps.Desired.ImagesContaining(snap, repo, signed, t.Children)
	for _, image := range append([]string{signed}, containing...) {
		stage, err := t.stageWithinDepth(snap, repo, image, depth)
		if err != nil {
			return nil, err
		}
		if stage.NeedsHold() {
			held = append(held, image)
		}
	}
	return held, nil
}

// Children returns the digests of the manifests that an index lists. It returns nil if the index is not in the
// cache of manifests.
func (t *Table) Children(index string) (digests []string) {
	m, _ := t.deps.Store.PeekManifest(index)
	parsed, _ := registry.ParseManifest(registry.Manifest(m))
	for _, c := range parsed.Children {
		digests = append(digests, c.GetDigest())
	}
	return digests
}

// stageByRecord returns the stage that a single record gives to an image. The record may name the image as the
// target of its tag for some group, or in its history of former targets. A tombstone, the record of a deleted
// tag, names the image that the tag had.
//
// The first match decides, in this order:
//
//   - Pinned or Staged, if the group keeps the image and this site moves tags.
//   - Disputed, if this site's push of the image has lost a conflict.
//   - Expired or Wanted, if the group keeps the image.
//   - Purged, Undoable or Unwanted, if the group does not keep it.
func (t *Table) stageByRecord(snap *catalog.Snapshot, record *catalogv1.Record, digest string) (Stage, error) {
	view := t.deps.Desired
	ref := catalog.RefOf(record)

	isTarget := desired.HasContent(record, digest)
	freeze, _ := view.Frozen(record)
	isFrozenImage := freeze != nil && slices.Contains(record.GetHistory(), digest)
	recordHasImage := isTarget || isFrozenImage
	groupKeepsImage := recordHasImage && view.KeepsIn(snap, ref)

	// In shadow mode, a site below headquarters moves no tags, so nothing is pinned or staged there.
	if groupKeepsImage && !catalog.Expired(record) && view.MovesTags(ref.Repository) {
		if catalog.IsPin(record) && !view.Project(record).GetDeleted() {
			return Pinned, nil
		}
		if snap.Lapsed(ref, t.deps.Site) && view.MustNotExpire(record) {
			return Staged, nil // this registry has deleted the tag, but the record must not expire
		}

		waitsForTag, err := t.waitsForTag(ref, digest)
		if err != nil || waitsForTag {
			return Staged, err
		}

		// A record's releases are its staged and promoted images.
		if isFrozenImage || len(record.GetReleases()) > 0 {
			return Staged, nil // the end of a freeze, or a rollout, may still move the tag
		}
	}

	for conflict := range snap.Conflicts(ref) {
		if conflict.GetTarget().GetDigest() == digest && conflict.GetSite() == t.deps.Site {
			return Disputed, nil
		}
	}

	if !groupKeepsImage {
		return t.stageIfNotKept(snap, record, digest), nil
	}
	if catalog.Expired(record) {
		return Expired, nil
	}
	return Wanted, nil
}

// waitsForTag reports whether this site has yet to make the tag of a ref point to an image.
func (t *Table) waitsForTag(ref catalog.Ref, digest string) (bool, error) {
	st, err := t.Stored(ref)
	if err != nil {
		return false, err
	}
	if st.Base != digest {
		return true, nil // the site has last delivered another image, or none
	}
	if st.Displaced {
		return true, nil // a push without an admission has taken the tag, maybe for good
	}

	// The image was delivered. It waits again if the tag has changed since, and the site is about to repair that.
	pending := t.Pending(ref)
	if pending == nil || isLeftAsIs(pending.GetState()) {
		return false, nil
	}
	return pending.GetDigest() != digest, nil
}

// stageIfNotKept returns the stage that a record gives to an image that the group does not keep. The stage is
// Purged, Undoable or Unwanted.
func (t *Table) stageIfNotKept(snap *catalog.Snapshot, record *catalogv1.Record, digest string) Stage {
	if catalog.Purges(record, digest) {
		return Purged
	}

	// A new machine in a frozen group may need the image.
	isImage := func(target catalog.Target) bool { return target.Descriptor.GetDigest() == digest }
	if slices.ContainsFunc(snap.FrozenContent(catalog.RefOf(record)), isImage) {
		return Undoable
	}

	// The record has expired: it became a tombstone because no site has the image any more. There is nothing to undo.
	if catalog.Optional(record) {
		return Unwanted
	}

	// A deletion can be undone for some time. Believed is like Now, but stands still while the clock is in doubt.
	isDeletedImage := catalog.Tombstone(record) && record.GetTarget().GetDigest() == digest
	if isDeletedImage && t.deps.Env.Believed().Before(t.deps.Desired.UndoUntil(record)) {
		return Undoable
	}
	return Unwanted
}

// HoldsPrivately reports whether the hold of an image belongs in fanout's private repository.
func (t *Table) HoldsPrivately(repo, digest string) (bool, error) {
	stage, err := t.Stage(t.deps.Desired.Catalog(), repo, digest)
	return t.BelongsPrivate(stage), err
}

// BelongsPrivate reports whether the hold of an image in the given stage belongs in fanout's private
// repository. All holds do, with three exceptions:
//
//   - A cluster runs the image.
//   - The group's feature level is too low.
//   - The image is staged, and the key holds.staged is not "private".
func (t *Table) BelongsPrivate(s Stage) bool {
	view := t.deps.Desired
	if s == InUse || !view.MayHoldPrivately() {
		return false
	}
	if s == Staged {
		return view.StagesPrivately()
	}
	return true
}

// MustStayPrivate reports whether an image must stay out of its own repository for now, even if fanout's
// private repository can't be used. That is the case if the site stages images privately, and the image has
// not been released to this group yet, or waits for the end of a freeze.
func (t *Table) MustStayPrivate(repo, digest string) (bool, error) {
	view := t.deps.Desired
	if !view.StagesPrivately() || !view.MayHoldPrivately() {
		return false, nil
	}

	snap := view.Catalog()
	for _, record := range view.RecordsOfImage(snap, repo, digest) {
		st, err := t.Stored(catalog.RefOf(record))
		if err != nil {
			return false, err
		}
		if st.Base == digest {
			return false, nil // a tag already points to the image
		}
		if freeze, _ := view.Frozen(record); freeze == nil && view.IsReleased(record, digest) {
			// The image is released to this group, and no freeze delays it.
			return false, nil
		}
	}

	stage, err := t.Stage(snap, repo, digest)
	return stage == Staged || stage == Pinned, err
}
