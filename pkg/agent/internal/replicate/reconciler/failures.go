package reconciler

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Reporter reports why the work on a ref has failed: in the log, the metrics, the events and the state of the
// ref.
type Reporter struct {
	Config    *config.Config
	Env       *env.Env
	Refs      *refs.Table
	Explainer *causes.Explainer

	// DiskError returns why the raft log can't be written, or nil.
	DiskError func() error
	// Recheck is set when the registry may be down, so that the Monitor checks it at once.
	Recheck wait.Notifier
	// Refused is set when a failure suggests that the registry can't store anything.
	Refused wait.Notifier

	Counts *telemetry.Counts
	Events *telemetry.Events
	Logger *slog.Logger

	warnings warningLimiter
}

// Failed reports that the work on a key has failed, and will be retried after wait. It adds the cause of the
// failure and the advice for an operator.
func (r *Reporter) Failed(key queue.Key, failure refs.Failure, wait time.Duration) {
	ref := key.Ref()
	failure.Err = r.withDiskDetails(failure.Err)
	r.Explainer.NoteMissing(ref.Repository, failure.Err)
	failure.Cause = r.Explainer.Explain(ref, failure.Err)
	failure.NextAttempt = r.Env.Now().Add(wait)

	// A rule of the registry that forbids pulls of the tag has its own kind of report.
	if causes.IsPullRule(failure.Cause) {
		r.reportRefusedPull(ref, failure)
		return
	}

	if causes.IsVerifierRefusal(failure.Cause) {
		r.reportRefusedPush(ref, failure)
		return
	}

	r.logFailure(key, failure, wait)
	r.Counts.Failed(failure.Cause.GetCause())
	r.Events.Add("Warning", "Failed", ref.String(), failure.Cause.GetSummary(), wording.Error(failure.Err))

	// The Monitor must notice an outage before the failures of this ref make a wave of a rollout fail.
	if suggestsOutage(failure) {
		r.Recheck.Set()
	}
	r.Refs.Fail(ref, failure)
	if causes.SuggestsNoStorage(failure.Cause) {
		r.Refused.Set()
	}
}

// reportRefusedPush does the work of Failed for a push that a verifier refuses. That is the verifier's job, and so no
// failure of this site. An event is added only when the reason changes.
func (r *Reporter) reportRefusedPush(ref catalog.Ref, failure refs.Failure) {
	summary := failure.Cause.GetSummary()
	if r.Refs.Unpublished(ref).GetTrouble().GetSummary() != summary {
		r.Events.Warning("Refused", ref.String(), summary)
		r.Logger.Info("a verifier refuses a push", "ref", ref.String(), "reason", summary)
	}
	r.Refs.Fail(ref, failure)
}

// withDiskDetails adds what is known about the disks to an error that they may have caused.
func (r *Reporter) withDiskDetails(err error) error {
	// A member that can't write its raft log keeps an old catalog, so its attempts end with ErrChanged.
	if diskErr := r.DiskError(); diskErr != nil && errors.Is(err, causes.ErrChanged) {
		err = fmt.Errorf("%w: %w: %w", err, causes.ErrBehind, diskErr)
	}
	return local.WithFreeSpace(r.Env, r.Config.Registry, err)
}

// logFailure logs a warning, unless one with the same reason was logged recently. It always logs the full error
// at the level debug.
func (r *Reporter) logFailure(key queue.Key, failure refs.Failure, wait time.Duration) {
	ref := key.Ref()
	explanation := failure.Cause
	advice := explanation.GetMend()

	displayed := any(explanation.GetSummary())
	if explanation.GetCause() == cause.AgentError {
		// The advice for this cause is to report a bug with the log, so the log needs the full error.
		displayed = failure.Err
	}

	reason := fmt.Sprint(explanation.GetCause(), displayed, advice)
	if suppressed, shouldLog := r.warnings.allow(reason, time.Now()); shouldLog {
		r.Logger.Warn("work on a ref failed", "ref", ref.String(), "digest", key.Digest, "error", displayed,
			"cause", explanation.GetCause(), "to_do", advice, "attempts", failure.Attempts, "retry_in", wait,
			"count", 1+suppressed)
	}
	r.Logger.Debug("work on a ref failed: the error in full", "ref", ref.String(), "digest", key.Digest,
		"error", failure.Err, "attempts", failure.Attempts, "retry_in", wait)
}

// suggestsOutage reports whether a failure may mean that the registry is down.
func suggestsOutage(failure refs.Failure) bool {
	if errors.Is(failure.Err, registry.ErrUnavailable) {
		return true
	}
	// A proxy may answer 404 or 401 to everything while the registry restarts, so the first few such answers count.
	mayBeProxy := errors.Is(failure.Err, registry.ErrNotFound) || errors.Is(failure.Err, registry.ErrUnauthorized)
	return mayBeProxy && failure.Attempts < states.FailedAttempts
}

const (
	// warnInterval is the minimum time between two warnings in the log for the same reason.
	warnInterval = 10 * time.Minute
	// maxWarnings is the number of reasons that a warningLimiter remembers.
	maxWarnings = 1024
)

// warningLimiter limits the warnings in the log to one for each reason in warnInterval. Often all refs fail
// for the same reason, such as a missing login.
type warningLimiter struct {
	mu sync.Mutex
	// last has the last warning for each reason.
	last lru.Cache[string, lastWarning]
}

// lastWarning has the time of the last warning for a reason, and the number of failures that were not logged
// since.
type lastWarning struct {
	at         time.Time
	suppressed int
}

// allow reports whether a failure should be logged now. If so, suppressed is the number of failures for the
// same reason that were not logged since the last warning.
func (w *warningLimiter) allow(reason string, now time.Time) (suppressed int, shouldLog bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.last == nil {
		w.last = lru.New[string, lastWarning](maxWarnings)
	}

	last, ok := w.last.Get(reason)
	if ok && now.Sub(last.at) < warnInterval {
		last.suppressed++
		w.last.Add(reason, last)
		return 0, false
	}
	w.last.Add(reason, lastWarning{at: now})
	return last.suppressed, true
}
