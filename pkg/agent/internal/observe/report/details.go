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

// timeFor returns how long the allowance takes to pay for a number of bytes.
func (a allowance) timeFor(bytes int64) time.Duration {
	return time.Duration(bytes) * time.Second / time.Duration(a.rate)
}

// nextUpdate returns the earliest time for the next update, after an update of size bytes is sent now. That is when
// the allowance has paid for these bytes. allowedSince is the time from which this update could have been sent.
func (a allowance) nextUpdate(allowedSince, now time.Time, size int) time.Time {
	cost := a.timeFor(int64(baseReportBytes + size))
	credit := min(now.Sub(allowedSince), a.timeFor(a.burst)) // for the time without updates
	return now.Add(min(cost-credit, a.maxWait))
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
		if sendNow := d.noteChange(ref, p); !sendNow {
			delete(pending, ref)
		}
	}
	d.releaseProgress(pending, rate)
	d.releaseRetries(pending)
	return d.rate
}

// noteChange notes p, the new report of a ref, and reports whether it is sent at once. Otherwise p is held back.
func (d *detailThrottle) noteChange(ref catalog.Ref, p *treev1.PendingRef) (sendNow bool) {
	// p replaces any change that is still held back.
	delete(d.heldProgress, ref)
	delete(d.heldRetries, ref)

	reported := d.reported[ref]
	switch {
	case !hasDetails(p):
		delete(d.reported, ref)
		return true
	case p == reported.PendingRef:
		return true // the same pointer means that nothing has changed, so there is nothing to hold back
	case isNewDelivery(p, reported):
		var watchedUntil uint32
		if d.isInRollout(p) {
			watchedUntil = p.GetAttempts() + watchedFailures
		}
		d.reported[ref] = reportedRef{p, watchedUntil}
		return true
	case isSignificantChange(p, reported):
		d.reported[ref] = reportedRef{p, reported.watchedUntil}
		return true
	}

	// Only details have changed.
	isRetryWithoutProgress := p.GetAttempts() > 0 && p.GetBytesLeft() >= reported.GetBytesLeft()
	if isRetryWithoutProgress {
		d.heldRetries[ref] = p
	} else if !proto.Equal(p, reported.PendingRef) {
		d.heldProgress[ref] = p
	}
	return false
}

// releaseProgress moves the held progress to pending, and updates the reported rate, if the allowance permits that.
func (d *detailThrottle) releaseProgress(pending changes, rate int64) {
	now := time.Now()
	hasChanged := len(d.heldProgress) > 0 || rate != d.rate
	if hasChanged && !now.Before(d.nextProgress) {
		size := d.flush(d.heldProgress, pending)
		d.nextProgress = progressAllowance.nextUpdate(d.nextProgress, now, size)
		d.rate = rate
	}
	if rate == 0 {
		d.rate = 0 // the end of all transfers is reported at once
	}
}

// releaseRetries moves the held retries to pending, if the allowance permits that.
func (d *detailThrottle) releaseRetries(pending changes) {
	now := time.Now()
	if len(d.heldRetries) > 0 && !now.Before(d.nextRetries) {
		size := d.flush(d.heldRetries, pending)
		d.nextRetries = retryAllowance.nextUpdate(d.nextRetries, now, size)
	}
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
	hasFailedAgain := p.GetAttempts() > reported.GetAttempts()
	isWatched := reported.GetAttempts() < reported.watchedUntil
	return hasFailedAgain && isWatched
}

// isRetryState reports whether a ref is in one of the two states between which it alternates while it is
// retried.
func isRetryState(p *treev1.PendingRef) bool {
	return p.GetState() == refs.Failed || p.GetState() == refs.Delivering
}
