package member

import (
	"context"
	"sync"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// After a loss of data, headquarters must not act on a catalog that is empty or older than what the sites have. A
// restore passes through these states:
//
//	state        meaning                                            Suspended     Unofficial
//	data lost    there is no catalog, although there once was one   yes           yes
//	restoring    the backup is being loaded                         yes           yes
//	pending      the backup is loaded, but the restore is not done  yes           yes
//	unfollowed   it is done, but no group has followed it yet       see below     yes
//	followed     a group has accepted this headquarters             no            no
//
// While it is unfollowed, only the sites with an external registry are suspended. A headquarters that another one
// has replaced is suspended, too.

// Boot provides the facts that the files of a machine reveal about earlier runs of the agent. *boot.State
// implements it.
type Boot interface {
	// AwaitsRestore reports whether a headquarters that has no catalog must not start an empty one.
	AwaitsRestore() bool
	// StartsOver reports whether the data directory is known to replace a lost one, even before the log is replayed.
	StartsOver() bool
}

// Suspended reports whether this site belongs to a headquarters that must change nothing but its own catalog.
// There are four cases:
//
//   - The restore of headquarters is not finished.
//   - Another headquarters has replaced this one.
//   - The restore is finished, but no group follows yet. Sites with an embedded registry and witnesses are exempt.
//   - Headquarters has lost its data.
func (m *Member) Suspended() bool {
	if !m.config.Headquarters() {
		return false
	}

	// Call Replayed before reading the catalog. If it is true, the snapshot then contains the whole log.
	replayed := m.Replayed()
	snap := m.Catalog()
	if snap.Restoring() || recovery.IsPending(snap.Recovery()) || recovery.IsReplaced(snap.Recovery()) {
		return true
	}
	if recovery.IsUnfollowed(snap.Recovery()) {
		return m.config.Registry.Type != "embedded" && !m.config.Witness()
	}
	return m.hasLostData(snap, replayed)
}

// hasLostData reports whether headquarters has no catalog, and must not start an empty one. replayed is what Replayed
// returned before snap was read.
func (m *Member) hasLostData(snap *catalog.Snapshot, replayed bool) bool {
	if snap.Founded() || m.Boot == nil || !m.Boot.AwaitsRestore() {
		return false
	}

	// The catalog may be missing only because the log is not replayed yet. So the loss is certain only after
	// the replay, or if the data directory is known to be new.
	return replayed || m.Boot.StartsOver()
}

// Unofficial reports whether this site's headquarters is suspended, or still waits for the first group to
// follow it after a restore.
func (m *Member) Unofficial() bool {
	return m.Suspended() || recovery.IsUnfollowed(m.Catalog().Recovery())
}

// AccessInDoubt reports whether this headquarters may lack revocations and access rules that its groups have.
// That is the case after a loss of data, and during a restore until the groups have returned what is newer
// than the backup.
func (m *Member) AccessInDoubt() bool {
	state := m.Catalog().Recovery()

	// Only two kinds of suspension put the rules in doubt: lost data, and an unfinished restore.
	if !m.Suspended() || recovery.IsReplaced(state) || recovery.IsUnfollowed(state) {
		return false
	}

	// Once the backup is loaded, the doubt ends when all groups have answered.
	if recovery.IsPending(state) {
		return !m.GroupsHaveAnswered()
	}
	return true // The data is lost, or the backup is still being loaded.
}

// UnlessSuspended runs each of the loops in its own goroutine until ctx ends. It stops them while headquarters
// is suspended, and starts them again afterwards. At headquarters it first waits for the replay of the log,
// because the log may contain a suspension.
func (m *Member) UnlessSuspended(ctx context.Context, loops ...func(context.Context)) {
	m.runUnless(ctx, m.Suspended, loops)
}

// UnlessUnofficial is like UnlessSuspended, but the loops must also wait until a group follows this
// headquarters.
func (m *Member) UnlessUnofficial(ctx context.Context, loops ...func(context.Context)) {
	m.runUnless(ctx, m.Unofficial, loops)
}

// runUnless runs the loops whenever mustStop is false, and stops them whenever it becomes true. It returns
// when ctx has ended and the loops have returned.
func (m *Member) runUnless(ctx context.Context, mustStop func() bool, loops []func(context.Context)) {
	if m.config.Headquarters() && !m.WaitForCatalog(ctx) {
		return
	}

	mayRun := func() bool { return !mustStop() }
	for m.waitUntil(ctx, mayRun) {
		active, stop := context.WithCancel(ctx)
		var running sync.WaitGroup
		for _, run := range loops {
			running.Go(func() { run(active) })
		}

		m.waitUntil(ctx, mustStop)
		stop()
		running.Wait()
	}
}

// waitUntil waits until condition is true, and evaluates it again whenever the node signals a change. It returns
// false if ctx has ended.
func (m *Member) waitUntil(ctx context.Context, condition func() bool) bool {
	changed, stop := m.Watch()
	defer stop()

	for ctx.Err() == nil && !condition() {
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
	return ctx.Err() == nil
}
