package clusters

import (
	"slices"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
)

// pullBackoff is how long after an outage a pod may still wait to pull again. The kubelet pauses for up to five minutes.
const pullBackoff = 7 * time.Minute

// excuseFailedPulls changes the state of the entries that can't pull from failing to starting, if a registry
// of the group is down or was down recently. It changes the report in place.
//
// A pod can't pull while its site's registry is down, and that is no sign of a bad image. As a starting workload, the
// pod does not fail a wave at once: the wave waits for it until the wave's deadline. A crash is not excused.
func (r *Reports) excuseFailedPulls(received report) {
	cannotPull := func(im running.Image) bool { return im.CannotPull }
	if !slices.ContainsFunc(received.images, cannotPull) || !r.checkForOutage() {
		return
	}

	markFailedPullsStarting(received.images)
	markFailedPullsStarting(received.workloads)
}

func markFailedPullsStarting(entries []running.Image) {
	for i, im := range entries {
		if im.CannotPull && im.State == running.Failing {
			entries[i].State = running.Starting
		}
	}
}

// checkForOutage reports whether a registry of the group is down, or was down within the last pullBackoff. If a
// registry is down now, it also records the time in r.lastOutage.
//
// The leader always knows when its own registry last failed. It notices an outage at another member only here,
// while it handles a report with a failed pull.
func (r *Reports) checkForOutage() (isRecent bool) {
	isDown := func(h *treev1.SiteHealth) bool {
		return h.GetGroup() == r.Config.Group && h.GetRegistryFailingSince() != nil
	}
	isDownNow := slices.ContainsFunc(r.Node.Health().Sites, isDown)

	r.mu.Lock()
	defer r.mu.Unlock()
	if isDownNow {
		r.lastOutage = time.Now()
	}
	return time.Since(r.lastOutage) < pullBackoff || time.Since(r.RegistryFailedAt()) < pullBackoff
}
