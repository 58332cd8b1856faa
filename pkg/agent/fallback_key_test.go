package agent

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
)

func TestFallbackKey(t *testing.T) { inWorld(t, testFallbackKey) }

func testFallbackKey(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"},
		spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "gz-a", group: "hq/gd/gz"})
	hq, province, city, exempt := all["hq-a"], all["gd-a"], all["sz-a"], all["gz-a"]
	hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
	hq.applyGroups(false, "{groups: [hq/gd/gz], fallback: false}", "{groups: ['**'], fallback: true}")
	hq.waitDescription("hq/gd/sz", "Fallback parents: "+hq.agent.Config.Fabric.Listen)

	province.kill()
	city.stop()
	city.start()
	city.waitAttachedTo("hq")
	city.waitServes("app/web:2", hq.push("app/web:2", image(2<<10, 1)))
	eventually(t, "status names the key", func() error {
		return checkContains(hq.status("").Text(view.Style{}), "affects hq/gd/gz;", "fallback: true")
	})
	must(t, exempt.checkGone("app/web:2"))

	province.start()
	city.waitAttachedTo("hq/gd")
	hq.applyGroups(false)
	time.Sleep(10 * time.Second)
	province.kill()
	time.Sleep(2 * time.Minute)
	if parent := city.agent.Node.Roster().Parent; parent != "" {
		t.Errorf("without the key, the city is attached to %s", parent)
	}
}
