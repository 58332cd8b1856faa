package status

import (
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
)

func TestFinish(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 11, 24, 9, 0, 0, 0, time.UTC)
	untilNoon := func(bits int64) budget.Series {
		return budget.Series{{Zone: time.UTC, Periods: []*catalogv1.RatePeriod{{Days: 127, From: 8 * 60, To: 12 * 60, Rate: bits}}}}
	}
	const unknown = -1
	for _, c := range []struct {
		name  string
		links []Link
		want  time.Duration
	}{
		{"nothing to fetch", []Link{{}}, 0},
		{"never measured", []Link{{Bytes: 100}}, unknown},
		{"its capacity", []Link{{Bytes: 100, Capacity: 10}}, 10 * time.Second},
		{"what flows now", []Link{{Bytes: 100, Capacity: 10, Rate: 5}}, 20 * time.Second},
		{"the slowest link", []Link{{Bytes: 100, Capacity: 10}, {Bytes: 50, Capacity: 1}}, 50 * time.Second},
		{"a link above was never measured", []Link{{Bytes: 100, Capacity: 10}, {Bytes: 50}}, unknown},
		{"a budget is slower", []Link{{Bytes: 100, Capacity: 10, Limits: untilNoon(8)}}, 100 * time.Second},
		{"a stop, then the capacity", []Link{{Bytes: 3600, Capacity: 1, Limits: untilNoon(0)}}, 4 * time.Hour},
		{"a stop above links that were never measured", []Link{{Bytes: 100}, {Bytes: 100, Limits: untilNoon(0)}}, 3 * time.Hour},
		{"the rate shows only the budget", []Link{{Bytes: 1e6, Rate: 1, Limits: untilNoon(8)}}, 3 * time.Hour},
		{"stopped forever", []Link{{Bytes: 1, Capacity: 1, Limits: budget.Series{budget.Always(0)}}}, unknown},
	} {
		got := time.Duration(unknown)
		if end, known := Finish(now, c.links...); known {
			got = end.Sub(now).Round(time.Second)
		}
		if got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}
