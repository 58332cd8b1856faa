package settings

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
)

// compareBudgets reports the bandwidth limits that each group loses.
func (l *lossReport) compareBudgets(before, after []*catalogv1.Budget) {
	for _, g := range l.groups {
		// Find the budget that applies to the group. A temporary override is not part of the settings, so it is
		// left out.
		oldBudget := budget.Of(before, g.path, g.before.GetLabels(), nil /* override */)
		newBudget := budget.Of(after, g.path, g.after.GetLabels(), nil /* override */)

		if loss := scheduleLoss(oldBudget.Link, newBudget.Link, "the link"); loss != "" {
			l.addForGroup(g, "budget %s no longer %s", oldBudget.Name, loss)
		}
		if loss := scheduleLoss(oldBudget.Children, newBudget.Children, "the links to the children"); loss != "" {
			l.addForGroup(g, "budget %s no longer %s", oldBudget.Name, loss)
		}
		hadBudget := oldBudget.Name != ""
		if hadBudget && !oldBudget.UrgentExceeds && newBudget.UrgentExceeds {
			l.addForGroup(g, "budget %s no longer limits urgent images", oldBudget.Name)
		}
	}
}

// scheduleLoss describes a limit that oldSchedule has and newSchedule lacks, or returns "" if there is none. The
// result continues the sentence "budget X no longer ...". links names the links that the schedules apply to.
// There are two kinds of loss, and the first takes precedence:
//   - A link that was shut (rate 0) is open.
//   - A link that was limited is unlimited. A higher rate is still a limit, and so is no loss.
func scheduleLoss(oldSchedule, newSchedule budget.Schedule, links string) string {
	// The rates only need to be compared at the times at which either of them changes.
	var opens, becomesUnlimited bool
	for _, t := range append(periodStarts(oldSchedule), periodStarts(newSchedule)...) {
		oldRate := oldSchedule.At(t)
		newRate := newSchedule.At(t)
		if oldRate == 0 && newRate != 0 {
			opens = true
		}
		if oldRate != budget.Unlimited && newRate == budget.Unlimited {
			becomesUnlimited = true
		}
	}

	// If the new rate varies, the loss may apply to only a part of the week, and the text says so.
	when := ""
	newRateVaries := !newSchedule.Next(sampleWeekStart).IsZero()
	if newRateVaries {
		when = " at some times of the week"
	}

	switch {
	case opens:
		return "shuts " + links + when + "; content that waits is sent"
	case becomesUnlimited:
		return "limits " + links + when + "; content is sent at full speed"
	}
	return ""
}

// sampleWeekStart begins the week in which schedules are compared. A schedule repeats each week, so any week
// without a change of daylight saving time will do.
var sampleWeekStart = time.Date(2026, time.January, 5, 0, 0, 0, 0, time.UTC)

// periodStarts returns sampleWeekStart, and each time in that week at which the rate of a schedule changes.
func periodStarts(s budget.Schedule) (times []time.Time) {
	end := sampleWeekStart.AddDate(0, 0, 7)
	// Next returns the zero time if the rate never changes.
	for t := sampleWeekStart; !t.IsZero() && t.Before(end); t = s.Next(t) {
		times = append(times, t)
	}
	return times
}
