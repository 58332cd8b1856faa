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

	// seen is the position of the catalog at the last check. After a change of the catalog, only the newer
	// records are checked. Setting seen to nil causes a check of all records.
	var seen *catalogv1.Position
	// No pin ends before nextCheck. It is zero if no pin has an end.
	var nextCheck time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-timer.C:
			seen = nil
		}

		snap := p.Node.Catalog()
		// Check all records if the epoch has changed, or if seen is nil. A full check computes nextCheck
		// again.
		if seen.GetEpoch() != snap.Position().GetEpoch() {
			seen = nil
			nextCheck = time.Time{}
		}

		// Read only the marked records. They include all pins, and leave out most other records.
		for rec := range snap.MarkedSince(seen.GetRevision()) {
			at, hasEnd := p.endIfDue(ctx, rec)
			if !hasEnd {
				continue
			}
			if nextCheck.IsZero() || at.Before(nextCheck) {
				nextCheck = at
			}
		}

		seen = snap.Position()
		if !nextCheck.IsZero() {
			timer.Reset(p.Env.Pause(nextCheck))
		}
	}
}

// endIfDue ends a pin whose time has passed. hasEnd reports whether the record is still a pin with a time
// limit afterwards. In that case, nextCheck is the time at which to call endIfDue again.
func (p *Pinner) endIfDue(ctx context.Context, rec *catalogv1.Record) (nextCheck time.Time, hasEnd bool) {
	until := catalog.PinnedUntil(rec)
	// Believed is the current time, except that it stands still while this machine's clock is in doubt.
	if until == nil || p.Env.Believed().Before(until.AsTime()) {
		return until.AsTime(), until != nil
	}

	if p.Node.IsRoot() {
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

	// The pin is due but still exists: this member is not the leader, or unpublishing has failed. Try again
	// later.
	return p.Env.Now().Add(endRetryInterval), true
}
