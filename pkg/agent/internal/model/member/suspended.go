package member

import (
	"context"
	"sync"

	"github.com/fanout-io/fanout/internal/rules/recovery"
)

// Boot is what the files of a machine say about its past. *boot.State implements it, and describes the methods.
type Boot interface {
	AwaitsRestore() bool
	StartsOver() bool
}

// Suspended reports whether this is a headquarters that must change nothing but its own catalog. It has lost its data, its
// restore is not finished, or it was replaced. A successor that no group follows is also suspended, unless its registry is
// embedded or it is a witness.
func (m *Member) Suspended() bool {
	if !m.config.Headquarters() {
		return false
	}
	replayed := m.Replayed() // before the catalog is read
	snap := m.Catalog()
	if snap.Restoring() || recovery.IsPending(snap.Recovery()) || recovery.IsReplaced(snap.Recovery()) {
		return true
	}
	if recovery.IsUnfollowed(snap.Recovery()) {
		return m.config.Registry.Type != "embedded" && !m.config.Witness()
	}
	return !snap.Founded() && m.Boot != nil && m.Boot.AwaitsRestore() && (replayed || m.Boot.StartsOver())
}

// Unofficial reports whether this is a headquarters that is suspended, or that no group follows yet.
func (m *Member) Unofficial() bool {
	return m.Suspended() || recovery.IsUnfollowed(m.Catalog().Recovery())
}

// AccessInDoubt reports whether this headquarters may lack revocations and rules that its groups know.
func (m *Member) AccessInDoubt() bool {
	state := m.Catalog().Recovery()
	if !m.Suspended() || recovery.IsReplaced(state) || recovery.IsUnfollowed(state) {
		return false
	}
	return !recovery.IsPending(state) || !m.GroupsHaveAnswered()
}

// UnlessSuspended runs some loops until ctx ends. At headquarters they wait for the log, which may suspend it. They are
// stopped during a suspension, and started again after it.
func (m *Member) UnlessSuspended(ctx context.Context, loops ...func(context.Context)) {
	m.runUnless(ctx, m.Suspended, loops)
}

// UnlessUnofficial is UnlessSuspended for loops that must also wait until a group follows this headquarters.
func (m *Member) UnlessUnofficial(ctx context.Context, loops ...func(context.Context)) {
	m.runUnless(ctx, m.Unofficial, loops)
}

func (m *Member) runUnless(ctx context.Context, condition func() bool, loops []func(context.Context)) {
	if m.config.Headquarters() && !m.WaitForCatalog(ctx) {
		return
	}
	for m.waitForCondition(ctx, condition, false) {
		active, stop := context.WithCancel(ctx)
		var running sync.WaitGroup
		for _, run := range loops {
			running.Go(func() { run(active) })
		}
		m.waitForCondition(ctx, condition, true)
		stop()
		running.Wait()
	}
}

// waitForCondition waits until a condition has a value. It returns false if ctx has ended.
func (m *Member) waitForCondition(ctx context.Context, condition func() bool, want bool) bool {
	changed, stop := m.Watch()
	defer stop()
	for ctx.Err() == nil && condition() != want {
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
	return ctx.Err() == nil
}
