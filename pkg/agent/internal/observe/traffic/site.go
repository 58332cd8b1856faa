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

// saveMinutes is the time between two writes of the counts. A crash loses at most that much of them.
const saveMinutes = 5

// Node is this site's member of its group. *member.Member implements it.
type Node interface {
	Catalog() *catalog.Snapshot
	Roster() tree.Roster
	Replayed() bool
}

// Site describes this site's part of the link.
type Site struct {
	Config  *config.Config
	Env     *env.Env
	Node    Node
	Meter   *Meter
	Backlog *Backlog
	// Limits returns limits.download and limits.upload as they are now, in bits per second; 0: none.
	Limits func() (download, upload int64)
	// Capacity returns the bytes per second at which the link was last seen full, or 0.
	Capacity func() int64
	Stored   *StoredRate
	Logger   *slog.Logger

	cache answerCache
}

// Run notes the limit every minute and stores the counts, until ctx ends.
func (s *Site) Run(ctx context.Context) {
	for minutes, alive := 1, true; alive; minutes++ {
		alive = wait.Sleep(ctx, time.Minute)
		if now := s.Env.Now(); s.Node.Replayed() {
			s.Meter.noteLimit(now, s.currentLimit().rates().At(now))
		}
		if err := s.Stored.save(); err != nil {
			s.Logger.Debug("the rate of the link was not stored", "error", err) // the byte counts report a disk that fails
		}
		if alive && minutes%saveMinutes != 0 {
			continue
		}
		if err := s.Meter.save(); err != nil {
			s.Logger.Warn("the byte counts of the link were not stored", "error", err)
		}
	}
}

// linkLimit is all that limits the link of a group.
type linkLimit struct {
	budget     budget.Group
	schedule   budget.Schedule // one of the budget's
	configured int64           // 0: none
}

func limitOf(snap *catalog.Snapshot, group string, labels map[string]string, override *catalogv1.RateOverride) linkLimit {
	b := budget.Of(snap.Budgets(), group, labels, override)
	return linkLimit{budget: b, schedule: b.Link}
}

func (s *Site) currentLimit() linkLimit {
	snap := s.Node.Catalog()
	l := limitOf(snap, s.Config.Group, snap.Settings().GetLabels(), snap.RateOverride())
	l.configured, _ = s.Limits()
	return l
}

// rates returns the schedule together with the configured limit.
func (l linkLimit) rates() budget.Series {
	return budget.Series{l.schedule, budget.Always(cmp.Or(l.configured, budget.Unlimited))}
}

// describe returns the limit at a time, or nil if there never is one.
func (l linkLimit) describe(now time.Time) *adminv1.LinkBudget {
	overridden := l.schedule.Overridden(now)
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
		b.NextChange, b.NextRate = timestamppb.New(t), l.rates().At(t)
	}
	return b
}

// link returns what the catalog says about the link of a group.
func (l linkLimit) link(group string, now time.Time) *adminv1.Link {
	link := &adminv1.Link{
		Group:    group,
		Parent:   grouppath.Parent(group),
		Children: linkLimit{budget: l.budget, schedule: l.budget.Children}.describe(now),
	}
	if link.Parent != "" {
		link.Budget = l.describe(now)
	}
	if l.budget.Name != "" {
		link.Timezone = l.schedule.Zone.String()
	}
	return link
}

// OwnLink returns this site's part of its group's link. Only the carrier's part names it and has the backlog, or the root's
// if there is no carrier. day adds the samples of the last day.
func (s *Site) OwnLink(withSamples bool) *adminv1.Link {
	now := s.Env.Now()
	limit := s.currentLimit()
	roster := s.Node.Roster()
	link := limit.link(s.Config.Group, now)
	if link.Children != nil {
		_, link.Children.Configured = s.Limits()
	}
	if link.Parent == "" {
		return link
	}
	if limit.budget.Name != "" {
		now = now.In(limit.schedule.Zone)
	} else {
		link.Timezone, _ = now.Zone()
	}
	link.Parent, link.Rate = cmp.Or(roster.Parent, link.Parent), s.Meter.rate(now)
	link.BytesToday, link.BytesMonth = s.Meter.totals(now)
	link.SavedToday, link.SavedMonth = s.Meter.savings(now)
	if s.Node.Catalog().Level() >= feature.LastMonthTraffic {
		link.BytesLastMonth, link.SavedLastMonth = s.Meter.lastMonth(now)
	}
	if roster.IsCarrier || roster.Carrier == "" && roster.IsRoot {
		link.Carrier, link.Capacity, link.Backlog = roster.Carrier, 8*s.Capacity(), s.Backlog.count(now)
		limit.estimate(link, now)
	}
	if withSamples {
		link.Day = s.samples(limit, now)
	}
	return link
}

// estimate sets when each class of the backlog has arrived.
func (l linkLimit) estimate(link *adminv1.Link, now time.Time) {
	for _, c := range link.GetBacklog() {
		class := l
		known := false
		if c.GetPriority() == transferv1.Priority_PRIORITY_URGENT && l.budget.UrgentExceeds {
			class.schedule = budget.Schedule{}
		}
		own := status.Link{Bytes: c.GetBytes(), Capacity: link.GetCapacity() / 8, Limits: class.rates()}
		now, known = status.Finish(now, own)
		if !known {
			return
		}
		c.DoneAt = timestamppb.New(now)
	}
}

// samples returns the last day, up to the quarter that has begun.
func (s *Site) samples(l linkLimit, now time.Time) (day []*adminv1.LinkSample) {
	current := l.rates().At(now)
	l.schedule.Override = nil // when it began is not known
	for t := now.Truncate(quarter).Add(quarter - 24*time.Hour); !t.After(now); t = t.Add(quarter) {
		in, _, noted := s.Meter.countsAt(t)
		sample := &adminv1.LinkSample{Start: timestamppb.New(t), Bytes: in, Budget: l.rates().At(t)}
		if noted != nil {
			sample.Budget = *noted
		} else if now.Sub(t) < quarter {
			sample.Budget = current
		}
		day = append(day, sample)
	}
	return day
}
