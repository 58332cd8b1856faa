package promotion

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// previewCanaries warns of canary waves that can end although no group has tested the release.
//
// A canary wave has NeedsCanary set: until a group below headquarters has the release, the wave waits for its
// offline groups instead of skipping them all. Where the flag would have no effect, previewCanaries clears it in
// resp, so that the preview does not promise the wait. It adds a warning only if no earlier wave can test the
// release.
//
// level is the feature level of headquarters, and subscribes reports whether a group subscribes to a ref.
func previewCanaries(resp *adminv1.StartRolloutResponse, level uint32, subscribes func(string, catalog.Ref) bool) {
	earlierWaveTests := false
	for _, wave := range resp.GetRollout().GetPlan().GetWaves() {
		groups := groupsBelowHeadquarters(wave)
		canTest := anySubscribes(groups, resp.GetRollout().GetItems(), subscribes)

		var flaw string // why NeedsCanary would have no effect on this wave
		switch {
		case len(groups) > 0 && !canTest:
			flaw = "tests nothing: none of its groups below headquarters subscribes to these images"
		case level < feature.Canaries:
			flaw = "does not wait if all its groups are offline: upgrade all agents of headquarters"
		}
		if wave.GetNeedsCanary() && flaw != "" {
			wave.NeedsCanary = false
			if !earlierWaveTests {
				resp.Warnings = append(resp.Warnings, fmt.Sprintf("wave %s %s", wave.GetName(), flaw))
			}
		}

		if canTest {
			earlierWaveTests = true
		}
	}
}

// groupsBelowHeadquarters returns the groups of a wave except headquarters, which does not count as a test.
func groupsBelowHeadquarters(wave *catalogv1.Wave) (groups []string) {
	for _, group := range wave.GetGroups() {
		if isHeadquarters := grouppath.Parent(group) == ""; !isHeadquarters {
			groups = append(groups, group)
		}
	}
	return groups
}

// anySubscribes reports whether one of the groups subscribes to one of the items.
func anySubscribes(groups []string, items []*catalogv1.RolloutItem, subscribes func(string, catalog.Ref) bool) bool {
	for _, group := range groups {
		for _, item := range items {
			if subscribes(group, destinationRef(item)) {
				return true
			}
		}
	}
	return false
}
