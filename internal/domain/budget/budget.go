// Package budget computes the bandwidth limit of a link at a given time. A link is the connection between a
// group and its parent, and a budget is a weekly schedule of limits for the links of some groups.
//
// All rates are in bits per second, and the rate 0 stops all content. The package never reads a clock.
package budget

import (
	"sync"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Unlimited is the rate of a link without a limit.
const Unlimited int64 = -1

const (
	// everyDay is the value of RatePeriod.Days that has the bits of all seven days.
	everyDay = 1<<7 - 1
	// scheduleHorizon is how far Schedule.Next searches for a change of the rate. It covers two weeks, because
	// daylight saving time can skip a period in one week, but not in two.
	scheduleHorizon = 15 * 24 * time.Hour
)

// Lower returns the stricter of two rates. A negative rate means Unlimited.
func Lower(a, b int64) int64 {
	switch {
	case a < 0 && b < 0:
		return Unlimited
	case a < 0:
		return b
	case b < 0:
		return a
	}
	return min(a, b)
}

// Selects reports whether a budget applies to the group with the given path and labels. The group must have
// all labels that the budget asks for, and match one of the budget's patterns if it has any.
func Selects(b *catalogv1.Budget, group string, labels map[string]string) bool {
	for key, want := range b.GetMatchLabels() {
		if value, ok := labels[key]; !ok || value != want {
			return false
		}
	}
	return len(b.GetGroups()) == 0 || catalog.MatchPatterns(b.GetGroups(), nil /* exclude */, group)
}

// For returns the first budget that selects the group with the given path and labels, or nil if there is none.
func For(budgets []*catalogv1.Budget, group string, labels map[string]string) *catalogv1.Budget {
	for _, b := range budgets {
		if Selects(b, group, labels) {
			return b
		}
	}
	return nil
}

// Schedule is the rate of a link over time. The zero value has no limit.
type Schedule struct {
	// Periods are tried in order, and the first that covers a time decides. Other times have no limit.
	Periods []*catalogv1.RatePeriod
	// Zone is the time zone of the periods. If it is nil, they are in UTC.
	Zone *time.Location
	// Override replaces the periods until it ends. It may be nil.
	Override *catalogv1.RateOverride
}

// Always returns the schedule of a rate that never changes.
func Always(rate int64) Schedule {
	return Schedule{Periods: []*catalogv1.RatePeriod{{Days: everyDay, To: minutesPerDay, Rate: rate}}}
}

// zoneOf returns the time zone of a budget, or UTC if this version does not know the zone. Headquarters
// refuses a budget whose zone it does not know itself.
func zoneOf(b *catalogv1.Budget) *time.Location {
	if zone, ok := zoneCache.Load(b.GetTimezone()); ok {
		return zone.(*time.Location)
	}

	zone, err := time.LoadLocation(b.GetTimezone())
	if err != nil {
		return time.UTC
	}
	zoneCache.Store(b.GetTimezone(), zone)
	return zone
}

// zoneCache maps the name of a time zone to its *time.Location, since loading a zone reads a file.
var zoneCache sync.Map

const minutesPerDay = 24 * 60

// localTime returns t in the zone of the schedule, and the minute of the day in that zone.
func (s Schedule) localTime(t time.Time) (_ time.Time, minute uint32) {
	t = t.UTC()
	if s.Zone != nil {
		t = t.In(s.Zone)
	}
	return t, uint32(t.Hour()*60 + t.Minute())
}

// IsOverridden reports whether the override applies at time t.
func (s Schedule) IsOverridden(t time.Time) bool {
	return s.Override != nil && t.Before(s.Override.GetUntil().AsTime())
}

// At returns the rate at time t. Periods follow the local wall clock, also when daylight saving time shifts
// it. Any negative rate is returned as Unlimited.
func (s Schedule) At(t time.Time) int64 {
	if s.IsOverridden(t) {
		return max(s.Override.GetRate(), Unlimited)
	}

	t, minute := s.localTime(t)
	for _, p := range s.Periods {
		if periodCovers(p, t.Weekday(), minute) {
			return max(p.GetRate(), Unlimited)
		}
	}
	return Unlimited
}

// periodCovers reports whether a period includes the given minute of a weekday.
func periodCovers(p *catalogv1.RatePeriod, day time.Weekday, minute uint32) bool {
	// Days has one bit for each weekday, with Sunday as the lowest bit.
	today := uint32(1) << day
	yesterday := uint32(1) << ((day + 6) % 7)
	beganToday := p.GetDays()&today != 0 && minute >= p.GetFrom()
	beganYesterday := p.GetDays()&yesterday != 0
	isBeforeEnd := minute < p.GetTo()

	// A period that runs past midnight belongs to the day on which it begins.
	isOvernight := p.GetTo() <= p.GetFrom()
	if isOvernight {
		return beganToday || (beganYesterday && isBeforeEnd)
	}
	return beganToday && isBeforeEnd
}

// Next returns the first time after t at which the rate changes, or the zero time if it never changes.
func (s Schedule) Next(t time.Time) time.Time {
	rate := s.At(t)
	if s.IsOverridden(t) {
		// The rate can't change before the override ends, so the search begins there.
		t = s.Override.GetUntil().AsTime()
		if s.At(t) != rate {
			return t
		}
	}

	end := t.Add(scheduleHorizon)
	for t.Before(end) {
		t = s.nextBoundary(t)
		if s.At(t) != rate {
			return t
		}
	}
	return time.Time{}
}

// nextBoundary returns the first time after t at which the rate can change: a period or a day begins or ends,
// or the offset of the time zone changes.
func (s Schedule) nextBoundary(t time.Time) time.Time {
	t, minute := s.localTime(t)

	nextMinute := uint32(minutesPerDay)
	for _, p := range s.Periods {
		for _, m := range []uint32{p.GetFrom(), p.GetTo()} {
			if m > minute {
				nextMinute = min(nextMinute, m)
			}
		}
	}

	boundary := t.Truncate(time.Minute).Add(time.Duration(nextMinute-minute) * time.Minute)
	// zoneEnd is when the zone's current offset ends, or the zero time if it never does.
	if _, zoneEnd := t.ZoneBounds(); zoneEnd.After(t) && zoneEnd.Before(boundary) {
		return zoneEnd
	}
	return boundary
}

// Series holds the schedules of several links that content crosses one after the other. Its rate is the lowest
// of their rates.
type Series []Schedule

// At returns the lowest rate of the schedules at time t.
func (s Series) At(t time.Time) int64 {
	rate := Unlimited
	for _, schedule := range s {
		rate = Lower(rate, schedule.At(t))
	}
	return rate
}

// Next returns the first time after t at which the lowest rate changes, or the zero time if it never changes.
func (s Series) Next(t time.Time) time.Time {
	rate := s.At(t)
	end := t.Add(seriesHorizon)
	for t.Before(end) {
		next := end
		for _, schedule := range s {
			if change := schedule.Next(t); !change.IsZero() && change.Before(next) {
				next = change
			}
		}

		t = next
		if s.At(t) != rate {
			return t
		}
	}
	return time.Time{}
}

// seriesHorizon is how far Series.Next searches for a change of the rate. It includes the longest override,
// since the periods apply only after an override has ended.
const seriesHorizon = catalog.MaxRateOverride + scheduleHorizon

// StoppedDuration returns for how long the rate is 0 between from and to. It considers at most the last year
// before to.
func (s Series) StoppedDuration(from, to time.Time) (sum time.Duration) {
	if yearAgo := to.AddDate(-1, 0, 0); from.Before(yearAgo) {
		from = yearAgo
	}

	for from.Before(to) {
		next := s.Next(from)
		if next.IsZero() || next.After(to) {
			next = to
		}
		if s.At(from) == 0 {
			sum += next.Sub(from)
		}
		from = next
	}
	return sum
}

// FinishTime returns when a transfer of the given bytes ends if it begins at t. capacity is the highest rate
// that the links can carry, or 0 if that is unknown. known is false if the transfer takes more than a
// year, or if it reaches a time without a limit while the capacity is unknown.
func (s Series) FinishTime(t time.Time, bytes, capacity int64) (_ time.Time, known bool) {
	if capacity <= 0 {
		capacity = Unlimited
	}

	bits := float64(bytes) * 8
	end := t.AddDate(1, 0, 0)

	// Each round covers one span of time with a constant rate.
	for bits > 0 {
		rate := Lower(s.At(t), capacity)
		if rate == Unlimited || !t.Before(end) {
			return time.Time{}, false
		}
		next := s.Next(t)
		if next.IsZero() {
			next = end
		}
		spanSeconds := next.Sub(t).Seconds()

		// If the rate is 0, seconds is infinite, so the transfer continues in the next span.
		if seconds := bits / float64(rate); seconds <= spanSeconds {
			return t.Add(time.Duration(seconds * float64(time.Second))), true
		}
		bits -= float64(rate) * spanSeconds
		t = next
	}
	return t, true
}
