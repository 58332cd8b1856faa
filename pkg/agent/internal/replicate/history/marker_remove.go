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

// The marker is a small image with a counter, by which the agent notices a wipe or a restore of the registry.
// Each new marker takes the tag from the previous one, which stays in the registry as a manifest without a
// tag. This file removes these manifests. The digest of a marker can be computed from its counter, so they
// need not be listed. That also works for the legacy markers that earlier versions of the agent have left.

const (
	// removeInterval is the time between the removals of two markers.
	removeInterval = time.Second
	// removeRetryInterval is the time until the next attempt after a removal has failed.
	removeRetryInterval = time.Hour
)

// legacyMarkerDigests returns the digests that the marker with a counter had in earlier released versions of
// the agent. Those markers did not name their site, so the digests are the same for all sites.
func legacyMarkerDigests(counter uint64) []string {
	label := fmt.Sprintf(`"annotations":{%q:"%d"}}`, counterLabel, counter)
	asImage := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":`+
		`"application/vnd.oci.empty.v1+json","digest":%q,"size":2},"layers":[],%s`,
		registry.MediaTypeOCIManifest, registry.DigestOf([]byte("{}")), label)
	asIndex := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[],%s`,
		registry.MediaTypeOCIIndex, label)
	return []string{registry.DigestOf(asImage), registry.DigestOf(asIndex)}
}

// removeOldMarkers removes the markers that precede the current one, until ctx ends. The caller sets raised
// after each new marker.
func (h *History) removeOldMarkers(ctx context.Context, raised wait.Notifier) {
	for alive := true; alive; {
		removed, err := h.removeNextMarker(ctx)
		switch {
		case err != nil:
			h.Logger.Debug("an old marker was not removed", "error", err, "retry_in", removeRetryInterval)
			alive = wait.Sleep(ctx, removeRetryInterval)
		case removed:
			alive = wait.Sleep(ctx, removeInterval)
		default:
			// Only the current marker is left, so wait for the next one.
			_, alive = raised.Wait(ctx, 0 /* minWait */, removeRetryInterval)
		}
	}
}

// removeNextMarker removes the oldest marker that is still in the registry. It returns false if only the
// current marker is left.
func (h *History) removeNextMarker(ctx context.Context) (removed bool, err error) {
	var counters MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &counters); err != nil {
		return false, err
	}
	// The markers up to Removed are gone, and Confirmed is the current one.
	if counters.Removed+1 >= counters.Confirmed {
		return false, nil
	}

	// Before the first removal, it must be known which markers have a legacy form: those up to
	// counters.Earlier. The put of a new marker stores that number, but there may have been none since the
	// upgrade.
	if counters.Removed == 0 {
		if counters, err = h.storeLegacyCounter(ctx); err != nil {
			return false, err
		}
	}

	oldest := counters.Removed + 1
	isLegacy := oldest <= counters.Earlier
	if err := h.deleteMarker(ctx, oldest, isLegacy); err != nil {
		return false, err
	}
	return h.storeRemoval(ctx, oldest)
}

// deleteMarker deletes the manifest of the marker with a counter. A marker that is already gone is no error.
func (h *History) deleteMarker(ctx context.Context, counter uint64, isLegacy bool) (err error) {
	digests := []string{h.markerManifest(counter).Digest}
	if isLegacy {
		if digests, err = h.unusedLegacyMarkers(ctx, counter); err != nil {
			return err
		}
	}

	for _, digest := range digests {
		err := h.Registry.DeleteManifest(ctx, registry.MarkerRepository, digest)
		if err != nil && !errors.Is(err, registry.ErrNotFound) {
			return err
		}
	}
	return nil
}

// storeRemoval stores that the marker with a counter was deleted. Its results are those of removeNextMarker.
func (h *History) storeRemoval(ctx context.Context, counter uint64) (removed bool, _ error) {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return false, err
	}
	defer h.marker.ioLock.Unlock()

	// The counters are read again, since they may have changed during the deletion.
	var counters MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &counters); err != nil {
		return false, err
	}
	// A restore may have lowered Removed meanwhile. So raise it by at most one, or it would skip markers that
	// the backup has brought back.
	counters.Removed = min(counters.Removed+1, counter)
	return true, h.Store.WriteValue(h.MarkerKeyHere(), counters)
}

// storeLegacyCounter reads the marker. If that has a legacy form, it stores its counter as
// MarkerCounters.Earlier. It returns the stored counters.
func (h *History) storeLegacyCounter(ctx context.Context) (MarkerCounters, error) {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return MarkerCounters{}, err
	}
	defer h.marker.ioLock.Unlock()

	counters, _, err := h.readMarker(ctx)
	if err != nil || h.marker.legacyCounter <= counters.Earlier {
		return counters, err
	}
	counters.Earlier = h.marker.legacyCounter
	return counters, h.Store.WriteValue(h.MarkerKeyHere(), counters)
}

// unusedLegacyMarkers returns the digests of the legacy markers with a counter, if they may be deleted.
//
// All sites that share a registry have the same legacy digests, so a deletion could remove another site's tag.
// The result is therefore nil if another site has this marker now, or has the previous one and will put this one
// next. That site removes the marker itself after its own upgrade.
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
		if err != nil {
			return nil, err
		}
		if slices.Contains(inUse, d.GetDigest()) {
			return nil, nil
		}
	}
	return digests, nil
}
