package history

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// LossKey is the key in the store of a Distrust.
const LossKey = "distrust"

// Loss has the time of the last loss of the registry. What it shows since then counts only for tags that
// this site has seen or put there later.
type Loss struct {
	At time.Time
	// Swept: all tags of the registry were read since. Only versions before baseline.go wrote it.
	Swept bool
	// Losses is how often the registry was lost.
	Losses int `json:",omitempty"`
}

// storeLoss stores that the registry was lost.
func (h *History) storeLoss(loss Loss) error {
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

// LastLoss returns when the registry was last lost.
func (h *History) LastLoss() Loss {
	h.marker.mu.Lock()
	defer h.marker.mu.Unlock()
	return h.marker.lastLoss
}

// IsFromBeforeLoss reports whether a state was stored before the last loss of the registry.
func (h *History) IsFromBeforeLoss(st refs.Stored) bool {
	lostAt := h.LastLoss().At
	return st.Known && !lostAt.IsZero() && !st.At.After(lostAt)
}

// Distrusted reports whether the digest that the registry shows for a ref says nothing, since the registry
// was lost. A push with a notification counts, also one from just before the loss was noticed: often it is
// what made the agent check. A missing tag counts only if this site has seen it since the loss: neither the time of
// a push nor the intent to put it proves that it was there.
func (h *History) Distrusted(ref catalog.Ref, st refs.Stored, observed string) bool {
	loss := h.LastLoss()
	lastPush := h.Refs.LastPush(ref)
	switch {
	case loss.At.IsZero():
		return false
	case st.Known && observed == "":
		return !st.At.After(loss.At) || st.Intent != ""
	case lastPush.At.After(loss.At), st.Known && observed != "" && lastPush.Digest == observed && lastPush.At.After(st.At):
		return false
	case st.Known:
		return !st.At.After(loss.At)
	}
	return !h.HasBaseline(ref.Repository)
}
