package history

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/agent/internal/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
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
	for {
		began, images, since := time.Now(), 0, time.Time{}
		settings := h.Desired.Catalog().Settings().GetPublish()
		err := h.EachExisting(func(_ catalog.Ref, st refs.Stored) bool {
			if images++; since.IsZero() || st.At.Before(since) {
				since = st.At
			}
			return true
		})
		if err != nil {
			h.Logger.Warn("images from before fanout were not counted", "error", err)
		} else {
			h.Existing.since.Store(&since)
			if h.Existing.Images.Swap(int64(images)) != int64(images) {
				h.Report.Set()
			}
		}
		if images > 0 && !logged {
			logged = true
			h.Logger.Info("images from before fanout are not published; to publish them: fanoutctl publish --existing", "count", images)
		}
		if !work.Sleep(ctx, max(countInterval, 20*time.Since(began))) {
			return
		}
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
	}
}

// EachExisting calls yield for each image that was in the registry before the agent and that the catalog does
// not know, in the order of refs, until it returns false. Images that would not be published if they were
// pushed are left out.
func (h *History) EachExisting(yield func(catalog.Ref, refs.Stored) bool) error {
	snap := h.Desired.Catalog()
	settings := snap.Settings()
	if !h.Config.Headquarters() || settings == nil {
		return nil
	}
	return h.Refs.Each(func(ref catalog.Ref, st refs.Stored) bool {
		if !st.IsOld() || st.Gone || !desired.Publishable(settings.GetPublish(), ref) {
			return true
		}
		if _, known := snap.Get(ref); known {
			return true
		}
		return yield(ref, st)
	})
}

// HasExisting reports whether EachExisting has an image of a repository.
func (h *History) HasExisting(repository string) (found bool) {
	if h.Existing.Images.Load() == 0 {
		return false
	}
	err := h.EachExisting(func(ref catalog.Ref, _ refs.Stored) bool {
		found = ref.Repository == repository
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
