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

// The catalog says which tags a group keeps, and a site fetches only those. It removes one of the others when package
// keep lets it go, which depends on what has arrived here. Nothing is stored for a tag that stays meanwhile: each change of
// its repository, each arrival and each sweep asks again.

// trimRetryInterval is the time after which a signature that had to stay is looked at again, unless a tag moves before.
const trimRetryInterval = 5 * time.Minute

// mayTrim reports whether the subscription lets this site remove the tag of a record now.
func (r *Reconciler) mayTrim(snap *catalog.Snapshot, record *catalogv1.Record) bool {
	ref := catalog.RefOf(record)
	if r.Desired.KeepsIn(snap, ref) {
		return false
	}
	if !catalog.IsRelease(ref.Tag) || !r.Desired.SelectedAt(r.Config.Group, ref) {
		return true
	}
	hasArrived := func(t keep.Tag) bool {
		return r.Refs.Serves(catalog.Ref{Repository: ref.Repository, Tag: t.Name}, t.Image)
	}
	isRunning := func(image string) bool { return r.Refs.ClusterRuns(snap, image) }
	return r.Desired.Tags(snap, ref.Repository).WithRunning(isRunning).MayGo(catalog.ShownBy(record, r.Config.Group), hasArrived)
}

// queueReplaced queues the tags that may go, now that another tag of their repository may have arrived.
func (r *Reconciler) queueReplaced(arrived catalog.Ref) error {
	snap := r.Desired.Catalog()
	record, _ := snap.Get(arrived)
	if snap.Keep() == 0 || !catalog.IsRelease(arrived.Tag) || !r.Refs.Serves(arrived, catalog.ShownBy(record, r.Config.Group)) {
		return nil
	}
	if r.mayTrim(snap, record) {
		return nil // it replaces nothing, and two tags that can't be removed must not queue each other
	}
	served, err := r.servedRecords(snap, arrived.Repository)
	for _, s := range served {
		if r.mayTrim(snap, s.record) {
			r.Queue.Add(queue.KeyOf(catalog.RefOf(s.record)))
		}
	}
	return err
}

// servedRecord is a record, and the image that its tag has at this site.
type servedRecord struct {
	record *catalogv1.Record
	image  string
}

// servedRecords returns the records of the tags that this site has delivered to a repository, without the signatures.
func (r *Reconciler) servedRecords(snap *catalog.Snapshot, repo string) (served []servedRecord, err error) {
	err = r.Refs.EachOf(repo, func(tag string, st refs.Stored) bool {
		if st.Base == "" || catalog.SignedDigest(tag) != "" {
			return true
		}
		if record, ok := snap.Get(catalog.Ref{Repository: repo, Tag: tag}); ok && !catalog.Tombstone(record) {
			served = append(served, servedRecord{record, st.Base})
		}
		return true
	})
	return served, err
}

// trim removes a tag that the group does not keep. A signature stays while a tag here still shows its image: the next
// image can take hours to arrive, and clusters verify the one that they get until then.
func (r *Reconciler) trim(ctx context.Context, facts *refFacts) error {
	isNeededSignature, err := r.signsServedImage(facts.ref)
	if err != nil {
		return err
	}
	isNewerThanBackup, err := r.isKeptAfterRestore(facts.ref, facts.observed)
	if err != nil {
		return err
	}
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

// isKeptAfterRestore reports whether another tag than ref keeps an image here, since it is newer than a restored catalog. That
// catalog may not know that the image is live in this group, so its other tags stay, too.
func (r *Reconciler) isKeptAfterRestore(ref catalog.Ref, image string) (bool, error) {
	snap := r.Desired.Catalog()
	if len(snap.Ancestors()) == 0 { // no restore so far
		return false, nil
	}
	served, err := r.servedRecords(snap, ref.Repository)
	if err != nil {
		return false, err
	}
	for _, s := range served {
		other := catalog.RefOf(s.record)
		if other == ref || s.image != image || catalog.ShownBy(s.record, r.Config.Group) == image {
			continue
		}
		facts, err := r.readLocalFacts(other, queue.Swept)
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

// signsServedImage reports whether a ref is the signature of an image that runs, or that keeps a tag here for now.
func (r *Reconciler) signsServedImage(ref catalog.Ref) (bool, error) {
	snap := r.Desired.Catalog()
	signed := catalog.SignedDigest(ref.Tag)
	if signed == "" || snap.KeepRule() == nil {
		return false, nil
	}
	if r.Refs.ClusterRuns(snap, signed) && !snap.Purged(ref.Repository, signed) {
		return true, nil
	}
	served, err := r.servedRecords(snap, ref.Repository)
	return slices.ContainsFunc(served, func(s servedRecord) bool {
		return slices.Contains(r.Content.Manifests(s.image), signed) && !r.mayTrim(snap, s.record)
	}), err
}

// queueSignatures queues the signatures that may have waited for a tag to leave an image.
func (r *Reconciler) queueSignatures(repo, image string) {
	snap := r.Desired.Catalog()
	if image == "" || snap.KeepRule() == nil {
		return
	}
	for _, digest := range r.Content.Manifests(image) {
		for _, tag := range catalog.SignatureTags(digest) {
			if ref := (catalog.Ref{Repository: repo, Tag: tag}); !r.Desired.KeepsIn(snap, ref) {
				r.Queue.Add(queue.KeyOf(ref))
			}
		}
	}
}
