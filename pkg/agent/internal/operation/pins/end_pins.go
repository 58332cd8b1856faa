package pins

import (
	"context"
	"errors"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// endRetryInterval is the wait between two attempts to end a pin.
const endRetryInterval = time.Minute

// EndPins unpublishes pins whose time has passed, until ctx ends. Only the leader unpublishes them. The other
// members keep checking, since they may become the leader.
func (p *Pinner) EndPins(ctx context.Context) {
	changed, stop := p.Node.Watch()
	defer stop()
	timer := time.NewTimer(0)
	defer timer.Stop()

	var scan pinScan
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-timer.C:
			scan.position = nil // any pin may be due now, so start over
		}

		scan = p.continueScan(ctx, scan)
		if !scan.nextCheck.IsZero() {
			timer.Reset(p.Env.Pause(scan.nextCheck))
		}
	}
}

// pinScan is the progress of EndPins through the catalog.
type pinScan struct {
	// position is how far the records have been checked. It is nil at the start.
	position *catalogv1.Position
	// nextCheck is the earliest time at which a checked pin needs attention. It is zero if none of them ends.
	nextCheck time.Time
}

// continueScan checks the records that have changed since the scan's position, and ends the pins among them
// that are due. It returns the new progress.
func (p *Pinner) continueScan(ctx context.Context, scan pinScan) pinScan {
	snap := p.Node.Catalog()
	// A position is valid only in its own epoch of the catalog. A nil position has no epoch.
	if scan.position.GetEpoch() != snap.Position().GetEpoch() {
		scan = pinScan{}
	}

	// The catalog marks pins and a few other rare kinds of records, so that the rest need not be read.
	for rec := range snap.MarkedSince(scan.position.GetRevision()) {
		at, needsCheck := p.endIfDue(ctx, rec)
		if !needsCheck {
			continue
		}
		if scan.nextCheck.IsZero() || at.Before(scan.nextCheck) {
			scan.nextCheck = at
		}
	}

	scan.position = snap.Position()
	return scan
}

// endIfDue ends a pin whose time has passed. If the record is still a pin with a time limit afterwards, it
// returns the time at which to check it again, and true.
func (p *Pinner) endIfDue(ctx context.Context, rec *catalogv1.Record) (nextCheck time.Time, needsCheck bool) {
	until := catalog.PinnedUntil(rec)
	if until == nil {
		return time.Time{}, false
	}
	// Believed is the current time, except that it stands still while this machine's clock is in doubt.
	if p.Env.Believed().Before(until.AsTime()) {
		return until.AsTime(), true
	}

	if isLeader := p.Node.IsRoot(); isLeader {
		const noOrigin = "" // the deletion was not found in the registry of any site
		const actor = "the end of its time"
		_, err := p.Publisher.Unpublish(ctx, catalog.RefOf(rec), rec, noOrigin, actor)
		if err == nil {
			return time.Time{}, false
		}
		// ErrChanged is no failure: the record has changed, and EndPins will check the new record.
		if !errors.Is(err, causes.ErrChanged) {
			p.Logger.Debug("a pin can't be ended now", "ref", catalog.RefOf(rec).String(), "error", err)
		}
	}

	// The pin is due but still exists: this member is not the leader, or unpublishing has failed.
	return p.Env.Now().Add(endRetryInterval), true
}
