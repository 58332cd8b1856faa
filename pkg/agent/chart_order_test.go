package agent

import (
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

func TestChart_WaitsForItsImage(t *testing.T) { inWorld(t, testChartWaitsForItsImage) }

func testChartWaitsForItsImage(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "sz", group: "hq/sz"})
	hq, sz := sites["hq"], sites["sz"]
	hq.throttleLink("hq", "sz")
	pushChart := func(ref string) string {
		time.Sleep(time.Second)
		return hq.push(ref, registrytest.NewArtifact("application/vnd.cncf.helm.config.v1+json", ref, nil))
	}

	// The wait counts from the site's return.
	sz.stop()
	web := hq.push("shop/web:1", image(6*mib, 1))
	chart, other := pushChart("shop/charts/web:1"), pushChart("tools/chart:1")
	time.Sleep(40 * time.Minute)
	sz.start()
	sz.waitServes("tools/chart:1", other)
	time.Sleep(10 * time.Second)
	must(t, sz.checkGone("shop/charts/web:1"))
	hq.requireWhy("shop/charts/web:1", "sz", "waits for the image shop/web:1")
	sz.waitServes("shop/web:1", web)
	arrived := time.Now()
	sz.waitServes("shop/charts/web:1", chart)
	if took := time.Since(arrived); took > time.Second {
		t.Errorf("the chart came %s after its image", took)
	}

	// An image that makes no progress holds up nothing.
	hq.push("shop/web:2", image(6*mib, 1))
	chart = pushChart("shop/charts/web:2")
	time.Sleep(20 * time.Second)
	must(t, sz.checkGone("shop/charts/web:2"))
	hq.linkTo(sz).Cut()
	time.Sleep(5 * time.Minute)
	sz.waitServes("shop/charts/web:2", chart)
}

// The image needs almost an hour. Urgent and promoted charts do not wait for it, and a pushed one waits half an hour.
func TestChart_WaitIsBounded(t *testing.T) { inWorld(t, testChartWaitIsBounded) }

func testChartWaitIsBounded(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "sz", group: "hq/sz", extra: "limits: {download: 100kbps}\n"})
	hq, sz := sites["hq"], sites["sz"]
	hq.push("shop/web:1", image(40*mib, 1))
	time.Sleep(time.Second)
	charts := map[string]string{}
	for _, ref := range []string{"shop/pushed:1", "shop/urgent:1"} {
		charts[ref] = hq.push(ref, registrytest.NewArtifact("application/vnd.cncf.flux.config.v1+json", ref, nil))
	}
	_, err := hq.publish(&adminv1.PublishRequest{Ref: "shop/urgent:1", Urgent: true})
	must(t, err)
	hq.promote("shop/urgent:1", "live", everyGroup)
	time.Sleep(25 * time.Minute)
	must(t, sz.pull(t.Context(), "shop/urgent", "1"))
	must(t, sz.pull(t.Context(), "shop/urgent", "live"))
	must(t, sz.checkGone("shop/pushed:1"))
	time.Sleep(6 * time.Minute)
	sz.waitServes("shop/pushed:1", charts["shop/pushed:1"])
	must(t, sz.checkGone("shop/web:1"))
}
