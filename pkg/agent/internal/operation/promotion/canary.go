package promotion

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// previewCanaries warns of canary waves that can end although no group has tested the release.
//
// A canary wave has NeedsCanary set: until a group below headquarters has the release, the wave waits for its
// offline groups instead of skipping them all. The flag has no effect if none of the wave's groups below
// headquarters subscribes to the images, or if the feature level is too low. previewCanaries then clears the
// flag in resp, so that the preview does not promise the wait. It adds a warning only if no earlier wave can
// test the release.
//
// level is the feature level of headquarters, and subscribes reports whether a group subscribes to a ref.
func previewCanaries(resp *adminv1.StartRolloutResponse, level uint32, subscribes func(string, catalog.Ref) bool) {
	hasEarlierTester := false // an earlier wave has a group that can test the release
	for _, wave := range resp.GetRollout().GetPlan().GetWaves() {
		hasGroupBelow := false
		subscribed := false
		for _, group := range wave.GetGroups() {
			if grouppath.Parent(group) == "" {
				continue // headquarters does not count as a tester
			}
			hasGroupBelow = true
			for _, item := range resp.GetRollout().GetItems() {
				subscribed = subscribed || subscribes(group, destinationRef(item))
			}
		}

		reason := ""
		switch {
		case !wave.GetNeedsCanary():
			// This is no canary wave.
		case hasGroupBelow && !subscribed:
			reason = "tests nothing: none of its groups below headquarters subscribes to these images"
		case level < feature.Canaries:
			reason = "does not wait if all its groups are offline: upgrade all agents of headquarters"
		}
		if reason != "" {
			wave.NeedsCanary = false
			if !hasEarlierTester {
				resp.Warnings = append(resp.Warnings, fmt.Sprintf("wave %s %s", wave.GetName(), reason))
			}
		}

		hasEarlierTester = hasEarlierTester || subscribed
	}
}
