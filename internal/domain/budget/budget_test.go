package budget_test

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/domain/budget"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	weekdays = 0b0111110
	saturday = 0b1000000
	sunday   = 0b0000001
)

var office = &catalogv1.Budget{Timezone: "Europe/Berlin", Link: []*catalogv1.RatePeriod{
	{Days: weekdays, From: 8 * 60, To: 19 * 60, Rate: 2e6},
	{Days: saturday, From: 22 * 60, To: 2*60 + 30, Rate: 0},
	{Days: sunday, From: 0, To: 24 * 60, Rate: 8e6},
}}

// link returns the schedule that the budget office gives to a link.
func link(override *catalogv1.RateOverride) budget.Schedule {
	return budget.Of([]*catalogv1.Budget{office}, "hq/p", nil, override).Link
}

func at(t *testing.T, text string) time.Time {
	t.Helper()
	parsed, err := time.Parse(time.RFC3339, text)
	if err != nil {
		t.Fatal(err)
	}
	return parsed
}

// Next names exactly the minutes at which At changes, in the weeks in which the clock changes.
func TestNext(t *testing.T) {
	for _, from := range []string{"2027-03-24T00:00:00Z", "2027-10-27T00:00:00Z"} {
		now := at(t, from)
		s := link(&catalogv1.RateOverride{Rate: 2e6, Until: timestamppb.New(now.Add(10 * time.Hour))})
		changes := 0
		for end, next := now.AddDate(0, 0, 8), s.Next(now); now.Before(end); {
			was := s.At(now)
			now = now.Add(time.Minute)
			if changed := s.At(now) != was; changed != now.Equal(next) {
				t.Fatalf("at %s the rate goes from %d to %d, and the next change was announced for %s", now, was, s.At(now), next)
			} else if changed {
				next, changes = s.Next(now), changes+1
			}
		}
		if changes < 14 {
			t.Errorf("%d changes in the week from %s", changes, from)
		}
	}
	if next := (budget.Schedule{}).Next(at(t, "2027-01-01T00:00:00Z")); !next.IsZero() {
		t.Errorf("a schedule without periods changes at %s", next)
	}
}

func TestAt(t *testing.T) {
	for when, want := range map[string]int64{
		"2027-03-26T08:00:00+01:00": 2e6,
		"2027-03-26T19:00:00+01:00": budget.Unlimited,
		"2027-03-28T01:59:00+01:00": 0,
		"2027-03-28T03:00:00+02:00": 8e6, // 2:30 does not exist
		"2027-03-29T07:59:00+02:00": budget.Unlimited,
		"2027-03-29T08:00:00+02:00": 2e6,
	} {
		if got := link(nil).At(at(t, when)); got != want {
			t.Errorf("%s: %d, want %d", when, got, want)
		}
	}
}

func TestFinish(t *testing.T) {
	s, evening := budget.Series{link(nil)}, at(t, "2027-03-26T18:00:00+01:00")
	const hourAt2Mbit = 2e6 / 8 * 3600
	if got, ok := s.FinishTime(evening, 6*hourAt2Mbit, 10e6); !ok || !got.Equal(evening.Add(2*time.Hour)) {
		t.Errorf("one hour at 2 Mbit/s and one at 10 end at %s, %v", got, ok)
	}
	if _, ok := s.FinishTime(evening, 6*hourAt2Mbit, 0); ok {
		t.Error("an estimate needs the capacity when the limit ends")
	}
	closed := budget.Series{budget.Always(0)}
	if _, ok := closed.FinishTime(evening, 1, 10e6); ok {
		t.Error("content crosses a link that is always stopped")
	}
}

func TestFor(t *testing.T) {
	budgets := []*catalogv1.Budget{
		{Name: "thin", Groups: []string{"hq/*/*"}, MatchLabels: map[string]string{"link": "thin"}},
		{Name: "cities", Groups: []string{"hq/*/*"}},
	}
	thin := map[string]string{"link": "thin"}
	if a, b, c := budget.For(budgets, "hq/p/c", thin), budget.For(budgets, "hq/p/c", nil), budget.For(budgets, "hq/p", thin); a != budgets[0] || b != budgets[1] || c != nil {
		t.Errorf("got %v, %v and %v", a, b, c)
	}
}

// TestSeries: content passes only while all links let it.
func TestSeries(t *testing.T) {
	stop := func(from, to uint32) budget.Schedule {
		return budget.Schedule{Periods: []*catalogv1.RatePeriod{{Days: 127, From: from * 60, To: to * 60}}}
	}
	at := func(hour int) time.Time { return time.Date(2026, 3, 2, hour, 0, 0, 0, time.UTC) }
	s := budget.Series{stop(8, 12), stop(11, 19)}
	if got := s.Next(at(9)); !got.Equal(at(19)) {
		t.Errorf("the stop ends at %v", got)
	}
	if got := s.StoppedDuration(at(0), at(24+10)); got != 13*time.Hour {
		t.Errorf("it is stopped for %v", got)
	}
	if got, ok := s.FinishTime(at(7), 2*3600, 8); !ok || !got.Equal(at(20)) {
		t.Errorf("two hours of content arrive at %v", got)
	}
	if got := (budget.Series{stop(8, 20), stop(20, 8)}).Next(at(9)); !got.IsZero() {
		t.Errorf("a stop without a gap ends at %v", got)
	}
}
