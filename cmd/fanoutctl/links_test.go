package main

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

func (f *fake) Links(_ context.Context, req *adminv1.LinksRequest) (*adminv1.LinksResponse, error) {
	if f.links == nil {
		return nil, unimplemented()
	}
	return f.links(req), nil
}

func someLinks(req *adminv1.LinksRequest) *adminv1.LinksResponse {
	in := func(d time.Duration) *timestamppb.Timestamp {
		return timestamppb.New(time.Date(2026, 11, 24, 8, 0, 0, 0, time.UTC).Add(d))
	}
	office := &adminv1.LinkBudget{Name: "office", Rate: 2e6, NextChange: in(3 * time.Hour), NextRate: -1, UrgentExceeds: true}
	gd := &adminv1.Link{
		Group: "hq/gd", Parent: "hq", Carrier: "gd-a", Rate: 1_968_700, Capacity: 9_400_000, Budget: office,
		BytesToday: 7 << 30, BytesMonth: 131 << 30, Timezone: "Asia/Shanghai", Backlog: []*adminv1.LinkBacklog{
			{Priority: transferv1.Priority_PRIORITY_URGENT, Refs: 1, Bytes: 20 << 20, DoneAt: in(18 * time.Second)},
			{Priority: transferv1.Priority_PRIORITY_BACKLOG, Refs: 214, Bytes: 10 << 30, DoneAt: in(5 * time.Hour)},
		},
	}
	sz := &adminv1.Link{Group: "hq/gd/sz", Parent: "hq/gd", Rate: 412, BytesToday: 3 << 20, BytesMonth: 2 << 30,
		Budget: &adminv1.LinkBudget{NextChange: in(time.Hour), NextRate: 2e6, Override: &catalogv1.RateOverride{Until: in(time.Hour)}}}
	if req.GetGroup() == "hq/gd" && req.GetDay() {
		for i := range int64(96) {
			gd.Day = append(gd.Day, &adminv1.LinkSample{Bytes: i << 20})
		}
		return &adminv1.LinksResponse{AsOf: in(0), Links: []*adminv1.Link{gd, sz}}
	}
	return &adminv1.LinksResponse{AsOf: in(0),
		Links: []*adminv1.Link{
			{Group: "hq", Children: &adminv1.LinkBudget{Name: "uplink", Rate: 100e6}}, gd, sz,
			{Group: "hq/hn", Parent: "hq", Budget: office, Unknown: "not attached here"},
		},
		Absent: []*adminv1.Absent{{Group: "hq/gd", Site: "gd-b", Reason: "it hangs"}, {Group: "hq/hn", Reason: "not attached here"}},
	}
}

func TestLinksCommand(t *testing.T) {
	server := onSocket(t, &fake{links: someLinks})
	for command, want := range map[string]string{
		"links": `
GROUP         RATE  BUDGET             NEXT                BACKLOG    ETA    TODAY    MONTH  NOTE
hq/gd     1.97Mbps  2Mbps              unlimited in 3h00m   10 GiB  5h00m  7.0 GiB  131 GiB  urgent 20 MiB, backlog 10 GiB
hq/gd/sz    412bps  closed (override)  2Mbps in 1h00m          0 B         3.0 MiB  2.0 GiB
hq/hn               2Mbps              unlimited in 3h00m                                    not attached here

All children of hq together: 100Mbps (uplink)
gd-b did not respond, so bytes are missing above: it hangs
`,
		"links hq/gd": `
Link:       hq → hq/gd
Carrier:    gd-a
Rate:       1.97Mbps
Capacity:   9.4Mbps, when it was last full
Budget:     2Mbps (office), then unlimited in 3h00m
            urgent content may exceed the budget
Used:       7.0 GiB today, 131 GiB this month (Asia/Shanghai)
Last day:   ▁▁▁▂▂▂▂▃▃▃▄▄▄▅▅▅▅▆▆▆▇▇▇█ 4.5 GiB received

CLASS    REFS  BYTES LEFT    ETA
urgent      1      20 MiB    18s
backlog   214      10 GiB  5h00m

GROUP       RATE  BUDGET             NEXT            BACKLOG    TODAY    MONTH
hq/gd/sz  412bps  closed (override)  2Mbps in 1h00m      0 B  3.0 MiB  2.0 GiB
`,
	} {
		r := runCtl(t, append([]string{"--server", server}, strings.Fields(command)...)...)
		if d := cmp.Diff(want[1:], r.out); d != "" || r.code != 0 {
			t.Errorf("%s: exit code %d (-want +got):\n%s", command, r.code, d)
		}
	}
	r := runCtl(t, "--server", server, "links", "-o", "json")
	for _, want := range []string{
		`"bitsPerSecond":1968700`, `"next":{"at":"2026-11-24T11:00:00Z","bitsPerSecond":null}`, `"class":"urgent"`,
	} {
		if !strings.Contains(strings.Join(strings.Fields(r.out), ""), want) {
			t.Errorf("the JSON lacks %s:\n%s", want, r.out)
		}
	}
}
