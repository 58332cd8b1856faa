package report

import (
	"time"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A report crosses every link up to headquarters, so its traffic must stay small. A significant change of a
// ref, such as a new state or cause, is reported at once. But two kinds of details change all the time: the
// progress of a transfer, and the retries of a ref that keeps failing. Each kind has an allowance of bytes per
// second, and the site keeps reporting the old details until the allowance permits an update. So the details
// of a few refs are always current, and those of hundreds of refs still cost little.

const (
	// baseReportBytes is the approximate size of a report without refs.
	baseReportBytes = 600
	// watchedFailures is the number of failures that are reported at once for a ref of a rollout. Headquarters
	// fails a group after five failures, and may begin to count a little later than the site.
	watchedFailures = 8
)

// allowance limits how often one kind of detail is updated.
type allowance struct {
	rate    int64         // bytes per second, before compression
	burst   int64         // bytes that may be spent in advance
	maxWait time.Duration // the longest wait for an update, whatever its size
}

var (
	progressAllowance = allowance{rate: 500, burst: 8 << 10, maxWait: 10 * time.Second}
	retryAllowance    = allowance{rate: 20, burst: 64 << 10, maxWait: 10 * time.Minute}
)

// spend calls update, unless *notBefore is still in the future. update returns the size of the update in bytes.
// spend then sets *notBefore to the time at which the allowance has paid for these bytes.
func (a allowance) spend(notBefore *time.Time, update func() int) (updated bool) {
	now := time.Now()
	if now.Before(*notBefore) {
		return false
	}

	costOf := func(bytes int64) time.Duration { return time.Duration(bytes) * time.Second / time.Duration(a.rate) }

	// The time without updates is credited, up to the burst.
	credit := min(now.Sub(*notBefore), costOf(a.burst))
	size := baseReportBytes + update()
	wait := costOf(int64(size)) - credit
	*notBefore = now.Add(min(wait, a.maxWait))
	return true
}

// detailThrottle holds back the changes of details in one site's reports. Call holdBack before each report.
type detailThrottle struct {
	// isInRollout reports whether a rollout counts the failures of a ref.
	isInRollout func(*treev1.PendingRef) bool

	// reported contains the last report of each ref that has details.
	reported map[catalog.Ref]reportedRef
	// rate is the site's transfer rate as it was last reported.
	rate int64

	// heldProgress and heldRetries contain the changes that are held back.
	heldProgress, heldRetries changes
	// nextProgress and nextRetries are the earliest times at which the held changes may be sent.
	nextProgress, nextRetries time.Time
}

// changes maps refs to their new reports. A nil report means that the ref is synced.
type changes = map[catalog.Ref]*treev1.PendingRef

// reportedRef is a ref as it was reported.
type reportedRef struct {
	*treev1.PendingRef
	// watchedUntil is the number of attempts up to which each failure is reported at once. It is 0 if no
	// rollout counts the ref's failures.
	watchedUntil uint32
}

// holdBack modifies pending, the changes for the next report. It removes the changes that concern only
// details, and adds the held changes that may be sent now. rate is the site's current transfer rate, and the
// result is the rate to report.
func (d *detailThrottle) holdBack(pending changes, rate int64) (reportedRate int64) {
	if d.reported == nil {
		d.reported = map[catalog.Ref]reportedRef{}
		d.heldProgress = changes{}
		d.heldRetries = changes{}
	}

	for ref, p := range pending {
		delete(d.heldProgress, ref)
		delete(d.heldRetries, ref)

		reported := d.reported[ref]
		switch {
		case !hasDetails(p):
			// There is nothing to hold back, so the change is reported at once.
			delete(d.reported, ref)
		case p == reported.PendingRef:
			continue // the same pointer means that nothing has changed
		case isNewDelivery(p, reported):
			// Report it at once. For a rollout, also report its first failures at once.
			reported = reportedRef{PendingRef: p}
			if d.isInRollout(p) {
				reported.watchedUntil = p.GetAttempts() + watchedFailures
			}
			d.reported[ref] = reported
		case isSignificantChange(p, reported):
			// The change stays in pending, so it is reported at once.
			d.reported[ref] = reportedRef{p, reported.watchedUntil}
		default:
			// Only details have changed, so the change is held back.
			delete(pending, ref)
			isRetryWithoutProgress := p.GetAttempts() > 0 && p.GetBytesLeft() >= reported.GetBytesLeft()
			if isRetryWithoutProgress {
				d.heldRetries[ref] = p
			} else if !proto.Equal(p, reported.PendingRef) {
				d.heldProgress[ref] = p
			}
		}
	}

	// The rate is updated together with the progress, except that a rate of 0 is reported at once.
	sentProgress := false
	if len(d.heldProgress) > 0 || rate != d.rate {
		sentProgress = progressAllowance.spend(&d.nextProgress, func() int { return d.flush(d.heldProgress, pending) })
	}
	if sentProgress || rate == 0 {
		d.rate = rate
	}

	if len(d.heldRetries) > 0 {
		retryAllowance.spend(&d.nextRetries, func() int { return d.flush(d.heldRetries, pending) })
	}
	return d.rate
}

// flush moves the held changes to pending, and returns their size in bytes.
func (d *detailThrottle) flush(held, pending changes) (bytes int) {
	for ref, p := range held {
		pending[ref] = p
		d.reported[ref] = reportedRef{p, d.reported[ref].watchedUntil}
		bytes += proto.Size(p)
	}
	clear(held)
	return bytes
}

// isNewDelivery reports whether p begins a new delivery: the ref has no earlier report, its record has
// changed, or its attempts are counted from the start again.
func isNewDelivery(p *treev1.PendingRef, reported reportedRef) bool {
	return reported.PendingRef == nil ||
		p.GetRevision() != reported.GetRevision() ||
		p.GetAttempts() < reported.GetAttempts()
}

// hasDetails reports whether the report of a ref contains progress or retries.
func hasDetails(p *treev1.PendingRef) bool {
	return p.GetAttempts() > 0 || p.GetState() == refs.Delivering || p.GetBlob() != nil
}

// isSignificantChange reports whether a ref differs from its last report in more than details.
func isSignificantChange(p *treev1.PendingRef, reported reportedRef) bool {
	current := p.GetTrouble()
	previous := reported.GetTrouble()
	// Ahead means that only the content is delivered now, and Pushed that the tag was changed at this site
	// during a rollout. Mend is the text of the suggested fix.
	switch {
	case p.GetDigest() != reported.GetDigest(),
		p.GetAhead() != reported.GetAhead(),
		p.GetPushed() != reported.GetPushed(),
		causes.Exact(current) != causes.Exact(previous),
		current.GetMend() != previous.GetMend():
		return true
	}

	// A ref that is being retried alternates between two states, so its state and reason are only details. For
	// any other ref, they are significant.
	isRetrying := reported.GetAttempts() != 0 && isRetryState(p) && isRetryState(reported.PendingRef)
	if !isRetrying {
		return p.GetState() != reported.GetState() || p.GetReason() != reported.GetReason()
	}
	if p.GetState() != refs.Failed {
		return false // the start of another attempt is only a detail
	}

	// If the last update was made during an attempt, report that the attempt has failed.
	if reported.GetState() == refs.Delivering {
		return true
	}

	// A rollout must learn of each of the first failures.
	return p.GetAttempts() > reported.GetAttempts() && reported.GetAttempts() < reported.watchedUntil
}

// isRetryState reports whether a ref is in one of the two states between which it alternates while it is
// retried.
func isRetryState(p *treev1.PendingRef) bool {
	return p.GetState() == refs.Failed || p.GetState() == refs.Delivering
}
