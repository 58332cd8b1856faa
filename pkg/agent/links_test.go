package agent

import (
	"fmt"
	"math"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/view"
)

// TestLinkFigures: the backlog of a group has each blob once, in its class. The bytes are those of the network, also
// after a change of the carrier and a restart.
func TestLinkFigures(t *testing.T) { inWorld(t, testLinkFigures) }

func testLinkFigures(t *testing.T) {
	const limit = "limits: {download: 2Mbps}\n"
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", extra: limit},
		spec{name: "gd-b", group: "hq/gd", extra: limit}, spec{name: "gd-w", group: "hq/gd", extra: witness},
		spec{name: "sz-a", group: "hq/gd/sz"})
	hq, sz := sites["hq-a"], sites["sz-a"]
	wire, below := hq.world.Link("hq", "hq/gd"), hq.world.Link("hq/gd", "hq/gd/sz")
	wire.Shape(world.Mbit, 10*time.Millisecond)
	links := func(group string) []*adminv1.Link {
		t.Helper()
		r, err := hq.admin.Links(t.Context(), &adminv1.LinksRequest{Group: group, Day: true})
		must(t, err)
		return r.GetLinks()
	}
	near := func(what string, got, want int64, tolerance float64) {
		t.Helper()
		if math.Abs(float64(got-want)) > tolerance*float64(want) {
			t.Errorf("%s: %d, want about %d", what, got, want)
		}
	}

	// The first image arrives late, as backlog, and the second one as a push.
	hq.waitSiteState("sz-a", "synced")
	_, err := hq.admin.SetBudgets(t.Context(), &adminv1.SetBudgetsRequest{Budgets: []*catalogv1.Budget{{
		Name: "office", Groups: []string{"hq/gd"}, Timezone: "Asia/Shanghai",
		Link: []*catalogv1.RatePeriod{{Days: 127, From: 8 * 60, To: 19 * 60, Rate: 5e6}}, // the test begins at 8:00 there
	}}})
	must(t, err)
	time.Sleep(5 * time.Second) // until headquarters has stored the city, and not only heard of it
	wire.Cut()
	old := hq.push("app:old", image(2*mib, 1))
	time.Sleep(35 * time.Second)
	if got := links(""); len(got) != 3 || got[1].GetBudget().GetRate() != 5e6 ||
		got[1].GetBudget().GetNextChange().AsTime().Hour() != 19-8 ||
		got[1].GetUnknown() == "" || got[2].GetUnknown() != "hq/gd: "+got[1].GetUnknown() {
		t.Errorf("while the link is cut, the links are %v", got)
	}
	wire.Heal()
	hq.waitRefStatus("app:old", "gd-a", inState("delivering"))
	fresh := hq.push("app:new", image(2*mib, 1))
	time.Sleep(12 * time.Second)
	gd := links("hq/gd")[0]
	classes := gd.GetBacklog()
	if len(classes) != 2 || classes[0].GetPriority() != transferv1.Priority_PRIORITY_PUSH || classes[0].GetRefs() != 1 ||
		classes[1].GetPriority() != transferv1.Priority_PRIORITY_BACKLOG || gd.GetBudget().GetRate() != 2e6 {
		t.Fatalf("the backlog is %v, and the budget %v", classes, gd.GetBudget())
	}
	if gd.GetBudget().GetName() != "office" || gd.GetTimezone() != "Asia/Shanghai" {
		t.Errorf("the budget is %v, in the zone %s", gd.GetBudget(), gd.GetTimezone())
	}
	left := classes[0].GetBytes() + classes[1].GetBytes()
	near("the backlog", left, 4*mib-wire.Forward.Bytes(), 0.4) // the spool counts whole pieces
	near("the rate", gd.GetRate(), 1e6, 0.2)
	if classes[1].GetDoneAt() == nil {
		t.Errorf("the backlog has no estimate: %v", classes)
	}
	carrier := sites[gd.GetCarrier()]
	if n, _ := carrier.metric(`fanout_link_backlog_bytes{class="backlog"}`); n == 0 {
		t.Error("the carrier's metric has no backlog")
	}
	hq.waitDeliveredEverywhere("app:old", old)
	hq.waitDeliveredEverywhere("app:new", fresh)

	carrier.kill()
	sz.waitServes("app:3", hq.push("app:3", image(mib/2, 1)))
	carrier.start()
	eventually(t, "all members answer", func() error {
		doc, err := getDocument[view.Links](hq, "links")
		if len(doc.Absent) > 0 {
			return fmt.Errorf("%v", doc.Absent)
		}
		return err
	})
	_, err = hq.admin.OverrideRate(t.Context(), &adminv1.OverrideRateRequest{Group: "hq/gd/sz",
		Override: &catalogv1.RateOverride{Until: timestamppb.New(time.Now().Add(time.Hour)), Reason: "a video call"}})
	must(t, err)
	got := links("hq/gd/")
	if b := got[1].GetBudget(); b.GetOverride().GetReason() != "a video call" || b.GetRate() != 0 || b.GetNextRate() >= 0 {
		t.Errorf("with an override, the city's budget is %v", b)
	}
	var received int64
	for _, x := range got[0].GetDay() {
		received += x.GetBytes()
	}
	near("the bytes of the last day", received, wire.Forward.Bytes(), 0.005)
	near("the bytes of the month", got[0].GetBytesMonth(), wire.Forward.Bytes()+wire.Back.Bytes(), 0.005)
	near("the bytes of the city", got[1].GetBytesToday(), below.Forward.Bytes()+below.Back.Bytes(), 0.005)
	if len(got[1].GetDay()) > 0 {
		t.Error("the city has sent samples, although they were not asked for")
	}
}

// TestLinkEstimate: the estimate of a city follows the budget of its province, as far as the province lacks the content.
func TestLinkEstimate(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"},
			spec{name: "sz", group: "hq/gd/sz", extra: "limits: {download: 100Mbps}\n"})
		hq := sites["hq"]
		hq.waitSiteState("sz", "synced")
		hq.applyBudget("{groups: [hq/gd], link: [{rate: 100kbps}]}", sites["gd"])
		hq.push("app:1", image(mib, 1))
		time.Sleep(5 * time.Second)
		for _, top := range []string{"", "hq/gd/sz"} {
			r, err := hq.admin.Links(t.Context(), &adminv1.LinksRequest{Group: top})
			must(t, err)
			city := r.GetLinks()[len(r.GetLinks())-1]
			if len(city.GetBacklog()) != 1 {
				t.Fatalf("the city's link is %v", city)
			}
			if eta := time.Until(city.GetBacklog()[0].GetDoneAt().AsTime()).Seconds(); eta < 70 || eta > 90 {
				t.Errorf("the estimate below %q is %.0f s, want about 80", top, eta)
			}
		}
	})
}
