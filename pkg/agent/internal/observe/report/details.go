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
	rate    int64         // bytes a second, before compression
	burst   int64         // bytes that may be spent in advance
	maxWait time.Duration // no update waits longer, whatever it costs
}

var (
	progressAllowance = allowance{rate: 500, burst: 8 << 10, maxWait: 10 * time.Second}
	retryAllowance    = allowance{rate: 20, burst: 64 << 10, maxWait: 10 * time.Minute}
)

// spend calls update if the time *notBefore has come, and reports whether it did. update returns its size in
// bytes. spend then moves *notBefore forward by the time that the allowance needs for so many bytes.
func (a allowance) spend(notBefore *time.Time, update func() int) bool {
	now := time.Now()
	if now.Before(*notBefore) {
		return false
	}
	costOf := func(bytes int64) time.Duration { return time.Duration(bytes) * time.Second / time.Duration(a.rate) }
	wait := max(notBefore.Sub(now), -costOf(a.burst)) + costOf(int64(baseReportBytes+update()))
	*notBefore = now.Add(min(wait, a.maxWait))
	return true
}

// detailThrottle holds back the changes of details in one site's reports.
type detailThrottle struct {
	// isWatched reports whether a rollout counts the failures of a ref.
	isWatched func(*treev1.PendingRef) bool

	reported                  map[catalog.Ref]reportedRef // the refs that have details
	heldProgress, heldRetries changes                     // held back
	rate                      int64                       // as reported
	nextProgress, nextRetries time.Time                   // from when each may be updated
}

// changes maps refs to their new reports. A nil report means that the ref is synced.
type changes = map[catalog.Ref]*treev1.PendingRef

// reportedRef is a ref as it was reported.
type reportedRef struct {
	*treev1.PendingRef
	watchedUntil uint32 // up to this number of attempts, each failure is news
}

// holdBack modifies pending, the changes for the next report. It removes the changes that concern only
// details, and adds the held changes that may be sent now. rate is the site's current transfer rate, and the
// result is the rate to report.
func (d *detailThrottle) holdBack(pending changes, rate int64) int64 {
	if d.reported == nil {
		d.reported = map[catalog.Ref]reportedRef{}
		d.heldProgress = changes{}
		d.heldRetries = changes{}
	}
	for ref, p := range pending {
		delete(d.heldProgress, ref)
		delete(d.heldRetries, ref)
		switch reported := d.reported[ref]; {
		case !hasDetails(p):
			delete(d.reported, ref)
		case p == reported.PendingRef:
		case reported.PendingRef == nil || p.GetRevision() != reported.GetRevision() || p.GetAttempts() < reported.GetAttempts():
			reported = (reportedRef{PendingRef: p})
			if d.isWatched(p) {
				reported.watchedUntil = p.GetAttempts() + watchedFailures
			}
			d.reported[ref] = reported
		case isSignificantChange(p, reported):
			d.reported[ref] = reportedRef{p, reported.watchedUntil}
		default:
			delete(pending, ref)
			if p.GetAttempts() > 0 && p.GetBytesLeft() >= reported.GetBytesLeft() {
				d.heldRetries[ref] = p
			} else if !proto.Equal(p, reported.PendingRef) {
				d.heldProgress[ref] = p
			}
		}
	}
	release := func(held changes) func() int {
		return func() (bytes int) {
			for ref, p := range held {
				pending[ref] = p
				d.reported[ref] = reportedRef{p, d.reported[ref].watchedUntil}
				bytes += proto.Size(p)
			}
			clear(held)
			return bytes
		}
	}
	if (len(d.heldProgress) > 0 || rate != d.rate) && progressAllowance.spend(&d.nextProgress, release(d.heldProgress)) || rate == 0 {
		d.rate = rate
	}
	if len(d.heldRetries) > 0 {
		retryAllowance.spend(&d.nextRetries, release(d.heldRetries))
	}
	return d.rate
}

// hasDetails reports whether the report of a ref contains progress or retries.
func hasDetails(p *treev1.PendingRef) bool {
	return p.GetAttempts() > 0 || p.GetState() == refs.Delivering || p.GetBlob() != nil
}

// isSignificantChange reports whether a ref differs from its last report in more than details.
func isSignificantChange(p *treev1.PendingRef, reported reportedRef) bool {
	current := p.GetTrouble()
	previous := reported.GetTrouble()
	switch {
	case p.GetDigest() != reported.GetDigest(), p.GetAhead() != reported.GetAhead(), p.GetPushed() != reported.GetPushed(),
		causes.Exact(current) != causes.Exact(previous), current.GetMend() != previous.GetMend():
		return true
	case reported.GetAttempts() == 0 || !isRetryState(p) || !isRetryState(reported.PendingRef):
		return p.GetState() != reported.GetState() || p.GetReason() != reported.GetReason()
	case p.GetState() == refs.Failed && reported.GetState() == refs.Delivering: // the last update was made during an attempt
		return true
	}
	return p.GetState() == refs.Failed && p.GetAttempts() > reported.GetAttempts() && reported.GetAttempts() < reported.watchedUntil
}

// isRetryState reports whether a ref is in one of the two states between which it alternates while it is
// retried.
func isRetryState(p *treev1.PendingRef) bool {
	return p.GetState() == refs.Failed || p.GetState() == refs.Delivering
}
