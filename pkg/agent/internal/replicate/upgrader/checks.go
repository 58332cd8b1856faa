package upgrader

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/upgrade"
)

const (
	// probeTimeout limits the question to the parent. A busy link may queue ten seconds of data.
	probeTimeout = 20 * time.Second
	// probeInterval is how long an answer of the parent counts, so that a trial costs a metered link little.
	probeInterval = 10 * time.Second
)

// passes reports whether the running version passes a check now.
func (u *Upgrader) passes(ctx context.Context, check upgrade.Check) bool {
	roster := u.Node.Roster()
	switch check {
	case upgrade.CheckGroup:
		return roster.Root != "" && u.Node.Replayed() && u.Node.DiskTrouble() == nil
	case upgrade.CheckParent:
		if roster.IsRoot {
			return roster.Parent != ""
		}
		return u.parentAnswers(ctx)
	case upgrade.CheckRegistry:
		registry := u.Content.Local.Registry
		if registry == nil {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		return u.Content.Local.Checks.State().Err == nil && registry.Ping(ctx) == nil
	}

	// An older version has asked for a check that no longer exists.
	return true
}

// parentAnswers reports whether this member reaches a group above that has a leader.
func (u *Upgrader) parentAnswers(ctx context.Context) bool {
	if time.Since(u.parentAnsweredAt) < probeInterval {
		return true
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	var hasAnswered atomic.Bool
	var asking sync.WaitGroup
	for _, address := range u.Node.Above().InOrder() {
		asking.Go(func() {
			if answer, err := u.Identify(ctx, address); err == nil && answer.GetRoot() != "" {
				hasAnswered.Store(true)
				cancel()
			}
		})
	}
	asking.Wait()

	if hasAnswered.Load() {
		u.parentAnsweredAt = time.Now()
	}
	return hasAnswered.Load()
}
