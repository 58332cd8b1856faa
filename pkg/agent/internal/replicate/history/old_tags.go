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
// missed its deletion from the catalog. The agent finds the old tags by listing each repository once. That list
// is the baseline.
//
// rec is the record of the ref or nil, and st is its stored state. observed is the digest that the registry
// serves for the tag, or empty if the tag is missing.
func (h *History) isOld(ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string) bool {
	if observed == "" || h.isReportedPush(ref, rec, observed) {
		return false
	}

	hasRecord := rec != nil
	switch {
	case st.Existing:
		// The tag is in the baseline, which was made at st.At. If the record is older than that, this site has
		// only joined later or lost its data, and the tag is not from before fanout.
		return !hasRecord || rec.GetPublishedAt().AsTime().After(st.At)
	case !hasRecord && st.MissedDeletion(h.Desired.Catalog()):
		// The image is old if this site has put it there itself, before the deletion that it has missed.
		return st.IsOwn(observed)
	case st.Base != "":
		// st.Base is the digest that this site last knew for the tag. Without a revision, no record has
		// brought it: it was read from an old tag.
		return st.BaseRevision == 0 && st.Base == observed
	}

	// Nothing is known about the image. While the repository has no baseline, it may be old.
	hasState := !st.At.IsZero()
	return !hasRecord && !hasState && !h.HasBaseline(ref.Repository)
}

// isReportedPush reports whether a notification shows that the observed image was pushed to its tag.
func (h *History) isReportedPush(ref catalog.Ref, rec *catalogv1.Record, observed string) bool {
	// Usually a push counts only if it is later than the last wipe or restore of the registry.
	if h.Refs.LastPush(ref).TimeOf(observed).After(h.LastLoss().At) {
		return true
	}
	// But the time of a loss is when the agent noticed it. So for a tag without a record, an earlier push counts
	// too: it came after the loss, and before the agent noticed that.
	return rec == nil && h.Refs.LastPush(ref).Digest == observed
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
	trustsBaseline := h.HasBaseline(ref.Repository) && !h.isSuspended()
	err := h.Refs.PushOverOld(ref, digest, trustsBaseline)
	if err != nil {
		h.Logger.Warn("a push was not stored; it is not published if the agent ends first",
			"ref", ref.String(), "error", err)
	}
}

// ForgetOld handles an old tag that is missing in the registry. The marker, a small image with a counter, shows
// whether the registry was wiped or restored:
//
//   - If it was, nothing changes.
//   - If it was not, somebody has deleted the tag. It is forgotten, so that it counts as a push when it comes back.
//   - Without a marker, the cause is unknown. The tag then stays old if it comes back with the same image.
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
