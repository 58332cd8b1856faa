package agent

import (
	"context"
	"sync"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/timesync"
)

// loop runs a part of the agent until ctx ends.
type loop = func(ctx context.Context)

// loops returns the loops that start together with the agent. The loops that need the catalog start later, in
// runWithCatalog.
func (a *Agent) loops() []loop {
	loops := []loop{
		a.runWithCatalog,
		a.health.Run,
		a.follower.FollowRoster,
		a.loader.Run,
		a.watchFaults,
		a.space.Run,
		a.recorder.Run,
	}
	// The suspendable loops have effects outside the agent. So they pause while headquarters is suspended, for
	// example while it waits for its restore.
	suspendable := []loop{a.rollouts.Run, a.applyInitialAccess}

	if len(a.Config.Notify) > 0 {
		loops = append(loops, a.sendNotifications)
	}
	if a.env.Clock != nil {
		checker := &timesync.Checker{
			Config:  a.Config,
			Clock:   a.env.Clock,
			Node:    a.member,
			Router:  a.router,
			Changed: a.clockChanged,
			Logger:  a.Logger,
		}
		loops = append(loops, checker.Run)
	}
	if !a.Config.Headquarters() {
		loops = append(loops, a.links.Run)
	}

	if a.upgrader != nil {
		loops = append(loops, a.upgrader.Run)
	}

	// These loops maintain certificates and join tokens.
	if a.Config.Authority.Dir != "" {
		loops = append(loops, a.issuer.WatchAuthority, a.issuer.RevokeRemoved)
	}
	if a.Identity != nil {
		loops = append(loops, a.issuer.WatchRevocations, a.issuer.DeleteVoidTokens)
	}
	if a.Config.TLS.Renew {
		loops = append(loops, a.issuer.KeepCertificate)
	}

	// These loops need a registry.
	if a.Registry != nil {
		loops = append(loops,
			a.monitor.Run,
			a.sweeper.Run,
			a.health.WatchAccount,
			a.projects.Run,
			a.projects.WatchExternalURL,
			a.compareForBalancer,
		)
		suspendable = append(suspendable,
			a.sweeper.WatchRecent,
			a.history.KeepMarker,
			a.webhooks.Run,
			a.auditor.ScrubForever,
		)
	}

	// In a group of several members, an embedded registry is ready only once it has caught up with the others.
	if readiness := a.embedded.readiness; readiness != nil && !readiness.isOnlyMember {
		loops = append(loops, a.awaitCatchUp)
	}

	return append(loops, a.unlessSuspended(suspendable)...)
}

// unlessSuspended combines loops into one loop that pauses them while headquarters is suspended, for example
// while it waits for its restore, or after it was replaced. Below headquarters, it returns the loops unchanged.
func (a *Agent) unlessSuspended(loops []loop) []loop {
	if !a.Config.Headquarters() {
		return loops
	}
	return []loop{func(ctx context.Context) { a.member.UnlessSuspended(ctx, loops...) }}
}

// sendNotifications sends notifications until ctx ends. It pauses while headquarters is "unofficial":
// suspended, or restored and not yet followed by any group. Such a restore may be only a drill, and a drill
// must not notify the addresses of production that its configuration contains.
func (a *Agent) sendNotifications(ctx context.Context) { a.member.UnlessUnofficial(ctx, a.notify.Run) }

// clockChanged is called when the agent's assessment of its clock has changed. It triggers a new report, and
// closes the connections whose certificates have expired according to the new time.
func (a *Agent) clockChanged() {
	a.reportDue.Set()
	if a.Identity != nil {
		a.Identity.Recheck()
	}
}

// runWithCatalog waits until the raft log is replayed, because the catalog is out of date before that. It then
// runs the loops that act on the catalog, until ctx ends.
func (a *Agent) runWithCatalog(ctx context.Context) {
	if !a.member.WaitForCatalog(ctx) {
		return
	}
	a.sharing.RecallName()

	loops := []loop{a.follower.FollowCatalog, a.overview.RememberReplacedRecords}
	// As in Agent.loops, the suspendable loops pause while headquarters is suspended.
	suspendable := []loop{a.expiry.Run, a.purger.Run}

	if a.Config.Headquarters() {
		suspendable = append(suspendable, a.pins.EndPins, a.projects.MaintainAccessTable)
	}
	if a.Registry != nil {
		// This loop need not be suspended, because only deliveries give it work.
		loops = append(loops, a.deliverer.Dates.Run)
		suspendable = append(suspendable,
			a.reconciler.Work,
			a.missing.Run,
			a.history.CountExisting,
			a.publisher.CheckAnnounced,
			a.pins.PinPushes,
			a.sharing.Run,
			a.harborGuard.Run,
		)
	}
	if a.Registry != nil && !a.Config.Headquarters() {
		loops = append(loops, a.leftovers.Run)
	}

	// An embedded registry that checks roles needs them even while no agent runs.
	auth := a.embedded.access.Auth
	checksRoles := auth != nil && (auth.Certificate != nil || auth.MayPush != nil)
	if checksRoles {
		suspendable = append(suspendable, func(ctx context.Context) { a.embedded.persistRoles(ctx, a.member) })
	}
	// Only an embedded registry has rules for pulls.
	if a.embedded.pulls != nil {
		loops = append(loops, a.maintainPulls)
	}

	var running sync.WaitGroup
	for _, run := range loops {
		running.Go(func() { run(ctx) })
	}
	a.member.UnlessSuspended(ctx, suspendable...) // runs these loops until ctx ends
	running.Wait()
}
