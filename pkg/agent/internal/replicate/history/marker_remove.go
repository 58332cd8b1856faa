package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
)

// A new marker leaves the one before without a tag. Its digest follows from its counter, so no list is needed to
// remove it, nor to remove all those that earlier versions have left.

const (
	// removeInterval is the time between the removals of two markers, and removeRetryInterval that after a failure.
	removeInterval      = time.Second
	removeRetryInterval = time.Hour
)

// legacyMarkerDigests returns the digests that a marker had in released versions. They are the same for all sites.
func legacyMarkerDigests(counter uint64) []string {
	label := fmt.Sprintf(`"annotations":{%q:"%d"}}`, counterLabel, counter)
	return []string{
		registry.DigestOf(fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":`+
			`"application/vnd.oci.empty.v1+json","digest":%q,"size":2},"layers":[],%s`,
			registry.MediaTypeOCIManifest, registry.DigestOf([]byte("{}")), label)),
		registry.DigestOf(fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[],%s`,
			registry.MediaTypeOCIIndex, label)),
	}
}

// removeOldMarkers removes the markers before the current one, until ctx ends. raised is set after each new one.
func (h *History) removeOldMarkers(ctx context.Context, raised wait.Notifier) {
	for alive := true; alive; {
		switch removed, err := h.removeNextMarker(ctx); {
		case err != nil:
			h.Logger.Debug("an old marker was not removed", "error", err, "retry_in", removeRetryInterval)
			alive = wait.Sleep(ctx, removeRetryInterval)
		case removed:
			alive = wait.Sleep(ctx, removeInterval)
		default:
			_, alive = raised.Wait(ctx, 0, removeRetryInterval)
		}
	}
}

// removeNextMarker removes the oldest marker. It returns false if only the current one is left.
func (h *History) removeNextMarker(ctx context.Context) (removed bool, err error) {
	var known MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &known); err != nil || known.Removed+1 >= known.Confirmed {
		return false, err
	}
	if known.Removed == 0 { // no raise may have stored Earlier yet
		if known, err = h.storeLegacyCounter(ctx); err != nil {
			return false, err
		}
	}
	counter := known.Removed + 1
	digests := []string{h.markerManifest(counter).Digest}
	if counter <= known.Earlier {
		if digests, err = h.unusedLegacyMarkers(ctx, counter); err != nil {
			return false, err
		}
	}
	for _, digest := range digests {
		err := h.Registry.DeleteManifest(ctx, registry.MarkerRepository, digest)
		if err != nil && !errors.Is(err, registry.ErrNotFound) {
			return false, err
		}
	}
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return false, err
	}
	defer h.marker.ioLock.Unlock()
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &known); err != nil {
		return false, err
	}
	known.Removed = min(known.Removed+1, counter) // a restore may have lowered it
	return true, h.Store.WriteValue(h.MarkerKeyHere(), known)
}

// storeLegacyCounter stores whether an earlier version has put the marker, and returns the counters.
func (h *History) storeLegacyCounter(ctx context.Context) (MarkerCounters, error) {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return MarkerCounters{}, err
	}
	defer h.marker.ioLock.Unlock()
	known, _, err := h.readMarker(ctx)
	if err != nil || h.marker.legacyCounter <= known.Earlier {
		return known, err
	}
	known.Earlier = h.marker.legacyCounter
	return known, h.Store.WriteValue(h.MarkerKeyHere(), known)
}

// unusedLegacyMarkers is legacyMarkerDigests, unless another site with this registry shows that marker, or will with its next
// change. A deletion would take its tag too. That site removes the marker after its own upgrade.
func (h *History) unusedLegacyMarkers(ctx context.Context, counter uint64) ([]string, error) {
	digests := legacyMarkerDigests(counter)
	inUse := slices.Concat(digests, legacyMarkerDigests(counter-1))
	for tag, err := range h.Registry.Tags(ctx, registry.MarkerRepository) {
		if err != nil {
			return nil, err
		}
		if tag == registry.MarkerTag(h.Config.Site) {
			continue
		}
		d, err := h.Registry.Resolve(ctx, registry.MarkerRepository, tag)
		if err != nil || slices.Contains(inUse, d.GetDigest()) {
			return nil, err
		}
	}
	return digests, nil
}
