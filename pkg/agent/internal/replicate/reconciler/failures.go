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
	"github.com/fanout-io/fanout/pkg/config"
)

// Reporter explains why work on a ref failed: in the log, the metrics, the events and the ref's state.
type Reporter struct {
	Config    *config.Config
	Env       *env.Env
	Refs      *refs.Table
	Explainer *causes.Explainer
	// DiskError returns why the raft log can't be written, or nil.
	DiskError func() error
	Recheck   wait.Notifier // set when the registry may not answer
	Refused   wait.Notifier // set when the registry may store nothing
	Counts    *telemetry.Counts
	Events    *telemetry.Events
	Logger    *slog.Logger

	warnings warningLimiter
}

// Failed reports that work on a key has failed, and is retried after wait.
func (r *Reporter) Failed(key queue.Key, failure refs.Failure, wait time.Duration) {
	ref := key.Ref()
	err := failure.Err
	failures := failure.Attempts
	if disk := r.DiskError(); disk != nil && errors.Is(err, causes.ErrChanged) {
		err = fmt.Errorf("%w: %w: %w", err, causes.ErrBehind, disk)
	}
	err = local.WithFreeSpace(r.Env, r.Config.Registry, err)
	r.Explainer.NoteMissing(ref.Repository, err)
	explanation := r.Explainer.Explain(ref, err)
	failure.Err = err
	failure.Cause = explanation
	failure.NextAttempt = r.Env.Now().Add(wait)
	if causes.IsPullRule(explanation) {
		r.reportRefusedPull(ref, failure)
		return
	}
	displayed := any(explanation.GetSummary())
	if explanation.GetCause() == cause.AgentError {
		displayed = err // the advice is to report it with the log
	}
	if suppressed, shouldLog := r.warnings.allow(fmt.Sprint(explanation.GetCause(), displayed, explanation.GetMend()), time.Now()); shouldLog {
		r.Logger.Warn("work on a ref failed", "ref", ref.String(), "digest", key.Digest, "error", displayed,
			"cause", explanation.GetCause(), "to_do", explanation.GetMend(), "attempts", failures, "retry_in", wait, "count", 1+suppressed)
	}
	r.Logger.Debug("work on a ref failed: the error in full", "ref", ref.String(), "digest", key.Digest, "error", err,
		"attempts", failures, "retry_in", wait)
	r.Counts.Failed(explanation.GetCause())
	r.Events.Add("Warning", "Failed", ref.String(), explanation.GetSummary(), wording.Error(err))
	// A proxy may answer 404 or 401 to everything while the registry restarts. The monitor must know before a wave fails.
	mayBeProxy := errors.Is(err, registry.ErrNotFound) || errors.Is(err, registry.ErrUnauthorized)
	isEarly := failures < states.FailedAttempts
	if errors.Is(err, registry.ErrUnavailable) || (mayBeProxy && isEarly) {
		r.Recheck.Set()
	}
	r.Refs.Fail(ref, failure)
	if causes.SuggestsNoStorage(explanation) {
		r.Refused.Set()
	}
}

const (
	// warnInterval is how often the log repeats why work fails.
	warnInterval = 10 * time.Minute
	// maxWarnings bounds the reasons that are remembered.
	maxWarnings = 1024
)

// warningLimiter limits the warnings in the log to one for each reason, since often all refs fail for the same one, such as a
// missing login.
type warningLimiter struct {
	mu   sync.Mutex
	last lru.Cache[string, lastWarning] // by reason
}

// lastWarning is the last one for a reason, and the failures since.
type lastWarning struct {
	at         time.Time
	suppressed int
}

// allow reports whether to log a failure, and how many others for the same reason were not logged before.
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
