package history

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// LossKey is the store's key for the last Loss.
const LossKey = "distrust"

// Loss describes the last time that the registry was found wiped or restored from a backup. After a loss, the
// agent distrusts each tag until it has seen or put that tag again: see Distrusted. A Loss is stored as JSON.
type Loss struct {
	// At is when the agent noticed the loss. It is zero if the registry was never lost.
	At time.Time
	// Swept is true if all tags of the registry were read after the loss. Only older versions of the agent
	// wrote it.
	Swept bool
	// Losses is how often the registry was lost in total.
	Losses int `json:",omitempty"`
}

// storeLoss stores that the registry was lost.
func (h *History) storeLoss(loss Loss) error {
	// A ref's stored state can have a time in the future if the clock was ahead. Move such times back, or the
	// tag would count as seen after the loss.
	if err := h.Refs.Backdate(loss.At); err != nil {
		return err
	}

	h.marker.mu.Lock()
	defer h.marker.mu.Unlock()
	if err := h.Store.WriteValue(LossKey, loss); err != nil {
		return err
	}
	h.marker.lastLoss = loss
	return nil
}

// LastLoss returns the last loss of the registry. It returns the zero value if there was none.
func (h *History) LastLoss() Loss {
	h.marker.mu.Lock()
	defer h.marker.mu.Unlock()
	return h.marker.lastLoss
}

// IsFromBeforeLoss reports whether a ref's state was stored before the last loss of the registry.
func (h *History) IsFromBeforeLoss(st refs.Stored) bool {
	lostAt := h.LastLoss().At
	return st.Known && !lostAt.IsZero() && !st.At.After(lostAt)
}

// Distrusted reports whether the state of a tag in the registry may result from a loss of the registry, so
// that it proves neither a push nor a deletion. st is the stored state of the ref. observed is the digest that
// the registry serves for the tag, or empty if the tag is missing.
func (h *History) Distrusted(ref catalog.Ref, st refs.Stored, observed string) bool {
	loss := h.LastLoss()
	lastPush := h.Refs.LastPush(ref)
	if loss.At.IsZero() {
		return false
	}

	pushedSinceLoss := lastPush.At.After(loss.At) // A notification has reported the push.
	storedSinceLoss := st.At.After(loss.At)

	switch {
	case !st.Known:
		// A tag without a stored state is trusted after a reported push, or once its repository has a baseline.
		// That is the list of the tags that the registry had after the loss.
		return !pushedSinceLoss && !h.HasBaseline(ref.Repository)
	case observed == "":
		// A missing tag proves a deletion only if this site has seen the tag since the loss. A reported push
		// does not prove that the tag was there. Nor does a state with an intent, which is stored before a put.
		wasSeen := storedSinceLoss && st.Intent == ""
		return !wasSeen
	case pushedSinceLoss:
		return false
	case lastPush.Digest == observed && lastPush.At.After(st.At):
		// The registry serves a push from just before the loss was noticed. It is trusted, since such a push is
		// often what made the agent check for a loss.
		return false
	default:
		return !storedSinceLoss
	}
}
