package reconciler

import (
	"context"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/keep"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// With subscribe.keep or subscribe.tags, a group keeps only some tags of a repository, and its sites fetch
// only those. To trim a tag is to remove it from the registry because the group no longer keeps it.
//
// Package keep decides when a tag may be trimmed, which depends on the newer images that have arrived at this
// site. Nothing is stored for a tag that must stay meanwhile. The question is asked again at each change of
// its repository, at each arrival of an image, and in each sweep.

// trimRetryInterval is the time after which a tag that had to stay, such as a signature, is checked again. The
// move of a tag can bring that check forward.
const trimRetryInterval = 5 * time.Minute

// mayTrim reports whether the subscription lets this site remove the tag of a record now.
func (r *Reconciler) mayTrim(snap *catalog.Snapshot, record *catalogv1.Record) bool {
	ref := catalog.RefOf(record)
	if r.Desired.KeepsIn(snap, ref) {
		return false
	}

	// Signatures, pins, and tags that subscribe.tags does not select may go at once. Any other tag must wait
	// until the newer images that replace it have arrived.
	if !catalog.IsRelease(ref.Tag) || !r.Desired.IsSelectedAt(r.Config.Group, ref) {
		return true
	}

	hasArrived := func(t keep.Tag) bool {
		return r.Refs.Serves(catalog.Ref{Repository: ref.Repository, Tag: t.Name}, t.Image)
	}
	isRunning := func(image string) bool { return r.Refs.ClusterRuns(snap, image) }
	tags := r.Desired.Tags(snap, ref.Repository).WithRunning(isRunning)
	// ShownBy returns the digest that this group should serve for the tag.
	return tags.MayGo(catalog.ShownBy(record, r.Config.Group), hasArrived)
}

// queueReplaced is called for a ref whose image may just have arrived. It queues the tags of its repository
// that may be trimmed now. It does nothing if this site does not serve that image yet.
func (r *Reconciler) queueReplaced(arrived catalog.Ref) error {
	snap := r.Desired.Catalog()
	record, _ := snap.Get(arrived)
	hasNoLimit := snap.Keep() == 0 // the group keeps any number of tags
	if hasNoLimit || !catalog.IsRelease(arrived.Tag) {
		return nil
	}
	if !r.Refs.Serves(arrived, catalog.ShownBy(record, r.Config.Group)) {
		return nil
	}

	// If the arrived tag may itself be trimmed, it replaces nothing. Without this check, two tags whose removal
	// fails would queue each other forever.
	if r.mayTrim(snap, record) {
		return nil
	}

	// After an error, the tags that were read are still queued.
	served, err := r.servedRecords(snap, arrived.Repository)
	for _, s := range served {
		if r.mayTrim(snap, s.record) {
			r.Queue.Add(queue.KeyOf(catalog.RefOf(s.record)))
		}
	}
	return err
}

// servedRecord is a record together with the digest that its tag has at this site.
type servedRecord struct {
	record *catalogv1.Record
	image  string
}

// servedRecords returns the records of the tags that this site has delivered to a repository, except for
// signatures.
func (r *Reconciler) servedRecords(snap *catalog.Snapshot, repo string) (served []servedRecord, err error) {
	err = r.Refs.EachOf(repo, func(tag string, st refs.Stored) bool {
		// Base is the digest that this site last delivered under the tag.
		if st.Base == "" || catalog.SignedDigest(tag) != "" {
			return true
		}
		record, ok := snap.Get(catalog.Ref{Repository: repo, Tag: tag})
		if ok && !catalog.Tombstone(record) {
			served = append(served, servedRecord{record: record, image: st.Base})
		}
		return true
	})
	return served, err
}

// trim removes a tag that the group does not keep, or postpones that if the tag is still needed. In
// particular, a signature stays while a tag here still points to its image. The next image can take hours to
// arrive, and until then clusters verify the image that they get.
func (r *Reconciler) trim(ctx context.Context, facts *refFacts) error {
	isNeededSignature, err := r.signsImageInUse(facts.ref)
	if err != nil {
		return err
	}

	isNewerThanBackup, err := r.isKeptAfterRestore(facts.ref, facts.observed)
	if err != nil {
		return err
	}

	// SignsUnderway is true for the signature of an image that is being delivered.
	if isNeededSignature || isNewerThanBackup || r.Deliverer.SignsUnderway(facts.ref) {
		r.Queue.Later(facts.key, trimRetryInterval)
		return nil
	}

	if err := r.Deliverer.Trim(ctx, facts.wanted); err != nil {
		return err
	}
	r.queueSignatures(facts.ref.Repository, facts.observed)
	return nil
}

// isKeptAfterRestore reports whether ref, whose tag points to image, must stay because headquarters was restored
// from a backup.
//
// For example, the tags 1.5 and live point to the same image here, but the restored catalog has an older image
// for live. The catalog then does not know that this group uses the image. So if another tag of the image is
// newer than its record, all tags of the image stay.
func (r *Reconciler) isKeptAfterRestore(ref catalog.Ref, image string) (bool, error) {
	snap := r.Desired.Catalog()
	if len(snap.Ancestors()) == 0 {
		return false, nil // Headquarters was never restored.
	}

	served, err := r.servedRecords(snap, ref.Repository)
	if err != nil {
		return false, err
	}
	for _, s := range served {
		otherRef := catalog.RefOf(s.record)
		isOtherTagOfImage := otherRef != ref && s.image == image
		if !isOtherTagOfImage {
			continue
		}
		if matchesRecord := catalog.ShownBy(s.record, r.Config.Group) == image; matchesRecord {
			continue
		}

		// The other tag's record names a different image. The facts that a worker would gather for that tag show
		// whether it is newer than the record.
		facts, err := r.readLocalFacts(otherRef, queue.Swept)
		if err != nil {
			return false, err
		}
		r.gather(facts, image)
		if facts.BaseIsNewer {
			return true, nil
		}
	}
	return false, nil
}

// signsImageInUse reports whether a ref is the signature of an image that is still in use here: the image
// runs in a cluster of the group, or has a tag that may not be trimmed yet.
func (r *Reconciler) signsImageInUse(ref catalog.Ref) (bool, error) {
	snap := r.Desired.Catalog()
	signed := catalog.SignedDigest(ref.Tag) // empty unless the tag is a signature
	if signed == "" || snap.KeepRule() == nil {
		return false, nil
	}

	if r.Refs.ClusterRuns(snap, signed) && !snap.Purged(ref.Repository, signed) {
		return true, nil
	}

	served, err := r.servedRecords(snap, ref.Repository)
	// The signed manifest may also be one platform of a tag's index.
	keepsSignedImage := func(s servedRecord) bool {
		return slices.Contains(r.Content.Manifests(s.image), signed) && !r.mayTrim(snap, s.record)
	}
	return slices.ContainsFunc(served, keepsSignedImage), err
}

// queueSignatures is called when a tag no longer points to an image. The image's signatures may then be trimmed,
// so it queues those of them that the group does not keep.
func (r *Reconciler) queueSignatures(repo, image string) {
	snap := r.Desired.Catalog()
	if image == "" || snap.KeepRule() == nil {
		return
	}

	for _, digest := range r.Content.Manifests(image) {
		for _, tag := range catalog.SignatureTags(digest) {
			ref := catalog.Ref{Repository: repo, Tag: tag}
			if !r.Desired.KeepsIn(snap, ref) {
				r.Queue.Add(queue.KeyOf(ref))
			}
		}
	}
}
