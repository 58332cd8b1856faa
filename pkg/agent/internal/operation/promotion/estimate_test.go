package promotion

import (
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestEstimate: the slowest link of the route counts. If the rate of one is unknown, the time is unknown.
func TestEstimate(t *testing.T) {
	sites := []*adminv1.PreflightSite{
		{Site: "a", Group: "hq/gd", BytesMissing: 1000}, {Site: "b", Group: "hq/gd", BytesMissing: 2000},
		{Site: "c", Group: "hq/gd/sz", BytesMissing: 1000}, {Site: "d", Group: "hq/gd/fs", BytesMissing: 0},
		{Site: "g", Group: "hq/gx", BytesMissing: 1000}, {Site: "h", Group: "hq/gx", BytesMissing: 0},
		{Site: "i", Group: "hq/gx/nn", BytesMissing: 1000}, // its province has the content
		{Site: "e", Group: "hq/hn", BytesMissing: 10}, {Site: "f", Group: "hq/hn/cs", BytesMissing: 10},
	}
	var ready []*adminv1.ReadyResponse
	for _, rate := range []int64{10, 0, 100, 0, 10, 0, 100, 0, 10} {
		ready = append(ready, &adminv1.ReadyResponse{Rate: rate})
	}
	ready[6].ExpectedSaving, ready[7] = 500, nil
	estimateTransferTimes(nil, sites, ready, budgets.NewLimits(catalog.New().Snapshot(), "hq", nil), time.Now())
	for i, want := range []float64{100, 200, 100, 0, 100, 0, 5, -1, -1} {
		if got := sites[i].GetSeconds(); got != want {
			t.Errorf("%s: %v, want %v", sites[i].GetSite(), got, want)
		}
	}
}
