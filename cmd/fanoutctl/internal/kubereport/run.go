// Package kubereport is the reporter for Kubernetes. It reports to a site which images run in some namespaces
// of a cluster, and whether they are healthy. It changes nothing in the cluster.
//
// The reporter works in rounds. Each round lists the objects, evaluates them, and sends the result. DESIGN.md
// explains the rules of the evaluation.
package kubereport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
)

const (
	// minPause and maxPause limit the pause between two rounds.
	minPause = 5 * time.Second
	maxPause = time.Minute
	// pauseFactor is the length of the pause, as a multiple of the time that reading the objects has taken.
	// With 4, the reporter keeps a slow API server busy for only a fifth of the time.
	pauseFactor = 4

	// readTimeout is the time limit for listing all objects of a round.
	readTimeout = time.Minute
	// sendTimeout is the time limit for sending a report.
	sendTimeout = 15 * time.Second

	// ttlFactor is how long a report stays valid, as a multiple of the pause. A report must outlast a few
	// failed rounds.
	ttlFactor = 6
	// logInterval is the time after which a lasting error is logged again.
	logInterval = time.Minute
)

var errSiteSilent = errors.New("the site has not answered in time: check that the pod can reach its agents, and that they have a leader")

// Send delivers one report to the site.
type Send func(ctx context.Context, report *adminv1.ReportClusterRequest) error

// Report sends a report after each round, until ctx ends. grace is how long failures may continue before an
// image is reported as failing. While the objects can't be read, it sends no reports, so that the last report
// expires at the site.
func (c *Cluster) Report(ctx context.Context, grace time.Duration, send Send, log *slog.Logger) {
	r := &reporter{read: c.read, send: send, log: log, tracker: newTracker(grace)}
	r.run(ctx)
}

// reporter runs the rounds of Cluster.Report.
type reporter struct {
	read    func(context.Context) (*objects, error)
	send    Send
	log     *slog.Logger
	tracker *tracker

	// lastSucceeded is true if the last round has delivered its report.
	lastSucceeded bool
	// warnedFailedAt is when the warning about a failed round was last logged.
	warnedFailedAt time.Time
	// warnedIncompleteAt is when the warning about incomplete reports was last logged.
	warnedIncompleteAt time.Time
}

// run runs rounds until ctx ends.
func (r *reporter) run(ctx context.Context) {
	for {
		pause, err := r.round(ctx)
		if ctx.Err() != nil {
			return
		}
		r.logOutcome(err, pause)

		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// logOutcome logs when the rounds begin to succeed or to fail, and repeats the warning every logInterval while
// they fail. err is the result of the round that has just ended.
func (r *reporter) logOutcome(err error, pause time.Duration) {
	if err == nil {
		if !r.lastSucceeded {
			r.log.Info("the site takes the reports")
		}
		r.lastSucceeded = true
		return
	}

	if r.lastSucceeded || time.Since(r.warnedFailedAt) >= logInterval {
		r.log.Warn("nothing was reported", "error", err, "retry_in", pause)
		r.warnedFailedAt = time.Now()
	}
	r.lastSucceeded = false
}

// round reads the objects, and sends one report. It returns the pause before the next round. The pause is
// valid even if there is an error.
func (r *reporter) round(ctx context.Context) (pause time.Duration, _ error) {
	start := time.Now()
	readCtx, cancelRead := context.WithTimeout(ctx, readTimeout)
	defer cancelRead()
	all, err := r.read(readCtx)
	pause = min(max(minPause, pauseFactor*time.Since(start)), maxPause)
	if err != nil {
		// Ask a failing API server less often, and not before the time that it has asked for.
		busy, _ := errors.AsType[busyError](err)
		return max(pause, 2*minPause, busy.retryAfter), err
	}

	report := r.tracker.buildReport(all, start)
	if len(report.Images) > running.MaxImages {
		return maxPause, fmt.Errorf("the namespaces run %d images, and the limit is %d: divide them among several reporters",
			len(report.Images), running.MaxImages)
	}

	// An incomplete report is still sent. It may lack its list by workload, or the objects that the reporter was
	// not allowed to list.
	if n := len(report.Workloads); n > running.MaxWorkloads {
		report.Workloads = nil
		r.warnIncomplete(fmt.Errorf(
			"the workloads have %d images, and only %d can be told apart: divide the namespaces among several reporters",
			n, running.MaxWorkloads))
	} else if all.forbidden != nil {
		r.warnIncomplete(all.forbidden)
	}

	report.Ttl = durationpb.New(ttlFactor * pause)
	sendCtx, cancelSend := context.WithTimeoutCause(ctx, sendTimeout, errSiteSilent)
	defer cancelSend()
	return pause, r.send(sendCtx, report)
}

// warnIncomplete logs why the reports are incomplete, at most once in each logInterval.
func (r *reporter) warnIncomplete(cause error) {
	if time.Since(r.warnedIncompleteAt) >= logInterval {
		r.log.Warn("the reports are incomplete, so waves do not wait for all workloads", "error", cause)
		r.warnedIncompleteAt = time.Now()
	}
}
