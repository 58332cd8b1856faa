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

// Each registry has a marker: a tag that shows a counter. This site raises it after it has changed something
// there. If the counter is lower than before, the registry was restored from a backup. If the marker is gone,
// the registry was wiped. Then its content shows neither pushes nor deletions, so nothing is published or
// deleted because of it. What the catalog has is delivered again, and other tags are left alone.
//
// Invariant: a counter is stored before it is put. So the registry never shows one that this site does not
// know, unless this site's own data are from a backup. In Harbor, steps stand in for most raises: see marker_steps.go.

const (
	// raiseDelay is the time between a change and the raise of the counter, and minRaiseInterval the least time
	// between two raises. A change of that time looks like a push if a backup with it is restored.
	raiseDelay       = 2 * time.Second
	minRaiseInterval = 10 * time.Second

	counterLabel = "io.fanout.counter"
	siteLabel    = "io.fanout.site"
)

// MarkerCounters has the counters of the marker that this site knows.
type MarkerCounters struct {
	// Confirmed was last seen in the registry; 0: there was no marker. Intended may have been put since.
	Confirmed, Intended uint64
	// Removed is the counter up to which old markers were removed, and Earlier that up to which an earlier version put
	// them.
	Removed, Earlier uint64 `json:",omitempty"`
	Steps            Steps  `json:",omitzero"`
}

// Marker has the state of this registry's marker, and whether the registry is trusted.
type Marker struct {
	ioLock        wait.Lock // held while the marker is read or put
	legacyCounter uint64    // the last counter that was seen in the form of an earlier version; guarded by io

	mu       sync.Mutex
	lastLoss Loss
}

// MarkerKey is the key in the store of the Counts.
const MarkerKey = "marker"

// MarkerKeyHere returns the key for this registry. A marker under another name in the registry is another one.
func (h *History) MarkerKeyHere() string {
	if name := h.Store.Name(registry.MarkerRepository); name != registry.MarkerRepository {
		return MarkerKey + " " + name
	}
	return MarkerKey
}

// counterOf returns the counter of a marker; 0: the content is not a marker.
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

// CheckMarker compares the registry's marker with what this site knows. It returns true if it finds that the
// registry was wiped or restored. Then a sweep begins, which reconciles everything again.
func (h *History) CheckMarker(ctx context.Context) (lost bool, err error) {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return false, err
	}
	defer h.marker.ioLock.Unlock()
	return h.compareMarker(ctx)
}

// IsIntact reports whether the marker shows no new loss of the registry. Unlike CheckMarker it stores nothing.
func (h *History) IsIntact(ctx context.Context) (bool, error) {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return false, err
	}
	defer h.marker.ioLock.Unlock()
	known, served, err := h.readMarker(ctx)
	if err != nil || served != known.Confirmed {
		return served >= known.Intended, err
	}
	lost, err := h.isLastStepLost(ctx, known)
	return !lost, err
}

// HasMarker reports whether the registry had a marker at the last check, so that its loss would be noticed.
func (h *History) HasMarker() bool {
	var known MarkerCounters
	return h.Store.ReadValue(h.MarkerKeyHere(), &known) == nil && known.Confirmed > 0
}

// readMarker returns the counters that this site knows, and the one in the registry; 0: there is no marker.
func (h *History) readMarker(ctx context.Context) (known MarkerCounters, served uint64, err error) {
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &known); err != nil {
		return known, 0, err
	}
	served, err = h.servedCounter(ctx, known)
	denied := errors.Is(err, registry.ErrUnauthorized) || errors.Is(err, registry.ErrDenied)
	if errors.Is(err, registry.ErrNotFound) || denied && known.Confirmed == 0 { // the agent may not put a marker here
		err = nil
	}
	return known, served, err
}

// compareMarker is CheckMarker for a caller that holds marker.io.
func (h *History) compareMarker(ctx context.Context) (lost bool, err error) {
	known, served, err := h.readMarker(ctx)
	if err != nil {
		return false, err
	}
	next := known
	next.Confirmed = served
	next.Steps = Steps{}
	var reason string
	switch {
	case served == known.Confirmed:
		if lost, err := h.isLastStepLost(ctx, known); !lost {
			return false, err
		}
		reason = fmt.Sprintf("the registry lacks the last change of marker %d: it was restored from a backup", served)
	case served >= known.Intended:
		// The put before a crash has happened, or this site's data are from a backup. It continues from
		// there.
		next.Intended = served
		return false, h.Store.WriteValue(h.MarkerKeyHere(), next)
	case served == 0:
		reason = fmt.Sprintf("the registry has lost its marker, which was %d: it was wiped", known.Confirmed)
	default:
		reason = fmt.Sprintf("the registry shows marker %d, and showed %d: it was restored from a backup", served, known.Confirmed)
		next.Removed = min(known.Removed, served-1)
	}
	if err := h.storeLoss(Loss{At: h.Env.Now(), Losses: h.LastLoss().Losses + 1}); err != nil {
		return false, err
	}
	if err := h.Store.ForgetBlobs(); err != nil {
		return false, err
	}
	h.Refs.ForgetAhead()
	h.OnLost()
	h.Events.Warning("RegistryLost", "", reason+"; delivering all images of the catalog again")
	h.Logger.Warn("the registry has lost images", "reason", reason)
	h.Refs.Written.Set()
	h.Stale.Set()
	return true, h.Store.WriteValue(h.MarkerKeyHere(), next)
}

// servedCounter returns the counter in the registry. Mostly it is the known one, which the digest shows without
// a read.
func (h *History) servedCounter(ctx context.Context, known MarkerCounters) (uint64, error) {
	tag := registry.MarkerTag(h.Config.Site)
	if known.Confirmed > 0 {
		d, err := h.Registry.Resolve(ctx, registry.MarkerRepository, tag)
		if err != nil {
			return 0, err
		}
		if d.GetDigest() == h.markerManifest(known.Confirmed).Digest {
			return known.Confirmed, nil
		}
		if slices.Contains(legacyMarkerDigests(known.Confirmed), d.GetDigest()) {
			h.noteLegacyMarker(known.Confirmed)
			return known.Confirmed, nil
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

// noteLegacyMarker asks for a new marker, since an earlier version has put this one in another form.
func (h *History) noteLegacyMarker(counter uint64) {
	h.marker.legacyCounter = counter
	h.Refs.Written.Set()
}

// markerManifest returns the marker for a counter. Every version reads the counter from the annotation, so the rest
// of the manifest may change. It names the site, so that deleting it takes no other site's tag.
func (h *History) markerManifest(counter uint64) registry.Manifest {
	return local.OwnManifest(counterLabel, strconv.FormatUint(counter, 10), siteLabel, registry.MarkerTag(h.Config.Site))
}

// KeepMarker raises the counter after this site has changed something in the registry. A registry without a
// marker gets one at once, so that its loss is noticed from then on.
func (h *History) KeepMarker(ctx context.Context) {
	if h.Desired.Shadows(registry.MarkerRepository) {
		return
	}
	var known MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &known); err != nil {
		h.Logger.Warn("the counter of the marker can't be read from the store", "error", err)
	}
	raised := wait.NewNotifier()
	var removing sync.WaitGroup
	defer removing.Wait()
	removing.Go(func() { h.removeOldMarkers(ctx, raised) })
	warned := false
	delay := raiseDelay
	if known.Confirmed == 0 {
		delay = 0
		h.Refs.Written.Set()
	}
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
			log := h.Logger.Debug
			if !warned {
				warned = true
				log = h.Logger.Warn
			}
			log("the registry has no marker, so a wipe or restore of it can't be noticed", "error", err, "retry_in", minRaiseInterval)
			h.Refs.Written.Set()
		}
		raised.Set()
		if !wait.Sleep(ctx, minRaiseInterval) {
			return
		}
	}
}

// raiseMarker puts a marker with the next counter, or a step.
func (h *History) raiseMarker(ctx context.Context) error {
	if err := h.marker.ioLock.Lock(ctx); err != nil {
		return err
	}
	defer h.marker.ioLock.Unlock()
	// A new counter would hide that the registry was restored since the last check.
	if _, err := h.compareMarker(ctx); err != nil {
		return err
	}
	var known MarkerCounters
	if err := h.Store.ReadValue(h.MarkerKeyHere(), &known); err != nil {
		return err
	}
	select {
	case <-h.Refs.Written: // what follows covers all changes until now
	default:
	}
	if done, err := h.putStep(ctx, known); done || err != nil {
		return err
	}
	known.Intended = max(known.Confirmed, known.Intended) + 1
	known.Earlier = max(known.Earlier, h.marker.legacyCounter)
	if err := h.Store.WriteValue(h.MarkerKeyHere(), known); err != nil {
		return err
	}
	if err := h.putBase(ctx, known.Intended); err != nil {
		return err
	}
	marker := h.markerManifest(known.Intended)
	if err := h.Registry.PutOwnManifest(ctx, registry.MarkerRepository, registry.MarkerTag(h.Config.Site), marker); err != nil {
		return err
	}
	h.warnIfCollected(ctx, known.Steps)
	known.Confirmed = known.Intended
	known.Steps = Steps{}
	return h.Store.WriteValue(h.MarkerKeyHere(), known)
}
