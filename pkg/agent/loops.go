package agent

import (
	"context"
	"sync"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/timesync"
)

// loop runs a part of the agent until ctx ends.
type loop = func(ctx context.Context)

// loops returns what runs from the start.
func (a *Agent) loops() []loop {
	loops := []loop{
		a.runWithCatalog, a.health.Run, a.follower.FollowRoster, a.loader.Run, a.watchFaults, a.space.Run,
		a.recorder.Run,
	}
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
	if a.Config.Authority.Dir != "" {
		loops = append(loops, a.issuer.WatchAuthority, a.issuer.RevokeRemoved)
	}
	if a.Identity != nil {
		loops = append(loops, a.issuer.WatchRevocations, a.issuer.DeleteVoidTokens)
	}
	if a.Config.TLS.Renew {
		loops = append(loops, a.issuer.KeepCertificate)
	}
	if a.Registry != nil {
		loops = append(loops, a.monitor.Run, a.sweeper.Run, a.health.WatchAccount, a.projects.Run, a.projects.WatchExternalURL,
			a.compareForBalancer)
		suspendable = append(suspendable, a.sweeper.WatchRecent, a.history.KeepMarker, a.webhooks.Run, a.auditor.ScrubForever)
	}
	if r := a.embedded.readiness; r != nil && !r.isOnlyMember {
		loops = append(loops, a.awaitCatchUp)
	}
	return append(loops, a.unlessSuspended(suspendable)...)
}

// unlessSuspended returns loops that act outside the agent in a form that pauses while headquarters is suspended.
func (a *Agent) unlessSuspended(loops []loop) []loop {
	if !a.Config.Headquarters() {
		return loops
	}
	return []loop{func(ctx context.Context) { a.member.UnlessSuspended(ctx, loops...) }}
}

// sendNotifications waits at a restored headquarters until a group follows it. It may be a drill, with production's addresses.
func (a *Agent) sendNotifications(ctx context.Context) { a.member.UnlessUnofficial(ctx, a.notify.Run) }

// clockChanged reports a new judgment of the clock, and closes the connections whose certificates have ended by it.
func (a *Agent) clockChanged() {
	a.reportDue.Set()
	if a.Identity != nil {
		a.Identity.Recheck()
	}
}

// runWithCatalog runs the parts that act on the catalog, from when the log is replayed until ctx ends.
func (a *Agent) runWithCatalog(ctx context.Context) {
	if !a.member.WaitForCatalog(ctx) {
		return
	}
	loops := []loop{a.follower.FollowCatalog, a.overview.KeepFormer}
	suspendable := []loop{a.expiry.Run, a.purger.Run}
	if a.Config.Headquarters() {
		suspendable = append(suspendable, a.pins.EndPins, a.projects.KeepTable)
	}
	if a.Registry != nil {
		loops = append(loops, a.deliverer.Dates.Run) // only deliveries give it work
		suspendable = append(suspendable, a.reconciler.Work, a.missing.Run, a.history.CountExisting,
			a.publisher.CheckAnnounced, a.pins.PinPushes, a.sharing.Run, a.harborGuard.Run)
	}
	if a.Registry != nil && !a.Config.Headquarters() {
		loops = append(loops, a.leftovers.Run)
	}
	if auth := a.embedded.access.Auth; auth != nil && auth.Certificate != nil {
		suspendable = append(suspendable, func(ctx context.Context) { a.embedded.persistRoles(ctx, a.member) })
	}
	if a.embedded.pulls != nil {
		loops = append(loops, a.maintainPulls)
	}
	var running sync.WaitGroup
	for _, run := range loops {
		running.Go(func() { run(ctx) })
	}
	a.member.UnlessSuspended(ctx, suspendable...)
	running.Wait()
}
