package history

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Existing summarizes the existing images: those that were in the registry before the agent was installed
// (their tags are called old tags), and that are not published. CountExisting keeps it up to date.
type Existing struct {
	// Images is the number of existing images.
	Images atomic.Int64
	since  atomic.Pointer[time.Time]
}

// Since returns when the agent found the first existing image, or the zero time if there is none.
func (e *Existing) Since() time.Time {
	if since := e.since.Load(); since != nil {
		return *since
	}
	return time.Time{}
}

const (
	// minCountInterval is the minimum time between the starts of two counts.
	minCountInterval = 500 * time.Millisecond
	// countIntervalFactor is the minimum time between the starts of two counts, as a multiple of the duration of a count.
	countIntervalFactor = 20
)

// CountExisting updates h.Existing until ctx ends. It counts again whenever the old tags or the settings for
// publishing change. A count reads the stored states of all refs, so the pauses are long enough to spend at
// most a twentieth of the time on it.
func (h *History) CountExisting(ctx context.Context) {
	changed, stop := h.Watch()
	defer stop()

	hasLogged := false
	for first := true; ; first = false {
		began := time.Now()
		snap := h.Desired.Catalog()
		result, err := h.loadOrCount(snap, first)
		if err != nil {
			h.Logger.Warn("images from before fanout were not counted", "error", err)
		} else {
			h.setExisting(result)
		}
		if result.Images > 0 && !hasLogged {
			hasLogged = true
			h.Logger.Info("images from before fanout are not published; to publish them: fanoutctl publish --existing",
				"count", result.Images)
		}
		nextCountAt := time.Now().Add(max(minCountInterval, countIntervalFactor*time.Since(began)))

		if !h.waitUntilCountOutdated(ctx, changed, snap.Settings().GetPublish()) {
			return
		}
		if result.isStored() {
			// If the removal fails and the agent restarts, it reports the old number until the next change.
			_ = h.Store.PutValue(countKey, nil) // nil deletes the key
		}

		if !wait.Sleep(ctx, time.Until(nextCountAt)) {
			return
		}
	}
}

// setExisting copies the result of a count to h.Existing.
func (h *History) setExisting(count existingCount) {
	h.Existing.since.Store(&count.Since)
	previous := h.Existing.Images.Swap(count.Images)
	if previous != count.Images {
		h.Report.Set() // The site's report has the number, so it must be sent again.
	}
}

// waitUntilCountOutdated waits until the old tags change, or until the settings for publishing differ from
// countedWith. It returns false if ctx ends first.
func (h *History) waitUntilCountOutdated(
	ctx context.Context, catalogChanged <-chan struct{}, countedWith *catalogv1.PublishSettings,
) bool {
	for {
		select {
		case <-ctx.Done():
			return false
		case <-h.Refs.OldChanged:
			return true
		case <-catalogChanged:
			if !proto.Equal(countedWith, h.Desired.Catalog().Settings().GetPublish()) {
				return true
			}
		}
	}
}

// countKey is the store's key for the last existingCount. It saves a starting agent from reading the states of
// all refs, and is removed when the count becomes outdated.
const countKey = "existing"

// existingCount is the result of counting the existing images. It is stored as JSON.
type existingCount struct {
	Images int64
	// Since is when the agent found the first of the images.
	Since time.Time
	// Settings has the encoded settings for publishing with which the count was made. It is nil if the count
	// is not stored.
	Settings []byte
}

// isStored reports whether the count was read from the store or written to it.
func (c existingCount) isStored() bool { return c.Settings != nil }

// loadOrCount counts the existing images, and stores the result. If first is true, this is the first count of
// the process, and a stored count for the same settings is returned instead.
func (h *History) loadOrCount(snap *catalog.Snapshot, first bool) (existingCount, error) {
	// Marshal can't fail, since the settings were decoded from a message.
	settings, _ := proto.MarshalOptions{Deterministic: true}.Marshal(snap.Settings().GetPublish())
	usesStore := h.Config.Headquarters() && len(settings) > 0
	if usesStore && first {
		var stored existingCount
		err := h.Store.ReadValue(countKey, &stored)
		if err == nil && bytes.Equal(stored.Settings, settings) {
			return stored, nil
		}
	}

	var result existingCount
	err := h.EachExisting(func(_ catalog.Ref, st refs.Stored) bool {
		result.Images++
		if result.Since.IsZero() || st.At.Before(result.Since) {
			result.Since = st.At
		}
		return true
	})

	if err == nil && usesStore {
		result.Settings = settings
		_ = h.Store.WriteValue(countKey, result) // If this fails, the next start counts again.
	}
	return result, err
}

// EachExisting calls yield for each image that was in the registry before the agent and has no record, in the
// order of refs, until yield returns false. It leaves out images that would not be published if they were
// pushed.
func (h *History) EachExisting(yield func(catalog.Ref, refs.Stored) bool) error {
	snap := h.Desired.Catalog()
	if !h.Config.Headquarters() || snap.Settings() == nil {
		return nil
	}
	return h.Refs.Each(func(ref catalog.Ref, st refs.Stored) bool {
		if !isExisting(snap, ref, st) {
			return true // Continue with the next ref.
		}
		return yield(ref, st)
	})
}

// isExisting reports whether a ref is an old tag that is still in the registry, may be published, and has no
// record.
func isExisting(snap *catalog.Snapshot, ref catalog.Ref, st refs.Stored) bool {
	if !st.IsOld() || st.Gone || !desired.IsPublishable(snap.Settings().GetPublish(), ref) {
		return false
	}
	_, known := snap.Get(ref)
	return !known
}

// HasExisting reports whether a repository has an image that EachExisting would yield.
func (h *History) HasExisting(repository string) (found bool) {
	if h.Existing.Images.Load() == 0 {
		return false
	}

	snap := h.Desired.Catalog()
	err := h.Refs.EachOf(repository, func(tag string, st refs.Stored) bool {
		found = isExisting(snap, catalog.Ref{Repository: repository, Tag: tag}, st)
		return !found
	})
	return found && err == nil
}

// DescribeExisting returns the explanation for a ref that has no record because its image was in this site's
// registry before the agent. It returns "" if that is not the reason.
func (h *History) DescribeExisting(ref catalog.Ref) string {
	st, err := h.Refs.Stored(ref)
	if err != nil || !h.Config.Headquarters() {
		return ""
	}
	if !st.IsOld() || st.Gone {
		return ""
	}
	return fmt.Sprintf("it was in the registry of %s before fanout; to publish it: fanoutctl publish %s", h.Config.Site, ref)
}
