package history

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// isOld reports whether the image under a tag was in the registry before the agent, and was not pushed again.
// Such an image stays in the registry, but is not published. An image also counts as old if this site has
// missed its deletion from the catalog.
//
// rec is the record of the ref or nil, and st is its stored state. observed is the digest that the registry
// serves for the tag, or empty if the tag is missing.
func (h *History) isOld(ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string) bool {
	switch {
	case observed == "":
		return false
	case h.Refs.LastPush(ref).TimeOf(observed).After(h.LastLoss().At):
		// A notification has reported the push of this image.
		return false
	case rec == nil && h.Refs.LastPush(ref).Digest == observed:
		// The image was pushed after the registry was wiped or restored, but before the agent noticed that.
		return false
	case st.Existing:
		// The tag is in the baseline, the list of tags that was made at st.At when the agent was installed.
		// But if the record is older than the baseline, this site has only joined later or lost its data, and
		// the tag is not from before fanout.
		return rec == nil || rec.GetPublishedAt().AsTime().After(st.At)
	case rec == nil && st.MissedDeletion(h.Desired.Catalog()):
		// The image is old if this site has put it there itself, before the deletion that it has missed.
		return st.IsOwn(observed)
	case st.Base != "":
		// st.Base is the digest that this site last knew for the tag. Without a revision, no record has
		// brought it: it was read from an old tag.
		return st.BaseRevision == 0 && st.Base == observed
	}

	// While the repository has no baseline, a tag without a record and without a stored state may be old.
	return rec == nil && st.At.IsZero() && !h.HasBaseline(ref.Repository)
}

// StorePush stores that a ref was pushed, if its image would otherwise count as old. This must be durable,
// because the notification may come only once, and the agent may stop before the push is published. digest is
// empty if the notification had none.
func (h *History) StorePush(ref catalog.Ref, digest string, at time.Time) {
	if !h.Config.Headquarters() || !at.After(h.LastLoss().At) {
		return
	}

	// During a restore of headquarters, a tag without a stored state may also come from a backup of the
	// registry. So the baseline is not relied on then.
	isListed := h.HasBaseline(ref.Repository) && !h.isSuspended()
	err := h.Refs.PushOverOld(ref, digest, isListed)
	if err != nil {
		h.Logger.Warn("a push was not stored; it is not published if the agent ends first",
			"ref", ref.String(), "error", err)
	}
}

// ForgetOld handles an old tag that is missing in the registry. If somebody has deleted it, the tag is
// forgotten, so that it counts as a push when it comes back. If the registry was wiped or restored, nothing
// changes. The marker, a small image with a counter, distinguishes the two cases. Without a marker, they can't
// be told apart, so the tag stays old if it comes back with the same image.
func (h *History) ForgetOld(ctx context.Context, ref catalog.Ref) error {
	if lost, err := h.CheckMarker(ctx); err != nil || lost {
		return err
	}
	if !h.HasBaseline(ref.Repository) {
		return nil
	}

	var counters MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &counters); err != nil {
		return err
	}
	return h.Refs.MarkOldGone(ref, counters.hasMarker())
}
