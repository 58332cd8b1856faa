package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// In Harbor each new marker is two rows of the audit log, and a blob is none. So there most changes are followed by a
// step instead: a small new blob in the marker's repository. A backup from before the step lacks it.
//
// No manifest names a step, so garbage collection removes it too. To tell that from a restore, each marker has a base:
// another such blob, which is put before the marker. Every backup with that marker has the base, and a collection
// removes it no later than the step. So the registry was restored if it has the base and lacks the last step. Harbor
// spares blobs that were asked for in the last two hours, so the last step stays while the agent checks it.

// maxStepsAge is how long steps stand in for a new marker. It bounds the changes whose loss is not noticed if Harbor
// collects garbage after a restore, before the agent has seen it.
const maxStepsAge = 6 * time.Hour

// Steps are those since the marker was last put.
type Steps struct {
	// Last is the digest of the last one. Empty: there is none.
	Last string
	// Since is the time of the first one.
	Since time.Time
}

func (h *History) usesSteps() bool { return h.Config.Registry.Type == registry.TypeHarbor }

// baseContent returns the content of a marker's base.
func (h *History) baseContent(counter uint64) string {
	return fmt.Sprintf("fanout marker %s %d", registry.MarkerTag(h.Config.Site), counter)
}

func (h *History) hasBlob(ctx context.Context, digest string) (bool, error) {
	_, err := h.Registry.StatBlob(ctx, registry.MarkerRepository, digest)
	if errors.Is(err, registry.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

func (h *History) hasBase(ctx context.Context, counter uint64) (bool, error) {
	return h.hasBlob(ctx, registry.DigestOf([]byte(h.baseContent(counter))))
}

// isLastStepLost reports whether a registry that shows the known marker is from before the last step. It also asks for a new
// marker if the steps are too old, or were collected.
func (h *History) isLastStepLost(ctx context.Context, known MarkerCounters) (bool, error) {
	if known.Steps.Last == "" {
		return false, nil
	}
	hasStep, err := h.hasBlob(ctx, known.Steps.Last)
	if err != nil {
		return false, err
	}
	if !hasStep || h.Env.Since(known.Steps.Since) > maxStepsAge {
		h.Refs.Written.Set()
	}
	if hasStep {
		return false, nil
	}
	return h.hasBase(ctx, known.Confirmed)
}

// warnIfCollected says so if a collection has removed the last step before a new marker replaced it. That hides a restore,
// after which headquarters takes missing tags for deletions, and deleted ones for pushes. To assume a restore would be
// worse: the agent would overwrite what was pushed while it was away.
func (h *History) warnIfCollected(ctx context.Context, replaced Steps) {
	if replaced.Last == "" || !h.Config.Headquarters() {
		return
	}
	if has, err := h.hasBlob(ctx, replaced.Last); has || err != nil {
		return
	}
	text := "after Harbor's garbage collection, the agent can't tell whether Harbor was restored from a backup; " +
		"if it was, repeat the pushes and deletions since that backup"
	h.Events.Warning("MarkerCollected", "", text)
	h.Logger.Warn("a restore of the registry may have gone unnoticed", "reason", text)
}

// putStep puts a step. It returns false if a new marker is needed instead.
func (h *History) putStep(ctx context.Context, known MarkerCounters) (done bool, err error) {
	if known.Steps.Last == "" {
		known.Steps.Since = h.Env.Now()
	}
	if !h.usesSteps() || known.Confirmed == 0 || known.Confirmed != known.Intended ||
		h.Env.Since(known.Steps.Since) > maxStepsAge {
		return false, nil
	}
	if has, err := h.hasBase(ctx, known.Confirmed); !has {
		return false, err
	}
	blob := fmt.Sprint(h.baseContent(known.Confirmed), " ", time.Now().UnixNano())
	if err := h.Registry.PutBlob(ctx, registry.MarkerRepository, blob); err != nil {
		return false, err
	}
	known.Steps.Last = registry.DigestOf([]byte(blob))
	return true, h.Store.WriteValue(h.MarkerKeyHere(), known)
}

// putBase puts the base of a marker that is about to be put.
func (h *History) putBase(ctx context.Context, counter uint64) error {
	if !h.usesSteps() {
		return nil
	}
	if err := h.Registry.EnsureRepository(ctx, registry.MarkerRepository); err != nil {
		return err
	}
	return h.Registry.PutBlob(ctx, registry.MarkerRepository, h.baseContent(counter))
}
