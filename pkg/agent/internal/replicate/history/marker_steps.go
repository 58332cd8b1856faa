package history

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// The marker is a small image with a counter, by which the agent notices a wipe or a restore of the registry.
// The agent raises the counter after it has changed something in the registry (see marker.go).
//
// In Harbor, each new marker adds two rows to the audit log, while a new blob adds none. So after most changes
// the agent puts a step instead of a marker. A step is a small new blob in the marker's repository. A backup
// from before the step lacks it.
//
// No manifest refers to a step, so garbage collection removes it, too. To tell a collection from a restore,
// each marker has a base: another such blob, which is put before the marker. Every backup with that marker
// contains the base, and a collection removes the base no later than the step. So the registry was restored if
// it has the base and lacks the last step.
//
// Harbor does not collect blobs that were requested in the last two hours, so the last step stays as long as
// the agent checks it regularly.

// maxStepsAge is how long steps may be put before a new marker is needed. If Harbor collects garbage after a
// restore, and before the agent has checked the marker, the restore is not noticed. This limit bounds the
// changes that can be lost in that way.
const maxStepsAge = 6 * time.Hour

// Steps describes the steps that were put since the last marker. It is stored as JSON.
type Steps struct {
	// Last is the digest of the last step. It is empty if there is no step.
	Last string
	// Since is the time of the first step.
	Since time.Time
}

// isEmpty reports whether no step was put since the last marker.
func (s Steps) isEmpty() bool { return s.Last == "" }

// usesSteps reports whether steps replace most markers in this registry.
func (h *History) usesSteps() bool { return h.Config.Registry.Type == registry.TypeHarbor }

// baseContent returns the content of the base blob for the marker with a counter.
func (h *History) baseContent(counter uint64) string {
	return fmt.Sprintf("fanout marker %s %d", registry.MarkerTag(h.Config.Site), counter)
}

// hasBlob reports whether the marker's repository has a blob.
func (h *History) hasBlob(ctx context.Context, digest string) (bool, error) {
	_, err := h.Registry.StatBlob(ctx, registry.MarkerRepository, digest)
	if errors.Is(err, registry.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// hasBase reports whether the registry has the base blob for the marker with a counter.
func (h *History) hasBase(ctx context.Context, counter uint64) (bool, error) {
	return h.hasBlob(ctx, registry.DigestOf([]byte(h.baseContent(counter))))
}

// isLastStepLost reports whether the registry, which serves the confirmed marker, was restored from a backup
// that is older than the last step. It also requests a new marker if the last step is missing, or if the steps
// are too old.
func (h *History) isLastStepLost(ctx context.Context, counters MarkerCounters) (bool, error) {
	if counters.Steps.isEmpty() {
		return false, nil
	}

	hasStep, err := h.hasBlob(ctx, counters.Steps.Last)
	if err != nil {
		return false, err
	}
	if !hasStep || h.Env.Since(counters.Steps.Since) > maxStepsAge {
		h.requestRaise()
	}

	if hasStep {
		return false, nil
	}
	// The step is gone. With the base still there, that was a restore, and not a garbage collection.
	return h.hasBase(ctx, counters.Confirmed)
}

// warnIfCollected warns if a garbage collection has removed the last step before a new marker replaced it.
// Such a collection can hide a restore. Headquarters would then treat the tags that the backup lacks as
// deletions, and the deleted tags that it brings back as pushes. But it would be worse to assume a restore:
// the agent would overwrite the pushes that came while it was not running.
func (h *History) warnIfCollected(ctx context.Context, replaced Steps) {
	if replaced.isEmpty() || !h.Config.Headquarters() {
		return
	}
	if has, err := h.hasBlob(ctx, replaced.Last); has || err != nil {
		return
	}

	text := "after Harbor's garbage collection, the agent can't tell whether Harbor was restored from a backup; " +
		"if it was, repeat the pushes and deletions since that backup"
	h.Events.Warning("MarkerCollected", "" /* ref */, text)
	h.Logger.Warn("a restore of the registry may have gone unnoticed", "reason", text)
}

// putStep puts a step, and stores its digest. It returns false if a new marker is needed instead.
func (h *History) putStep(ctx context.Context, counters MarkerCounters) (done bool, err error) {
	if counters.Steps.isEmpty() {
		counters.Steps.Since = h.Env.Now() // This will be the first step since the marker.
	}

	// A step belongs to the current marker. So no put of another marker may have an unknown outcome.
	isMarkerConfirmed := counters.hasMarker() && counters.Confirmed == counters.Intended
	if !h.usesSteps() || !isMarkerConfirmed {
		return false, nil
	}
	if h.Env.Since(counters.Steps.Since) > maxStepsAge {
		return false, nil
	}
	// Without the base, a missing step would not reveal a restore.
	if hasBase, err := h.hasBase(ctx, counters.Confirmed); err != nil || !hasBase {
		return false, err
	}

	// The time makes the content, and thus the digest, of each step unique.
	blob := fmt.Sprint(h.baseContent(counters.Confirmed), " ", time.Now().UnixNano())
	if err := h.Registry.PutBlob(ctx, registry.MarkerRepository, blob); err != nil {
		return false, err
	}
	counters.Steps.Last = registry.DigestOf([]byte(blob))
	return true, h.Store.WriteValue(h.MarkerKeyHere(), counters)
}

// putBase puts the base blob for a marker that is about to be put. It does nothing in a registry without
// steps.
func (h *History) putBase(ctx context.Context, counter uint64) error {
	if !h.usesSteps() {
		return nil
	}
	if err := h.Registry.EnsureRepository(ctx, registry.MarkerRepository); err != nil {
		return err
	}
	return h.Registry.PutBlob(ctx, registry.MarkerRepository, h.baseContent(counter))
}
