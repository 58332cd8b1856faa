// Package budgets keeps the links of this site within the budgets that headquarters sets. It also says how budgets
// delay content on its way to a group, and changes budgets and overrides for users.
//
// Nothing here is stored: each member derives its rates from its catalog, its roster and its clock.
package budgets

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

const (
	// maxSleep bounds how late a jump of the clock is noticed.
	maxSleep = time.Minute
	// minSleep is the time between two looks at a catalog that keeps changing, or that is being replayed.
	minSleep = 20 * time.Millisecond
	// longestHold is how long a member that starts lets no content pass while it waits for its log. Without a root it
	// never gets further, and then it serves children by the catalog that it has.
	longestHold = 30 * time.Second
	// drainTime is for how long nothing is requested before the rate of the link falls. What was requested at the higher
	// rate arrives meanwhile, and not on top of the lower one.
	drainTime = 1500 * time.Millisecond
	// sendingPoll is how often a member under a total checks whether it sends. It counts as sending for at least
	// sendingLasts after a piece.
	sendingPoll, sendingLasts = 500 * time.Millisecond, 3 * time.Second
)

// Throttle gives the rates that apply now to the two ends of this site's transfers.
type Throttle struct {
	Config  *config.Config
	Env     *env.Env
	Node    *member.Member
	Fetcher *transfer.Fetcher
	Server  *transfer.Server
	Report  wait.Notifier // set when Sending changes
	Queue   *queue.Queue
	Logger  *slog.Logger

	sending atomic.Bool

	// Only Hold and then Run use the rest.
	began       time.Time
	link, total int64 // the rates that were applied last
	stop        transfer.StoppedError
	exceeds     bool
	rerouted    bool // this site leaves a limited link to the carrier
}

// Sending reports whether this site takes a share of the total for the group's children now.
func (t *Throttle) Sending() bool { return t.sending.Load() }

// Hold stops all content until Run knows the budgets. It must be called before the site serves.
func (t *Throttle) Hold() {
	t.began = time.Now()
	t.link = budget.Unlimited
	t.total = budget.Unlimited
	t.Fetcher.SetBudget(transfer.Budget{Limited: true})
	t.Server.SetBudget(transfer.Budget{Limited: true})
	t.Server.SetUpwardBudget(transfer.Budget{Limited: true})
}

// Run applies the rates whenever they may have changed, until ctx ends.
func (t *Throttle) Run(ctx context.Context) {
	changed, stop := t.Node.Watch()
	defer stop()
	rosters, stopRosters := t.Node.WatchRoster()
	defer stopRosters()
	for !t.Node.Replayed() && time.Since(t.began) < longestHold {
		if !wait.Sleep(ctx, minSleep) {
			return
		}
	}
	for {
		timer := time.NewTimer(t.apply(t.Env.Now()))
		if !wait.Sleep(ctx, minSleep) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
			t.Fetcher.Reorder() // a record may have become urgent
		case <-rosters:
		case <-timer.C:
		}
	}
}

// apply sets the rates of a time, and returns how long they last at least, unless the catalog or the roster changes.
func (t *Throttle) apply(now time.Time) time.Duration {
	snap := t.Node.Catalog()
	roster := t.Node.Roster()
	g := budget.Of(snap.Budgets(), t.Config.Group, snap.Settings().GetLabels(), snap.RateOverride())
	link := g.Link.At(now)
	total := g.Children.At(now)
	if link != t.link || total != t.total {
		t.link = link
		t.total = total
		t.Logger.Info("the budget has changed", "budget", g.Name, "link", budget.FormatRate(link), "children",
			budget.FormatRate(total))
	}
	sleep := maxSleep
	b := t.transferBudget(now, g, false, 1)
	if next := g.Link.Next(now); !next.IsZero() {
		sleep = min(sleep, next.Sub(now))
		if falls := budget.Lower(link, g.Link.At(next)) != link; falls && next.Sub(now) <= drainTime {
			b = transfer.Budget{Limited: true, UrgentExceeds: g.UrgentExceeds}
		} else if falls {
			sleep = min(sleep, next.Sub(now)-drainTime)
		}
	}
	t.Fetcher.SetBudget(b)
	t.Server.SetUpwardBudget(b)
	if b.Stop != t.stop || b.UrgentExceeds != t.exceeds {
		t.stop = b.Stop
		t.exceeds = b.UrgentExceeds
		t.Queue.Wake(queue.Link)
	}
	// A former carrier would finish its blobs at the full rate, beside the new one.
	leaves := b.Limited && roster.Carrier != "" && !roster.IsCarrier
	if leaves && !t.rerouted {
		t.Fetcher.Reroute()
	}
	t.rerouted = leaves
	if next := g.Children.Next(now); !next.IsZero() {
		sleep = min(sleep, next.Sub(now))
	}
	return min(sleep, t.share(now, total, roster, g))
}

// share gives this site its share of the total for the group's children, and returns when to look again.
func (t *Throttle) share(now time.Time, total int64, roster tree.Roster, g budget.Group) time.Duration {
	senders := int64(len(roster.Senders))
	if !slices.Contains(roster.Senders, t.Config.Site) {
		senders++
	}
	t.Server.SetBudget(t.transferBudget(now, g, true, senders))
	sleep := maxSleep
	sending := false
	if total > 0 {
		twoPieces := 2 * 8 * store.PieceSize * time.Second / time.Duration(max(total/senders, 1))
		sleep = sendingPoll
		sending = time.Since(t.Server.LastSent()) < sendingLasts+twoPieces
	}
	if t.sending.Swap(sending) != sending {
		t.Report.Set()
	}
	return sleep
}

// transferBudget returns one of some equal shares of the rate of the group's link, or of the total for its children.
func (t *Throttle) transferBudget(now time.Time, g budget.Group, total bool, shares int64) transfer.Budget {
	l := Limit{g.Link, t.Config.Group, g.Name, total, g.UrgentExceeds}
	if total {
		l.Schedule = g.Children
	}
	why, stops := Route{l}.Explain(now)
	if why == nil {
		return transfer.Budget{}
	}
	b := transfer.Budget{Limited: true, Rate: (l.At(now) + 8*shares - 1) / (8 * shares), UrgentExceeds: g.UrgentExceeds}
	if stops {
		b.Stop = causes.Stop(why, l.Next(now).UTC())
	}
	return b
}
