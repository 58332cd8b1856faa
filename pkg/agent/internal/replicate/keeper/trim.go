package keeper

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// trimAgain is the time after which a signature that had to stay is looked at again, unless a tag moves before.
const trimAgain = 5 * time.Minute

// trim removes a tag that the group does not keep. A signature stays while a tag here may still show its image: the
// next image can take hours to arrive, and clusters verify the one that they get until then.
func (k *Keeper) trim(ctx context.Context, f *facts) error {
	snap, signed := k.Desired.Catalog(), catalog.SignedDigest(f.ref.Tag)
	if signed == "" || snap.KeepRule() == nil {
		return k.Deliverer.Trim(ctx, f.wanted)
	}
	for record := range snap.Repository(f.ref.Repository) {
		ref, want := catalog.RefOf(record), catalog.ShownBy(record, k.Config.Group)
		if catalog.SignedDigest(ref.Tag) != "" || catalog.Tombstone(record) || !k.Desired.KeepsIn(snap, ref) {
			continue
		}
		st, err := k.Refs.Stored(ref)
		if err != nil {
			return err
		}
		if st.Base != "" && st.Base != want && slices.Contains(k.Content.Manifests(st.Base), signed) {
			k.Queue.Later(f.key, trimAgain)
			return nil
		}
	}
	return k.Deliverer.Trim(ctx, f.wanted)
}

// queueSignatures queues the signatures that may have waited for a tag to leave an image.
func (k *Keeper) queueSignatures(repo, image string) {
	snap := k.Desired.Catalog()
	if image == "" || snap.KeepRule() == nil {
		return
	}
	for _, digest := range k.Content.Manifests(image) {
		for _, tag := range catalog.SignatureTags(digest) {
			if ref := (catalog.Ref{Repository: repo, Tag: tag}); !k.Desired.KeepsIn(snap, ref) {
				k.Queue.Add(queue.KeyOf(ref))
			}
		}
	}
}
