package history

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Existing has the number of images that were in the registry before the agent and are not published.
type Existing struct {
	Images atomic.Int64
	since  atomic.Pointer[time.Time]
}

// Since returns when the agent found the first of them; zero if there are none.
func (e *Existing) Since() time.Time {
	if since := e.since.Load(); since != nil {
		return *since
	}
	return time.Time{}
}

// countInterval is the least time between two counts.
const countInterval = 500 * time.Millisecond

// CountExisting counts again after each change. A count reads all states of refs, so it takes at most a
// twentieth of the time.
func (h *History) CountExisting(ctx context.Context) {
	changed, stop := h.Watch()
	defer stop()
	logged := false
	for first := true; ; first = false {
		began := time.Now()
		snap := h.Desired.Catalog()
		settings := snap.Settings().GetPublish()
		n, err := h.count(snap, first)
		if err != nil {
			h.Logger.Warn("images from before fanout were not counted", "error", err)
		} else {
			h.Existing.since.Store(&n.Since)
			if h.Existing.Images.Swap(n.Images) != n.Images {
				h.Report.Set()
			}
		}
		if n.Images > 0 && !logged {
			logged = true
			h.Logger.Info("images from before fanout are not published; to publish them: fanoutctl publish --existing", "count", n.Images)
		}
		next := time.Now().Add(max(countInterval, 20*time.Since(began)))
		for again := false; !again; {
			select {
			case <-ctx.Done():
				return
			case <-h.Refs.OldChanged:
				again = true
			case <-changed:
				again = !proto.Equal(settings, h.Desired.Catalog().Settings().GetPublish())
			}
		}
		if n.Settings != nil {
			_ = h.Store.PutValue(countKey, nil) // at worst, a start shows the old number until the next change
		}
		if !wait.Sleep(ctx, time.Until(next)) {
			return
		}
	}
}

// countKey is the key in the store of the last count, until something changes. So a start need not read all states.
const countKey = "existing"

// count is the result of a count.
type count struct {
	Images   int64
	Since    time.Time
	Settings []byte // for publishing; nil: it is not stored
}

// count counts the images from before the agent. The first count of a process may come from the store.
func (h *History) count(snap *catalog.Snapshot, first bool) (n count, err error) {
	settings, _ := proto.MarshalOptions{Deterministic: true}.Marshal(snap.Settings().GetPublish()) // they came from a message
	stores := h.Config.Headquarters() && len(settings) > 0
	if stores && first && h.Store.ReadValue(countKey, &n) == nil && bytes.Equal(n.Settings, settings) {
		return n, nil
	}
	n = count{}
	err = h.EachExisting(func(_ catalog.Ref, st refs.Stored) bool {
		n.Images++
		if n.Since.IsZero() || st.At.Before(n.Since) {
			n.Since = st.At
		}
		return true
	})
	if err == nil && stores {
		n.Settings = settings
		_ = h.Store.WriteValue(countKey, n) // without it, a start counts again
	}
	return n, err
}

// EachExisting calls yield for each image that was in the registry before the agent and that the catalog does
// not know, in the order of refs, until it returns false. Images that would not be published if they were
// pushed are left out.
func (h *History) EachExisting(yield func(catalog.Ref, refs.Stored) bool) error {
	snap := h.Desired.Catalog()
	if !h.Config.Headquarters() || snap.Settings() == nil {
		return nil
	}
	return h.Refs.Each(func(ref catalog.Ref, st refs.Stored) bool { return !isExisting(snap, ref, st) || yield(ref, st) })
}

func isExisting(snap *catalog.Snapshot, ref catalog.Ref, st refs.Stored) bool {
	if !st.IsOld() || st.Gone || !desired.Publishable(snap.Settings().GetPublish(), ref) {
		return false
	}
	_, known := snap.Get(ref)
	return !known
}

// HasExisting reports whether EachExisting has an image of a repository.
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

// DescribeExisting explains for a ref without a record that its image was in this site's registry before
// fanout; empty: it was not.
func (h *History) DescribeExisting(ref catalog.Ref) string {
	st, err := h.Refs.Stored(ref)
	if err != nil || !st.IsOld() || st.Gone || !h.Config.Headquarters() {
		return ""
	}
	return fmt.Sprintf("it was in the registry of %s before fanout; to publish it: fanoutctl publish %s", h.Config.Site, ref)
}
