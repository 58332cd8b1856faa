package traffic

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// saveMinutes is the number of minutes between two writes of the counts. A crash loses at most the counts of
// that time.
const saveMinutes = 5

// Node is this site's member of its group. *member.Member implements it.
type Node interface {
	Catalog() *catalog.Snapshot
	Roster() tree.Roster
	Replayed() bool
}

// Site describes this site's part of the link between its group and the parent group: the bytes that the site
// has exchanged, the limit of the link, and the backlog. It is also a Prometheus collector.
type Site struct {
	Config  *config.Config
	Env     *env.Env
	Node    Node
	Meter   *Meter
	Backlog *Backlog

	// Limits returns the current values of limits.download and limits.upload in the site's configuration, in
	// bits per second. 0 means that there is no limit.
	Limits func() (download, upload int64)
	// Capacity returns the bytes per second that the link carried when it was last fully used, or 0 if that is
	// not known.
	Capacity func() int64

	StoredRate *StoredRate
	Logger     *slog.Logger

	cache answerCache
}

// Run records the current limit every minute, and regularly stores the counts, until ctx ends. It stores them
// once more before it returns.
func (s *Site) Run(ctx context.Context) {
	for minutes := 1; wait.Sleep(ctx, time.Minute); minutes++ {
		s.recordRates()
		if minutes%saveMinutes == 0 {
			s.saveCounts()
		}
	}

	s.recordRates()
	s.saveCounts()
}

// recordRates notes the rate that is allowed now, and stores the rate that was measured.
func (s *Site) recordRates() {
	now := s.Env.Now()
	// The budget is not known until the raft log has been replayed.
	if s.Node.Replayed() {
		s.Meter.noteLimit(now, s.currentLimit().rates().At(now))
	}
	if err := s.StoredRate.save(); err != nil {
		// Debug is enough: if the disk fails, saveCounts logs a warning.
		s.Logger.Debug("the rate of the link was not stored", "error", err)
	}
}

func (s *Site) saveCounts() {
	if err := s.Meter.save(); err != nil {
		s.Logger.Warn("the byte counts of the link were not stored", "error", err)
	}
}

// linkLimit contains everything that limits the bandwidth of a group's link.
type linkLimit struct {
	budget budget.Group
	// schedule is the budget's schedule for the link to the parent, or its schedule for the links to the children.
	schedule budget.Schedule
	// configured is the limit in the site's configuration, in bits per second. It is 0 if there is none.
	configured int64
}

// limitOf returns the limit of a group's link according to the budgets in the catalog, without a configured
// limit.
func limitOf(snap *catalog.Snapshot, group string, labels map[string]string, override *catalogv1.RateOverride) linkLimit {
	b := budget.Of(snap.Budgets(), group, labels, override)
	return linkLimit{budget: b, schedule: b.Link}
}

// currentLimit returns the limit of this group's link, including this site's limits.download.
func (s *Site) currentLimit() linkLimit {
	snap := s.Node.Catalog()
	l := limitOf(snap, s.Config.Group, snap.Settings().GetLabels(), snap.RateOverride())
	download, _ := s.Limits()
	l.configured = download
	return l
}

// hasBudget reports whether a budget of headquarters applies to the group. Its schedules then have a time zone.
func (l linkLimit) hasBudget() bool { return l.budget.Name != "" }

// rates returns the allowed rate over time, which follows from the schedule and the configured limit.
func (l linkLimit) rates() budget.Series {
	return budget.Series{l.schedule, budget.Always(cmp.Or(l.configured, budget.Unlimited))}
}

// describe returns the limit that applies now, and its next change. It returns nil if the link is never
// limited.
func (l linkLimit) describe(now time.Time) *adminv1.LinkBudget {
	overridden := l.schedule.IsOverridden(now) // a person has set another rate for a while
	if len(l.schedule.Periods) == 0 && !overridden && l.configured == 0 {
		return nil
	}

	b := &adminv1.LinkBudget{
		Name:          l.budget.Name,
		Rate:          l.rates().At(now),
		UrgentExceeds: l.budget.UrgentExceeds,
		Configured:    l.configured,
	}
	if overridden {
		b.Override = l.schedule.Override
	}
	if t := l.rates().Next(now); !t.IsZero() {
		b.NextChange = timestamppb.New(t)
		b.NextRate = l.rates().At(t)
	}
	return b
}

// link returns the description of a group's link with only its limits, and without any measurements.
func (l linkLimit) link(group string, now time.Time) *adminv1.Link {
	childrenLimit := linkLimit{budget: l.budget, schedule: l.budget.Children}
	link := &adminv1.Link{
		Group:    group,
		Parent:   grouppath.Parent(group),
		Children: childrenLimit.describe(now),
	}

	if hasParent := link.Parent != ""; hasParent {
		link.Budget = l.describe(now)
	}
	if l.hasBudget() {
		link.Timezone = l.schedule.Zone.String()
	}
	return link
}

// OwnLink returns this site's part of its group's link. If withSamples is set, it includes the samples of the
// last 24 hours.
func (s *Site) OwnLink(withSamples bool) *adminv1.Link {
	now := s.Env.Now()
	limit := s.currentLimit()
	roster := s.Node.Roster()
	link := limit.link(s.Config.Group, now)

	if link.Children != nil {
		_, upload := s.Limits()
		link.Children.Configured = upload
	}
	if link.Parent == "" {
		return link // headquarters has no link to a parent
	}

	// Days and months are counted in the time zone of the budget, if there is a budget.
	if limit.hasBudget() {
		now = now.In(limit.schedule.Zone)
	} else {
		link.Timezone, _ = now.Zone()
	}

	// The group may be attached to a fallback parent, and not to the parent in its path.
	link.Parent = cmp.Or(roster.Parent, link.Parent)
	link.Rate = s.Meter.rate(now)
	link.BytesToday, link.BytesMonth = s.Meter.totals(now)
	link.SavedToday, link.SavedMonth = s.Meter.savings(now)
	if s.Node.Catalog().Level() >= feature.LastMonthTraffic {
		link.BytesLastMonth, link.SavedLastMonth = s.Meter.lastMonth(now)
	}

	// Only the carrier, the member that fetches content over the link, adds its name and the backlog. If there is
	// no carrier, the leader (IsRoot) adds the backlog.
	replacesCarrier := roster.Carrier == "" && roster.IsRoot
	if roster.IsCarrier || replacesCarrier {
		link.Carrier = roster.Carrier
		link.Capacity = bitsPerByte * s.Capacity()
		link.Backlog = s.Backlog.count(now)
		limit.estimate(link, now)
	}

	if withSamples {
		link.Day = s.samples(limit, now)
	}
	return link
}

// estimate sets the time at which each class of a link's backlog will have arrived. The classes are sent one
// after another, so it stops at the first class whose end can't be estimated.
func (l linkLimit) estimate(link *adminv1.Link, now time.Time) {
	start := now
	for _, class := range link.GetBacklog() {
		classLimit := l
		if class.GetPriority() == transferv1.Priority_PRIORITY_URGENT && l.budget.UrgentExceeds {
			classLimit.schedule = budget.Schedule{} // the budget does not apply to urgent images
		}

		own := status.Link{
			Bytes:    class.GetBytes(),
			Capacity: link.GetCapacity() / bitsPerByte,
			Limits:   classLimit.rates(),
		}
		end, known := status.Finish(start, own)
		if !known {
			return
		}
		class.DoneAt = timestamppb.New(end)
		start = end
	}
}

// samples returns the received bytes and the limit for each quarter of an hour in the last 24 hours, including
// the current quarter.
func (s *Site) samples(l linkLimit, now time.Time) (day []*adminv1.LinkSample) {
	withoutOverride := l
	withoutOverride.schedule.Override = nil

	first := now.Truncate(quarter).Add(quarter - 24*time.Hour)
	for t := first; !t.After(now); t = t.Add(quarter) {
		in, _, recordedLimit := s.Meter.countsAt(t)
		sample := &adminv1.LinkSample{Start: timestamppb.New(t), Bytes: in}
		isCurrentQuarter := now.Sub(t) < quarter
		switch {
		case recordedLimit != nil:
			sample.Budget = *recordedLimit
		case isCurrentQuarter:
			sample.Budget = l.rates().At(now)
		default:
			// It is not known when an override began, so it does not count for the past.
			sample.Budget = withoutOverride.rates().At(t)
		}
		day = append(day, sample)
	}
	return day
}
