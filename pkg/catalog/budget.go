package catalog

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// MaxRateOverride is the longest time for which a group can override its budget.
	MaxRateOverride = 7 * 24 * time.Hour
	// WaitsForBudget is the prefix of the reason that a rollout gives for a group whose transfer a budget has
	// stopped. The leader of headquarters reports that reason from feature level 5 (feature.Lifecycle) on.
	//
	// Below feature level 6, the machine relies on this text: it pauses the group's deadline while the reason
	// has this prefix.
	WaitsForBudget = "waits for a budget: "
	// MaxBudgetBytes is the maximum size of all budgets. They are stored in the access table, and must leave
	// room there for roles and revocations.
	MaxBudgetBytes = maxAccessBytes / 4
	// maxPeriods is the maximum number of periods in a schedule.
	maxPeriods = 64

	minutesPerDay = 24 * 60
	daysPerWeek   = 7
)

// setBudgets replaces the budgets, which limit the bandwidth of links. They are stored in the access table,
// since that is sent to all groups.
func (m *Machine) setBudgets(list []*catalogv1.Budget, actor string) *Refusal {
	// The list is wrapped in a message, so that it can be copied, compared and measured as a whole.
	next := proto.CloneOf(&catalogv1.SetBudgets{Budgets: list})
	switch {
	case m.level < feature.Lifecycle:
		return refuse(ErrUnknown, "a member of this group is too old for budgets: upgrade its agent")
	case !m.isHeadquarters:
		return refuse(ErrNotHeadquarters, "budgets are set at headquarters only")
	case proto.Equal(next, &catalogv1.SetBudgets{Budgets: m.access.GetBudgets()}):
		return refuse(ErrUnchanged, "these budgets already apply")
	case proto.Size(next) > MaxBudgetBytes:
		return refuse(ErrInvalid, "budgets of %d bytes, at most %d are kept: select groups by patterns or labels",
			proto.Size(next), MaxBudgetBytes)
	}

	seen := map[string]bool{}
	for _, b := range next.Budgets {
		if b.GetName() == "" || seen[b.Name] {
			return refuse(ErrInvalid, "budget %s: each budget needs a name of its own", quote(b.GetName()))
		}
		seen[b.Name] = true
		if err := validateBudget(b); err != nil {
			return err
		}
	}

	return m.changeAccess(actor, func(a *catalogv1.Access) { a.Budgets = next.Budgets })
}

// validateBudget checks a budget at headquarters. Other groups store budgets without a check, since their
// older members can't check them, and all members must decide alike.
func validateBudget(b *catalogv1.Budget) *Refusal {
	where := "budget " + quote(b.Name)
	if err := validateText(b.Name, b.Timezone); err != nil {
		return err
	}
	if err := validatePatterns(where, b.Groups); err != nil {
		return err
	}

	// A budget has two schedules: Link for the group's link to its parent, and Children for what the group sends
	// to the groups below it.
	if len(b.Link) > maxPeriods || len(b.Children) > maxPeriods {
		return refuse(ErrInvalid, "%s: a schedule has more than %d periods", where, maxPeriods)
	}
	for _, p := range slices.Concat(b.Link, b.Children) {
		// Days has one bit for each day of the week. From and To count the minutes since midnight.
		hasValidDays := p.GetDays() != 0 && p.Days < 1<<daysPerWeek
		if !hasValidDays || p.From >= minutesPerDay || p.To > minutesPerDay {
			return refuse(ErrInvalid, "%s: a period has no days, or times that are not in a day", where)
		}
	}
	return validateLabels(b.MatchLabels)
}

// setRateOverride replaces the budget of this group's link for a limited time. If override is nil, it ends the
// current override.
func (m *Machine) setRateOverride(override *catalogv1.RateOverride) *Refusal {
	switch {
	case m.level < feature.Lifecycle:
		return refuse(ErrUnknown, "a member of this group is too old for budgets: upgrade its agent")
	case m.isHeadquarters:
		return refuse(ErrFounded, "headquarters has no link to a parent")
	case override == nil && m.rateOverride == nil:
		return refuse(ErrUnchanged, "the budget is not overridden")
	case override == nil:
		m.rateOverride = nil
		return nil
	}

	if err := validateRateOverride(override); err != nil {
		return err
	}
	until := override.Until.AsTime()
	now := m.time()
	switch {
	case !until.After(now):
		return refuse(ErrInvalid, "an override until %s, which is past: it is %s", formatTime(until), formatTime(now))
	case until.Sub(now) > MaxRateOverride+time.Minute: // The caller's clock may be a little ahead.
		return refuse(ErrInvalid, "an override until %s: at most %d days are allowed; for longer, change the budget "+
			"at headquarters", formatTime(until), MaxRateOverride/(24*time.Hour))
	}

	m.rateOverride = proto.CloneOf(override)
	return nil
}

// validateRateOverride checks an override, which may be nil.
func validateRateOverride(o *catalogv1.RateOverride) *Refusal {
	if o != nil && o.Until == nil {
		return refuse(ErrInvalid, "an override needs an end: say for how long it applies")
	}
	if err := validateTime("override", o.GetUntil()); err != nil {
		return err
	}
	return validateText(o.GetBy(), o.GetReason())
}

// Budgets returns the budgets of all links, in the order in which they are tried.
func (s *Snapshot) Budgets() []*catalogv1.Budget { return s.access.GetBudgets() }

// RateOverride returns the override of this group's budget, even if it has ended. It returns nil if there is
// none.
func (s *Snapshot) RateOverride() *catalogv1.RateOverride { return s.rateOverride }
