package web_test

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/web"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

func (f *fabric) Links(context.Context, *adminv1.LinksRequest) (*adminv1.LinksResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.linkCalls++
	return f.links, f.fails
}

// someLinks has a busy link with a day of samples, an idle one, and one that is not known.
func someLinks() *adminv1.LinksResponse {
	now := time.Now()
	in := func(d time.Duration) *timestamppb.Timestamp { return timestamppb.New(now.Add(d)) }
	office := &adminv1.LinkBudget{Name: "office", Rate: 2e6, NextChange: in(3 * time.Hour), NextRate: -1, UrgentExceeds: true}
	busy := &adminv1.Link{
		Group: "hq/gd", Parent: "hq", Carrier: "gd-a", Rate: 1_970_000, Capacity: 9_400_000, Budget: office, Children: office,
		BytesToday: 7 << 30, BytesMonth: 131 << 30, SavedToday: 41 << 30, SavedMonth: 900 << 30,
		Timezone: "Asia/Shanghai", Backlog: []*adminv1.LinkBacklog{
			{Priority: transferv1.Priority_PRIORITY_URGENT, Refs: 1, Bytes: 20 << 20, DoneAt: in(18 * time.Second)},
			{Priority: transferv1.Priority_PRIORITY_BACKLOG, Refs: 214, Bytes: 10 << 30, DoneAt: in(5 * time.Hour)},
		},
	}
	for i := range int64(96) {
		x := &adminv1.LinkSample{Start: in(time.Duration(i-96) * 15 * time.Minute), Bytes: (i * 7 % 10) * 25e6, Budget: 2e6}
		if i >= 12 && i < 64 {
			x.Bytes, x.Budget = max(0, 36-i)*44e6, -1
		}
		busy.Day = append(busy.Day, x)
	}
	closed := &adminv1.LinkBudget{NextChange: in(time.Hour), NextRate: 2e6, Override: &catalogv1.RateOverride{Until: in(time.Hour), By: "chen"}}
	return &adminv1.LinksResponse{AsOf: in(0), Absent: []*adminv1.Absent{{Group: "hq/gd", Site: "gd-b", Reason: "connection refused"}},
		Links: []*adminv1.Link{
			{Group: "hq", Children: &adminv1.LinkBudget{Rate: 100e6}}, busy,
			{Group: "hq/gd/sz", Parent: "hq/gd", Rate: 412, BytesToday: 3 << 20, BytesMonth: 2 << 30, Budget: closed},
			{Group: "hq/hn", Parent: "hq", Budget: office, Unknown: "its agent is too old; upgrade it"},
		}}
}

// TestLinks_AskedRarely: three open pages ask for the links twice a minute in all.
func TestLinks_AskedRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFabric()
		f.links = someLinks()
		s, err := web.New(web.Config{Fabric: f})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		go func() { _ = s.Run(ctx) }()
		synctest.Wait()
		pages := []*httptest.ResponseRecorder{httptest.NewRecorder(), httptest.NewRecorder(), httptest.NewRecorder()}
		for _, w := range pages {
			go s.ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "/api/v1/watch?feed=links", nil))
		}
		time.Sleep(5 * time.Minute)
		cancel()
		synctest.Wait()
		if f.linkCalls != 10 {
			t.Errorf("the links were asked for %d times in five minutes, want 10", f.linkCalls)
		}
		for _, w := range pages {
			if got := w.Body.String(); !strings.Contains(got, `"l/hq/gd/sz":{"group":"hq/gd/sz"`) {
				t.Errorf("a page got %.300s", got)
			}
		}
	})
}
