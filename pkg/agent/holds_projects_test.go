package agent

import (
	"testing"
	"time"
)

// A project that was deleted at headquarters stays deleted, although its last release is still held.
func TestHoldCreatesNoProject(t *testing.T) {
	for name, holds := range map[string]string{"private": "holds: {staged: private}\n", "in the repository": ""} {
		subtestInWorld(t, name, func(t *testing.T) {
			extra := "sweep: {interval: 5s}\n" + holds
			sites := start(t, spec{name: "hq", group: "hq", fake: true, harbor: true, extra: extra},
				spec{name: "p", group: "hq/p", extra: extra})
			hq := sites["hq"]
			hq.setStagedPolicy()
			must(t, hq.agent.Registry.EnsureRepository(t.Context(), "prod/web"))
			var last startedRollout
			var images []string
			for _, ref := range []string{"prod/web:1", "prod/web:2"} {
				images = append(images, hq.push(ref, image(1<<10, 1)))
				time.Sleep(15 * time.Second)
				last = hq.promoteToStable(false, ref)
				hq.waitDeliveredEverywhere("prod/web:stable", images[len(images)-1])
			}
			last.steer("rollback")
			time.Sleep(15 * time.Second)

			for _, digest := range images {
				hq.faulty.RemoveManifest("prod/web", digest)
			}
			hq.faulty.RemoveProject("prod")
			time.Sleep(time.Minute)
			hq.kill()
			hq.start()
			time.Sleep(time.Minute)
			if hq.faulty.HasProject("prod") {
				t.Error("the project is back")
			}
			hq.waitSiteState("hq", "synced")
		})
	}
}
