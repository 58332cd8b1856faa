package audit

import (
	"context"
	"errors"
	"fmt"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// repair has the refs of the defects delivered again. It takes three steps for each defect:
//
//  1. dropDamaged removes damaged content from the registry.
//  2. forgetContent removes the content from the store's lists, so that the delivery does not skip it.
//  3. RequestRepair queues the ref. repair does not wait for the delivery.
//
// It ignores repositories in shadow mode, where the agent must not change the registry.
//
// The result blockers explains, by digest, what can't be repaired automatically and what a person can do.
func (x *Auditor) repair(ctx context.Context, defects []local.Defect) (blockers map[string]string, err error) {
	blockers = map[string]string{}
	dropped := map[string]bool{} // by repository and digest
	for _, defect := range defects {
		isAboutWholeSite := defect.Ref == (catalog.Ref{})
		if isAboutWholeSite || x.Desired.Shadows(defect.Ref.Repository) {
			continue
		}

		// Forbidden means that a rule of the registry refuses the pull, so there is nothing to drop or to forget.
		if defect.Forbidden {
			blockers[defect.Digest] = "nothing is damaged; scan, sign or fix the image, as the registry requires"
			// The new delivery asks the registry for a scan, and reports the refusal.
			if err := x.Refs.RequestRepair(defect.Ref); err != nil {
				return blockers, err
			}
			continue
		}

		// Several refs may share the content, but it is dropped only once.
		location := defect.Ref.Repository + "@" + defect.Digest
		if hasDamagedCopy(defect) && !dropped[location] {
			dropped[location] = true
			why, err := x.dropDamaged(ctx, defect)
			if err != nil {
				return blockers, err
			}
			if why != "" {
				blockers[defect.Digest] = why
			}
		}

		if err := x.forgetContent(defect); err != nil {
			return blockers, err
		}
		if err := x.Refs.RequestRepair(defect.Ref); err != nil {
			return blockers, err
		}
	}
	return blockers, nil
}

// hasDamagedCopy reports whether a defect names content that the registry has, but can't serve correctly.
func hasDamagedCopy(d local.Defect) bool {
	return d.Digest != "" && (d.Kind == local.KindWrongBytes || d.Kind == local.KindUnreadable)
}

// forgetContent makes the store forget that the registry has the manifest or blob of a defect, so that the
// next delivery does not skip it. That also applies to the copy in registry.HeldRepository, fanout's own
// repository for held images. A blob with wrong bytes is also marked as suspect, so that later checks read all
// of it.
func (x *Auditor) forgetContent(d local.Defect) (err error) {
	concernsContent := isLoss(d) || d.Kind == local.KindMissingReferrer || d.Kind == local.KindUnreadable
	if !concernsContent {
		return nil
	}

	if d.Kind == local.KindWrongBytes && !d.Manifest {
		err = x.Registry.MarkSuspect(d.Digest)
	}
	return errors.Join(
		err,
		x.Store.Forget(d.Ref.Repository, d.Digest),
		x.Store.Forget(registry.HeldRepository, d.Digest),
	)
}

// isLoss reports whether a defect prevents the pull of an image although its tag exists.
func isLoss(d local.Defect) bool {
	return slices.Contains([]string{local.KindMissingManifest, local.KindMissingBlob, local.KindWrongBytes}, d.Kind)
}

// recordLosses marks the refs that have lost content as failed. It does not queue them, and leaves their
// repair to the next sweep.
func (x *Auditor) recordLosses(defects []local.Defect) error {
	for _, d := range defects {
		if !isLoss(d) || d.Accepted || x.Desired.Shadows(d.Ref.Repository) {
			continue
		}

		if err := x.recordLoss(d); err != nil {
			return err
		}
	}
	return nil
}

// recordLoss forgets the lost content of a defect, and marks its ref as failed.
func (x *Auditor) recordLoss(d local.Defect) error {
	forgetErr := x.forgetContent(d)

	// The agent still works on a pending ref, unless it leaves the tag alone on purpose.
	pending := x.Refs.Pending(d.Ref)
	if isOnItsWay := pending != nil && !states.Of(pending).IsLeftAlone(); isOnItsWay {
		return forgetErr // the image does not count as delivered anyway
	}
	return errors.Join(forgetErr, x.Refs.NoteLoss(d.Ref, causes.ContentDamaged(x.Config.Site)))
}

// RepairImages queues a repair of each image that contains the blob with the given digest.
func (x *Auditor) RepairImages(ctx context.Context, digest string) error {
	locations := append(x.repositoriesWith(digest), registry.HeldRepository)
	slices.Sort(locations)

	for _, rec := range x.recordsContaining(ctx, digest, locations) {
		if x.Desired.Shadows(rec.GetRepository()) {
			continue
		}
		ref := catalog.RefOf(rec)
		if x.Refs.RepairNumber(ref) > 0 {
			continue // A repair is already open.
		}
		if err := x.Refs.RequestRepair(ref); err != nil {
			return err
		}
	}
	return nil
}

// repositoriesWith returns the repositories of the catalog in which this registry has a blob, according to the
// store.
func (x *Auditor) repositoriesWith(digest string) (repos []string) {
	names, err := x.Store.BlobRepositories(digest)
	if err != nil {
		x.Logger.Warn("listing the repositories of a blob failed", "error", err)
	}
	slices.Sort(names)

	for repo := range x.Desired.Catalog().Repositories("**") {
		if _, has := slices.BinarySearch(names, x.Store.Name(repo)); has {
			repos = append(repos, repo)
		}
	}
	return repos
}

// dropDamaged removes a damaged manifest or blob from the registry, so that it can be uploaded again. If that
// is impossible or may not be enough, it returns a blocker: a text that explains why, and what a person can
// do. The kind of the defect must be KindWrongBytes or KindUnreadable.
func (x *Auditor) dropDamaged(ctx context.Context, defect local.Defect) (blocker string, err error) {
	if x.Registry.Embedded != nil {
		dropped, err := x.Registry.Embedded.DropDamaged(ctx, defect.Digest)
		if err != nil || !dropped {
			return "", err
		}
		// The embedded registry has removed the content from all repositories.
		return "", x.Store.ForgetDigest(defect.Digest)
	}

	advice := removalAdvice(defect.Digest)
	if isCorruptBlob := !defect.Manifest && defect.Kind == local.KindWrongBytes; isCorruptBlob {
		if x.Config.Registry.Type == registry.TypeHarbor {
			return "", nil // No blocker is needed: the delivery will fail, and its error contains the advice.
		}
		return x.deleteCorruptBlob(ctx, defect, advice)
	}

	// If the manifest can be read by its digest, only the tag is damaged.
	if defect.Manifest && defect.Kind == local.KindUnreadable {
		if _, err := x.Registry.Manifest(ctx, defect.Ref.Repository, defect.Digest); err == nil {
			return fmt.Sprintf("its manifest is intact; if the tag stays unreadable, remove the file "+
				"repositories/%s/_manifests/tags/%s/current/link from the registry's storage",
				x.Store.Name(defect.Ref.Repository), defect.Ref.Tag), nil
		}
	}

	// A manifest or an unreadable blob is not deleted. Deleting a manifest would delete all its tags. The content
	// is only uploaded again, which is enough for some registries.
	return "the registry keeps its copy when the content is put again; " + advice, nil
}

// removalAdvice explains how a person can remove damaged content from the registry's storage.
func removalAdvice(digest string) string {
	if digests.IsSHA512(digest) {
		return "remove it from the registry's storage, and it is sent again"
	}
	return "remove the file " + causes.BlobFile(digest) + " from the registry's storage, and it is sent again"
}

// deleteCorruptBlob deletes a blob with wrong bytes through the registry's API. It returns a blocker that ends
// with advice, since the registry may keep the file.
func (x *Auditor) deleteCorruptBlob(ctx context.Context, defect local.Defect, advice string) (blocker string, err error) {
	err = x.Registry.DeleteBlob(ctx, defect.Ref.Repository, defect.Digest)
	if x.Registry.HasPrivateHolds(defect.Ref.Repository) {
		// The blob may also be in the repository of held content, or only there.
		heldErr := x.Registry.DeleteBlob(ctx, registry.HeldRepository, defect.Digest)
		if heldErr == nil && errors.Is(err, registry.ErrNotFound) {
			err = nil
		}
	}

	switch {
	case ctx.Err() != nil:
		return "", ctx.Err()
	case err != nil:
		return fmt.Sprintf("it can't be replaced from here (%s); %s", x.Summarize(err), advice), nil
	}
	return "it was deleted and is put again; if the registry keeps the damaged file, " + advice, nil
}

// recordsContaining returns the records that contain a digest. It searches only the repositories in locations,
// which must be sorted. It leaves out deleted and expired records, and records that this group does not keep.
func (x *Auditor) recordsContaining(ctx context.Context, digest string, locations []string) (out []*catalogv1.Record) {
	snap := x.Desired.Catalog()
	add := func(rec *catalogv1.Record) {
		isActive := !catalog.Tombstone(rec) && !catalog.Expired(rec)
		if isActive && x.Desired.KeepsIn(snap, catalog.RefOf(rec)) && x.Content.IsUnder(ctx, rec, digest) {
			out = append(out, rec)
		}
	}

	for _, repo := range locations {
		for rec := range snap.Repository(repo) {
			add(rec)
		}
	}

	// HeldRepository has no records of its own. But it may contain the staged or promoted images of any other
	// repository. A record lists such images in its Releases. snap.Marked includes all records that have any, and
	// avoids reading the whole catalog.
	if slices.Contains(locations, registry.HeldRepository) {
		for rec := range snap.Marked() {
			_, wasVisited := slices.BinarySearch(locations, rec.GetRepository())
			if !wasVisited && len(rec.GetReleases()) > 0 {
				add(rec)
			}
		}
	}
	return out
}
