package history

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// isOld reports whether the image that a tag shows was in the registry before the agent, and was not pushed
// again. An image whose deletion this site has missed counts as old, too: it stays, but is not published.
func (h *History) isOld(ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string) bool {
	switch {
	case observed == "", h.Refs.LastPush(ref).TimeOf(observed).After(h.LastLoss().At):
		return false
	case rec == nil && h.Refs.LastPush(ref).Digest == observed:
		return false // pushed after the registry was wiped or restored, and before that was noticed
	case st.Existing:
		// If the record is older than the baseline, this site joined later, or lost its data.
		return rec == nil || rec.GetPublishedAt().AsTime().After(st.At)
	case rec == nil && st.MissedDeletion(h.Desired.Catalog()):
		return st.IsOwn(observed)
	case st.Base != "":
		return st.BaseRevision == 0 && st.Base == observed
	}
	return rec == nil && st.At.IsZero() && !h.HasBaseline(ref.Repository)
}

// StorePush stores that a ref was pushed, if its image would otherwise count as old. The notification may
// come only once, and the agent may end before the push is published. The digest is empty if the notification
// had none.
func (h *History) StorePush(ref catalog.Ref, digest string, at time.Time) {
	if !h.Config.Headquarters() || !at.After(h.LastLoss().At) {
		return
	}
	// During a restore, a tag without a state may also come from a backup of the registry.
	err := h.Refs.PushOverOld(ref, digest, h.HasBaseline(ref.Repository) && !h.isSuspended())
	if err != nil {
		h.Logger.Warn("a push was not stored; it is not published if the agent ends first", "ref", ref.String(), "error", err)
	}
}

// ForgetOld forgets an old image whose tag was deleted: if the tag comes back, it is a push. If the registry
// was wiped, nothing changes. Without a marker a wipe can't be noticed, so then the same image stays old if
// it comes back.
func (h *History) ForgetOld(ctx context.Context, ref catalog.Ref) error {
	if lost, err := h.CheckMarker(ctx); err != nil || lost || !h.HasBaseline(ref.Repository) {
		return err
	}
	var marker MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &marker); err != nil {
		return err
	}
	return h.Refs.MarkOldGone(ref, marker.Confirmed > 0)
}
