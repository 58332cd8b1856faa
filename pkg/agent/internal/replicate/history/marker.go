package history

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// The marker is a small image that the agent keeps in its registry to notice a loss of the registry. It
// contains a counter, which the agent raises after it has changed something in the registry. If the counter is
// lower than before, the registry was restored from a backup. If the marker is gone, the registry was wiped.
//
// After such a loss, differences between the registry and the catalog are neither pushes nor deletions, so
// nothing is published or deleted because of them. The images of the catalog are delivered again, and other
// tags are left alone.
//
// Invariant: the agent stores a counter before it puts it into the registry. So the registry never has a
// counter that this site does not know, unless the site's own data was restored from a backup.
//
// In Harbor, most raises put only a small blob, called a step, instead of a new marker. If the last step is
// missing, that can reveal a restore, too: see marker_steps.go.
//
// The notifier Refs.Written is set whenever a tag was changed or confirmed. Setting it requests a raise.

const (
	// raiseDelay is the time between a change in the registry and the raise of the counter.
	raiseDelay = 2 * time.Second
	// minRaiseInterval is the minimum time between two raises. Until the next raise the marker does not cover a change,
	// so the restore of a backup from that time can look like a push.
	minRaiseInterval = 10 * time.Second

	// counterLabel and siteLabel are the annotations in the marker's manifest.
	counterLabel = "io.fanout.counter"
	siteLabel    = "io.fanout.site"
)

// MarkerCounters is what this site knows of its marker. It is stored as JSON.
type MarkerCounters struct {
	// Confirmed is the counter that was last seen in the registry. It is 0 if there was no marker.
	Confirmed uint64
	// Intended is the counter that the agent last began to put. The registry may or may not have it.
	Intended uint64
	// Removed is the counter up to which replaced markers were removed from the registry.
	Removed uint64 `json:",omitempty"`
	// Earlier is the counter up to which an earlier version of the agent put the markers. Those markers have a
	// legacy form, with other digests.
	Earlier uint64 `json:",omitempty"`
	// Steps describes the steps that were put after the confirmed marker.
	Steps Steps `json:",omitzero"`
}

// hasMarker reports whether the registry had a marker when it was last checked.
func (c MarkerCounters) hasMarker() bool { return c.Confirmed > 0 }

// Marker is the state in memory of the registry's marker, and of the last loss that the marker has revealed.
type Marker struct {
	// ioLock is held while the marker is read or put.
	ioLock wait.Lock
	// legacyCounter is the last counter that was seen in a marker of an earlier version of the agent. ioLock
	// guards it.
	legacyCounter uint64

	// mu guards lastLoss.
	mu       sync.Mutex
	lastLoss Loss
}

// MarkerKey is the store's key for the MarkerCounters, unless MarkerKeyHere extends it.
const MarkerKey = "marker"

// MarkerKeyHere returns the store's key for the MarkerCounters of this registry. The configuration can give
// the marker's repository another name in the registry. That is a different marker, so it gets its own key.
func (h *History) MarkerKeyHere() string {
	if name := h.Store.Name(registry.MarkerRepository); name != registry.MarkerRepository {
		return MarkerKey + " " + name
	}
	return MarkerKey
}

// counterOf returns the counter in the manifest of a marker. It returns 0 if the content is not a marker.
func counterOf(content []byte) uint64 {
	var m struct {
		Annotations map[string]string `json:"annotations"`
	}
	if json.Unmarshal(content, &m) != nil {
		return 0
	}

	n, err := strconv.ParseUint(m.Annotations[counterLabel], 10, 63)
	if err != nil {
		return 0
	}
	return n
}

// CheckMarker compares the registry's marker with the stored counters. It returns true if it finds that the
// registry was wiped or restored. It then stores the loss, and requests a sweep, which reconciles everything
// again.
func (h *History) CheckMarker(ctx context.Context) (lost bool, err error) {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return false, err
	}
	defer h.marker.ioLock.Unlock()
	return h.compareMarker(ctx)
}

// IsIntact reports whether the marker reveals no new loss of the registry. Unlike CheckMarker, it stores
// nothing, though it may request a new marker. The boolean has no meaning if there is an error.
func (h *History) IsIntact(ctx context.Context) (bool, error) {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return false, err
	}
	defer h.marker.ioLock.Unlock()

	counters, served, err := h.readMarker(ctx)
	if err != nil {
		return false, err
	}
	if served != counters.Confirmed {
		// The counter has changed. As in compareMarker, that is no loss if the registry has reached the
		// intended counter.
		return served >= counters.Intended, nil
	}
	lost, err := h.isLastStepLost(ctx, counters)
	return !lost, err
}

// HasMarker reports whether the registry had a marker at the last check, so that its loss would be noticed.
func (h *History) HasMarker() bool {
	var counters MarkerCounters
	return h.Store.ReadValue(h.MarkerKeyHere(), &counters) == nil && counters.hasMarker()
}

// readMarker returns the stored counters, and the counter that the registry serves. served is 0 if the
// registry has no marker. The caller must hold marker.ioLock.
func (h *History) readMarker(ctx context.Context) (counters MarkerCounters, served uint64, err error) {
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &counters); err != nil {
		return counters, 0, err
	}

	served, err = h.servedCounter(ctx, counters)
	if errors.Is(err, registry.ErrNotFound) {
		return counters, 0, nil
	}
	// A denial is expected if the agent never had a marker here, since its account may not be allowed to put one.
	denied := errors.Is(err, registry.ErrUnauthorized) || errors.Is(err, registry.ErrDenied)
	if denied && !counters.hasMarker() {
		return counters, 0, nil
	}
	return counters, served, err
}

// compareMarker is CheckMarker for a caller that holds marker.ioLock.
func (h *History) compareMarker(ctx context.Context) (lost bool, err error) {
	counters, served, err := h.readMarker(ctx)
	if err != nil {
		return false, err
	}

	// next is what the store gets if the counter has changed, or if the registry was lost.
	next := counters
	next.Confirmed = served
	next.Steps = Steps{}
	var reason string
	switch {
	case served == counters.Confirmed:
		// The marker is unchanged, so only a missing step can reveal a restore.
		isStepLost, err := h.isLastStepLost(ctx, counters)
		if err != nil || !isStepLost {
			return false, err
		}
		reason = fmt.Sprintf("the registry lacks the last change of marker %d: it was restored from a backup", served)
	case served >= counters.Intended:
		// The registry is ahead, which is no loss. Either the last put succeeded just before a crash, or this
		// site's own data is from a backup. The site continues from the registry's counter.
		next.Intended = served
		return false, h.Store.WriteValue(h.MarkerKeyHere(), next)
	case served == 0:
		reason = fmt.Sprintf("the registry has lost its marker, which was %d: it was wiped", counters.Confirmed)
	default:
		reason = fmt.Sprintf("the registry shows marker %d, and showed %d: it was restored from a backup",
			served, counters.Confirmed)
		next.Removed = min(counters.Removed, served-1) // The backup may contain markers that were removed since.
	}

	if err := h.handleLoss(reason); err != nil {
		return false, err
	}
	return true, h.Store.WriteValue(h.MarkerKeyHere(), next)
}

// handleLoss stores and reports that the registry was wiped or restored, and starts the repair.
func (h *History) handleLoss(reason string) error {
	loss := Loss{At: h.Env.Now(), Losses: h.LastLoss().Losses + 1}
	if err := h.storeLoss(loss); err != nil {
		return err
	}

	// Forget which blobs the registry had, and which content was fetched ahead of its tag.
	if err := h.Store.ForgetBlobs(); err != nil {
		return err
	}
	h.Refs.ForgetAhead()
	h.OnLost()

	h.Events.Warning("RegistryLost", "" /* ref */, reason+"; delivering all images of the catalog again")
	h.Logger.Warn("the registry has lost images", "reason", reason)

	h.requestRaise()
	h.Stale.Set() // This requests a sweep.
	return nil
}

// requestRaise makes KeepMarker raise the counter soon, as it does after a change of a tag.
func (h *History) requestRaise() { h.Refs.Written.Set() }

// servedCounter returns the counter of the marker in the registry. Usually it is the confirmed counter. The
// digest of the tag is enough to see that, so the manifest is read only if the digest is unexpected.
func (h *History) servedCounter(ctx context.Context, counters MarkerCounters) (uint64, error) {
	tag := registry.MarkerTag(h.Config.Site)
	if counters.hasMarker() {
		d, err := h.Registry.Resolve(ctx, registry.MarkerRepository, tag)
		if err != nil {
			return 0, err
		}
		if d.GetDigest() == h.markerManifest(counters.Confirmed).Digest {
			return counters.Confirmed, nil
		}
		if slices.Contains(legacyMarkerDigests(counters.Confirmed), d.GetDigest()) {
			h.noteLegacyMarker(counters.Confirmed)
			return counters.Confirmed, nil
		}
	}

	m, err := h.Registry.Manifest(ctx, registry.MarkerRepository, tag)
	if err != nil {
		return 0, err
	}
	counter := counterOf(m.Content)
	if counter > 0 && m.Digest != h.markerManifest(counter).Digest {
		h.noteLegacyMarker(counter)
	}
	return counter, nil
}

// noteLegacyMarker notes that an earlier version of the agent has put the marker with this counter in a legacy
// form, and requests a new marker. The caller must hold marker.ioLock.
func (h *History) noteLegacyMarker(counter uint64) {
	h.marker.legacyCounter = counter
	h.requestRaise()
}

// markerManifest returns the marker for a counter. Every version of the agent reads the counter from the
// annotation, so the rest of the manifest may change. The manifest also names the site. Its digest thus
// differs from the markers of other sites in the same registry, and its deletion can't remove their tags.
func (h *History) markerManifest(counter uint64) registry.Manifest {
	return local.OwnManifest(counterLabel, strconv.FormatUint(counter, 10), siteLabel, registry.MarkerTag(h.Config.Site))
}

// KeepMarker raises the counter whenever this site has changed something in the registry, until ctx ends. It
// also removes the replaced markers. A registry without a marker gets one at once, so that a loss is noticed
// from then on. In shadow mode it does nothing.
func (h *History) KeepMarker(ctx context.Context) {
	if h.Desired.Shadows(registry.MarkerRepository) {
		return
	}

	var counters MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &counters); err != nil {
		h.Logger.Warn("the counter of the marker can't be read from the store", "error", err)
	}

	raised := wait.NewNotifier()
	var removing sync.WaitGroup
	defer removing.Wait()
	removing.Go(func() { h.removeOldMarkers(ctx, raised) })

	firstDelay := raiseDelay
	if !counters.hasMarker() {
		firstDelay = 0
		h.requestRaise()
	}
	h.raiseOnRequest(ctx, firstDelay, raised)
}

// raiseOnRequest raises the counter a short time after each request, until ctx ends. For the first request, that
// time is firstDelay. It sets raised after each attempt, and repeats an attempt that has failed.
func (h *History) raiseOnRequest(ctx context.Context, firstDelay time.Duration, raised wait.Notifier) {
	delay := firstDelay
	// Only the first failure is a warning, since the attempt is repeated forever.
	logFailure := h.Logger.Warn
	for {
		select {
		case <-ctx.Done():
			return
		case <-h.Refs.Written:
		}
		if !wait.Sleep(ctx, delay) {
			return
		}
		delay = raiseDelay

		if err := h.raiseMarker(ctx); err != nil && ctx.Err() == nil {
			h.NoteMissing(registry.MarkerRepository, err)
			logFailure("the registry has no marker, so a wipe or restore of it can't be noticed",
				"error", err, "retry_in", minRaiseInterval)
			logFailure = h.Logger.Debug
			h.requestRaise()
		}

		raised.Set()
		if !wait.Sleep(ctx, minRaiseInterval) {
			return
		}
	}
}

// raiseMarker puts a marker with the next counter. In Harbor, it puts a step instead where that is enough.
func (h *History) raiseMarker(ctx context.Context) error {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return err
	}
	defer h.marker.ioLock.Unlock()

	// Check first, since a new counter would hide that the registry was restored after the last check.
	if _, err := h.compareMarker(ctx); err != nil {
		return err
	}
	var counters MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &counters); err != nil {
		return err
	}

	// The new marker or step covers all changes until now, so drop any open request for a raise.
	select {
	case <-h.Refs.Written:
	default:
	}

	if done, err := h.putStep(ctx, counters); done || err != nil {
		return err
	}
	return h.putNextMarker(ctx, counters)
}

// putNextMarker puts a marker with the next counter, and stores the new counters. The caller must hold
// marker.ioLock.
func (h *History) putNextMarker(ctx context.Context, counters MarkerCounters) error {
	// Store the new counter before putting it. After a crash, the registry then has either the confirmed or
	// the intended counter, and neither looks like a loss.
	counters.Intended = max(counters.Confirmed, counters.Intended) + 1
	counters.Earlier = max(counters.Earlier, h.marker.legacyCounter)
	if err := h.Store.WriteValue(h.MarkerKeyHere(), counters); err != nil {
		return err
	}
	// In Harbor, a blob that is put before the marker lets the agent tell a garbage collection from a restore
	// later.
	if err := h.putBase(ctx, counters.Intended); err != nil {
		return err
	}
	if err := h.Registry.PutOwnBlobs(ctx, registry.MarkerRepository); err != nil {
		return err
	}

	// The new marker would hide a wipe since the last check, so check again. If the wipe comes even later, the registry
	// refuses the marker, since it lacks the blobs.
	if counters.hasMarker() {
		if lost, err := h.compareMarker(ctx); lost || err != nil {
			return err
		}
	}

	marker := h.markerManifest(counters.Intended)
	tag := registry.MarkerTag(h.Config.Site)
	if err := h.Registry.PutManifest(ctx, registry.MarkerRepository, tag, marker); err != nil {
		return err
	}

	h.warnIfCollected(ctx, counters.Steps)
	counters.Confirmed = counters.Intended
	counters.Steps = Steps{}
	return h.Store.WriteValue(h.MarkerKeyHere(), counters)
}
