package promotion

import (
	"fmt"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// previewCanaries warns of first waves that can end although no group has tested the release. The preview then does not
// say that they wait. level is the feature level of headquarters.
func previewCanaries(resp *adminv1.StartRolloutResponse, level uint32, subscribes func(string, catalog.Ref) bool) {
	covered := false // an earlier wave has a group that can test the release
	for _, w := range resp.GetRollout().GetPlan().GetWaves() {
		below := false
		subscribed := false
		for _, group := range w.GetGroups() {
			if grouppath.Parent(group) == "" {
				continue
			}
			below = true
			for _, it := range resp.GetRollout().GetItems() {
				subscribed = subscribed || subscribes(group, catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
			}
		}
		why := ""
		switch {
		case !w.GetNeedsCanary():
		case below && !subscribed:
			why = "tests nothing: none of its groups below headquarters subscribes to these images"
		case level < feature.Canaries:
			why = "does not wait if all its groups are offline: upgrade all agents of headquarters"
		}
		if why != "" {
			w.NeedsCanary = false
			if !covered {
				resp.Warnings = append(resp.Warnings, fmt.Sprintf("wave %s %s", w.GetName(), why))
			}
		}
		covered = covered || subscribed
	}
}
