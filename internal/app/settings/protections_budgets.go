package settings

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
)

// compareBudgets reports the bandwidth limits that each group loses.
func (l *lossReport) compareBudgets(before, after []*catalogv1.Budget) {
	for _, g := range l.groups {
		// Temporary overrides are no settings, so none is passed.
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
func scheduleLoss(oldSchedule, newSchedule budget.Schedule, links string) (loss string) {
	start := time.Date(2026, time.January, 5, 0, 0, 0, 0, time.UTC) // any week in which no clock changes
	end := start.AddDate(0, 0, 7)
	when := ""
	// If the new rate varies, the loss may apply to only a part of the week, and the text says so.
	newRateVaries := !newSchedule.Next(start).IsZero()
	if newRateVaries {
		when = " at some times of the week"
	}

	// Compare the rates at each time of the week at which either schedule changes. Next returns the zero time
	// if a schedule never changes.
	for _, s := range []budget.Schedule{oldSchedule, newSchedule} {
		for t := start; !t.IsZero() && t.Before(end); t = s.Next(t) {
			oldRate := oldSchedule.At(t)
			newRate := newSchedule.At(t)
			switch {
			case oldRate == 0 && newRate != 0:
				return "shuts " + links + when + "; content that waits is sent"
			case oldRate != budget.Unlimited && newRate == budget.Unlimited:
				loss = "limits " + links + when + "; content is sent at full speed"
			}
		}
	}
	return loss
}
