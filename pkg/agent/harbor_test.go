package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// Harbor lacks a project, refuses a tag, runs out of quota, and gets another secret. Each image arrives by itself when
// its obstacle is gone.
func TestHarborInAProvince(t *testing.T) { inWorld(t, testHarborInAProvince) }

func testHarborInAProvince(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true})
	hq, gd, h := all["hq-a"], all["gd-a"], all["gd-a"].faulty
	arrives := func(ref, digest string) { // without a pull
		t.Helper()
		until(t, ref+" arrives", func() bool { return h.Tags()[ref] == digest })
	}
	refused := func(ref string, img registrytest.Image, words ...string) {
		t.Helper()
		hq.push(ref, img)
		hq.waitRefStatus(ref, gd.name, failsWith(words...))
		hq.waitSiteState(gd.name, "degraded", ref+": ", words[0], words[1], "next attempt")
	}
	const ref = "fresh/team/app:1"
	first, next, large := image(1<<10, 3), image(1<<10, 1), image(64<<10, 2)
	if arrives(ref, hq.push(ref, first)); !h.HasProject("fresh") {
		t.Error("the project does not exist")
	}

	h.SetProject("fresh", harbortest.Project{Immutable: []string{"fresh/team/app:*"}})
	refused(ref, next, "412", "PRECONDITION", "configured as immutable")
	arrives("fresh/team/app:2", hq.push("fresh/team/app:2", next))
	h.SetProject("fresh", harbortest.Project{})
	arrives(ref, next.Manifest.Digest)

	h.SetProject("small", harbortest.Project{Quota: 16 << 10})
	refused("small/app:1", large, "403", "DENIED", "exceed the configured upper limit")
	h.SetProject("small", harbortest.Project{})
	arrives("small/app:1", large.Manifest.Digest)

	// The robot's secret is renewed first in Harbor, and then in the agent's file.
	h.SetPassword("renewed")
	hq.waitSiteState(gd.name, "degraded", "registry: ", "401", "the registry refuses the password: next try at")
	hq.push("fresh/team/app:3", first)
	hq.waitRefStatus("fresh/team/app:3", gd.name, failsWith("401"))
	must(t, os.WriteFile(filepath.Join(gd.dir, "password"), []byte("renewed\n"), 0o600))
	arrives("fresh/team/app:3", first.Manifest.Digest)
	hq.waitSiteState(gd.name, "synced")

	if v, pulls := h.Violations(), h.Pulls(); len(v) > 0 || pulls > 0 {
		t.Errorf("requests that are not for Harbor: %q; reads that count as pulls: %d", v, pulls)
	}
	gd.waitServes(ref, next.Manifest.Digest)
	gd.waitServes("small/app:1", large.Manifest.Digest)
}

func TestHarborAtHeadquartersPublishesByWebhook(t *testing.T) {
	t.Parallel()
	for _, cloud := range []bool{false, true} {
		subtestInWorld(t, fmt.Sprint("CloudEvents ", cloud), func(t *testing.T) {
			secret := filepath.Join(t.TempDir(), "secret")
			must(t, os.WriteFile(secret, []byte("hush\n"), 0o600))
			all := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true, cloudEvents: cloud,
				extra: fmt.Sprintf("webhook: {secretFile: %q}\n", secret)}, spec{name: "gd-a", group: "hq/gd"})
			hq, began := all["hq-a"], time.Now()
			hq.faulty.SetProject("team", harbortest.Project{})
			all["gd-a"].waitServes("team/app:1", hq.push("team/app:1", image(1<<10, 2)))
			if took, pulls := time.Since(began), hq.faulty.Pulls(); took > 3*time.Second || pulls > 0 {
				t.Errorf("it took %s, and %d reads count as pulls", took, pulls)
			}
		})
	}
}
