// Package budgets keeps the links of this site within the budgets, which are the bandwidth limits that
// headquarters sets. It also explains how budgets delay content on its way to a group, and it implements the
// commands that change budgets and overrides.
//
// A budget can set two rates for a group: the rate of the link to its parent, and the total for all links to
// its children. No rate is stored: each member derives its rates from its catalog, its clock and the roster,
// in which the leader announces the group's carrier and the members that send to children.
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
	// maxSleep is the longest time between two updates of the rates. It bounds how late a jump of the clock is
	// noticed.
	maxSleep = time.Minute
	// minSleep is the shortest time between two reads of a catalog that keeps changing, or that is being
	// replayed.
	minSleep = 20 * time.Millisecond
	// maxStartupBlock is how long a starting member blocks all content while it waits for the replay of its
	// raft log. Without a leader the replay never ends. So after this time the member serves children under
	// the budgets in the catalog that it has.
	maxStartupBlock = 30 * time.Second
	// drainTime is how long no content is requested before the rate of the link falls. Content that was
	// requested at the higher rate arrives during this time, and so does not add to the lower rate.
	drainTime = 1500 * time.Millisecond

	// sendingPollInterval is how often a member checks whether it is sending, if its group has a total for the children.
	sendingPollInterval = 500 * time.Millisecond
	// minSendingTime is the minimum time for which a member counts as sending after it has sent a piece of a blob.
	minSendingTime = 3 * time.Second

	// bitsPerByte converts the rates of budgets, in bits per second, to those of transfers, in bytes per second.
	bitsPerByte = 8
)

// Throttle applies the current rates to both ends of this site's transfers: the Fetcher and the Server.
//
// The rate of the link limits what the Fetcher downloads. It also limits the content that the Server sends upward,
// to a group that has lost that content. This site's share of the total limits what the Server sends to children.
//
// Rates are applied as a transfer.Budget. Its zero value means no limit, and Limited without a Rate blocks the
// content.
type Throttle struct {
	Config  *config.Config
	Env     *env.Env
	Node    *member.Member
	Fetcher *transfer.Fetcher
	Server  *transfer.Server
	// Report is notified when the result of Sending changes.
	Report wait.Notifier
	// Queue has the refs that wait to be delivered.
	Queue  *queue.Queue
	Logger *slog.Logger

	sending atomic.Bool

	// The remaining fields need no lock, since only Hold and then Run use them.

	// blockedSince is the time at which Hold was called.
	blockedSince time.Time
	// linkRate and totalRate are the rates that were applied last, in bits per second.
	linkRate, totalRate int64
	// stopErr and urgentExceeds are Stop and UrgentExceeds of the transfer.Budget that was last applied to the
	// link. stopErr explains why no content passes, if the link is stopped.
	stopErr       transfer.StoppedError
	urgentExceeds bool
	// rerouted is true while the link is limited and another member is the carrier. The Fetcher is rerouted
	// once, when that begins.
	rerouted bool
}

// Sending reports whether this site takes a share of the total for the group's children now.
func (t *Throttle) Sending() bool { return t.sending.Load() }

// Hold blocks all content until Run has read the budgets. It must be called before the site starts to serve.
func (t *Throttle) Hold() {
	t.blockedSince = time.Now()
	t.linkRate = budget.Unlimited
	t.totalRate = budget.Unlimited

	blocked := transfer.Budget{Limited: true}
	t.Fetcher.SetBudget(blocked)
	t.Server.SetBudget(blocked)
	t.Server.SetUpwardBudget(blocked)
}

// Run applies the rates whenever they may have changed, until ctx ends.
func (t *Throttle) Run(ctx context.Context) {
	changed, stop := t.Node.Watch()
	defer stop()
	rosters, stopRosters := t.Node.WatchRoster()
	defer stopRosters()

	for !t.Node.Replayed() && time.Since(t.blockedSince) < maxStartupBlock {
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

// apply sets the rates for the time now. It returns how long they stay valid at least, unless the catalog or
// the roster changes.
func (t *Throttle) apply(now time.Time) time.Duration {
	snap := t.Node.Catalog()
	roster := t.Node.Roster()
	limits := budget.Of(snap.Budgets(), t.Config.Group, snap.Settings().GetLabels(), snap.RateOverride())

	link := limits.Link.At(now)
	total := limits.Children.At(now)
	if link != t.linkRate || total != t.totalRate {
		t.linkRate = link
		t.totalRate = total
		t.Logger.Info("the budget has changed", "budget", limits.Name, "link", budget.FormatRate(link), "children",
			budget.FormatRate(total))
	}

	linkBudget, linkValidFor := t.linkBudgetAt(now, limits)
	t.applyLinkBudget(linkBudget, roster)
	shareValidFor := t.applyShare(now, total, roster, limits)

	validFor := min(maxSleep, linkValidFor, shareValidFor)
	if next := limits.Children.Next(now); !next.IsZero() {
		validFor = min(validFor, next.Sub(now))
	}
	return validFor
}

// linkBudgetAt returns the budget of the link to the parent at the time now, and how long it stays valid.
func (t *Throttle) linkBudgetAt(now time.Time, limits budget.Group) (_ transfer.Budget, validFor time.Duration) {
	limit := Limit{
		Schedule:      limits.Link,
		group:         t.Config.Group,
		budget:        limits.Name,
		urgentExceeds: limits.UrgentExceeds,
	}
	current := limit.transferBudget(now, 1 /* shares */)

	nextChange := limits.Link.Next(now)
	if nextChange.IsZero() {
		return current, maxSleep // The schedule has no further change.
	}

	untilChange := nextChange.Sub(now)
	rate := limits.Link.At(now)
	willFall := budget.Lower(rate, limits.Link.At(nextChange)) != rate
	switch {
	case !willFall:
		return current, untilChange
	case untilChange > drainTime:
		// The current budget ends drainTime before the rate falls.
		return current, untilChange - drainTime
	default:
		// Request nothing until the rate has fallen.
		return transfer.Budget{Limited: true, UrgentExceeds: limits.UrgentExceeds}, untilChange
	}
}

// applyLinkBudget sets the budget of the link to the parent, for both directions.
func (t *Throttle) applyLinkBudget(linkBudget transfer.Budget, roster tree.Roster) {
	t.Fetcher.SetBudget(linkBudget)
	t.Server.SetUpwardBudget(linkBudget)

	// Refs that wait for the link are tried again when the reason to stop them has changed.
	if linkBudget.Stop != t.stopErr || linkBudget.UrgentExceeds != t.urgentExceeds {
		t.stopErr = linkBudget.Stop
		t.urgentExceeds = linkBudget.UrgentExceeds
		t.Queue.NoteProgress()
		t.Queue.Wake(queue.Link)
	}

	// Only the carrier, the member that fetches content for the group, may use a limited link. So any other
	// member reroutes its fetches once. Otherwise a former carrier would finish its blobs at the full rate, in
	// addition to the new carrier.
	anotherIsCarrier := roster.Carrier != "" && !roster.IsCarrier
	leavesLinkToCarrier := linkBudget.Limited && anotherIsCarrier
	if leavesLinkToCarrier && !t.rerouted {
		t.Fetcher.Reroute()
	}
	t.rerouted = leavesLinkToCarrier
}

// applyShare gives this site its share of the total rate for the group's children. The members that are
// sending get equal shares. It returns the time after which it must be called again.
func (t *Throttle) applyShare(now time.Time, total int64, roster tree.Roster, limits budget.Group) time.Duration {
	// Count this site as a sender even if the roster does not list it, so that its share is ready when it
	// starts to send.
	senders := int64(len(roster.Senders))
	if !slices.Contains(roster.Senders, t.Config.Site) {
		senders++
	}
	totalLimit := Limit{
		Schedule:      limits.Children,
		group:         t.Config.Group,
		budget:        limits.Name,
		isTotal:       true,
		urgentExceeds: limits.UrgentExceeds,
	}
	t.Server.SetBudget(totalLimit.transferBudget(now, senders))

	sleep := maxSleep
	sending := false
	if hasRateToShare := total > 0; hasRateToShare { // The total is neither unlimited nor 0.
		// This site counts as sending if it has sent a piece recently. At a low rate the pauses between pieces
		// are long, so "recently" includes the time that two pieces take.
		const pieceBits = bitsPerByte * store.PieceSize
		bitsPerSecond := max(total/senders, 1)
		twoPieces := 2 * pieceBits * time.Second / time.Duration(bitsPerSecond)
		sleep = sendingPollInterval
		sending = time.Since(t.Server.LastSent()) < minSendingTime+twoPieces
	}

	if t.sending.Swap(sending) != sending {
		t.Report.Set()
	}
	return sleep
}

// transferBudget divides the rate at the time now into equal shares, and returns the transfer.Budget for one share.
func (l Limit) transferBudget(now time.Time, shares int64) transfer.Budget {
	why, stops := Route{l}.Explain(now)
	if why == nil {
		return transfer.Budget{} // No limit applies now.
	}

	divisor := bitsPerByte * shares
	bytesPerSecond := (l.At(now) + divisor - 1) / divisor // rounded up
	b := transfer.Budget{Limited: true, Rate: bytesPerSecond, UrgentExceeds: l.urgentExceeds}
	if stops {
		b.Stop = causes.Stop(why, l.Next(now).UTC())
	}
	return b
}
