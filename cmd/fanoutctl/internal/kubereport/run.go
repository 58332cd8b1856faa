// Package kubereport tells a site what runs in some namespaces of a Kubernetes cluster. It changes nothing there.
// DESIGN.md explains how it judges.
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
	minPause    = 5 * time.Second
	maxPause    = time.Minute
	readTimeout = time.Minute
	sendTimeout = 15 * time.Second
	// pauseFactor lets the reporter keep a slow API server busy for only a fifth of the time.
	pauseFactor = 4
	// ttlFactor lets a report outlast a few rounds that fail.
	ttlFactor = 6
	// logInterval is how often an error that lasts is logged.
	logInterval = time.Minute
)

var errSiteSilent = errors.New("the site has not answered in time: check that the pod can reach its agents, and that they have a leader")

// Send delivers one report to the site.
type Send func(ctx context.Context, report *adminv1.ReportClusterRequest) error

// Report sends reports until ctx ends. It sends none while it can't read everything, so the last one expires.
func (c *Cluster) Report(ctx context.Context, grace time.Duration, send Send, log *slog.Logger) {
	r := &reporter{read: c.read, send: send, log: log, tracker: newTracker(grace)}
	r.run(ctx)
}

type reporter struct {
	read               func(context.Context) (*objects, error)
	send               Send
	log                *slog.Logger
	tracker            *tracker
	warnedIncompleteAt time.Time
}

func (r *reporter) run(ctx context.Context) {
	var lastSucceeded bool
	var warnedAt time.Time
	for {
		pause, err := r.round(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err == nil && !lastSucceeded:
			r.log.Info("the site takes the reports")
		case err != nil && (lastSucceeded || time.Since(warnedAt) >= logInterval):
			r.log.Warn("nothing was reported", "error", err, "retry_in", pause)
			warnedAt = time.Now()
		}
		lastSucceeded = err == nil
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// round sends one report, and returns the time until the next one.
func (r *reporter) round(ctx context.Context) (pause time.Duration, _ error) {
	start := time.Now()
	readCtx, cancelRead := context.WithTimeout(ctx, readTimeout)
	defer cancelRead()
	all, err := r.read(readCtx)
	pause = min(max(minPause, pauseFactor*time.Since(start)), maxPause)
	if err != nil {
		return max(pause, 2*minPause), err
	}

	report := r.tracker.buildReport(all, start)
	if len(report.Images) > running.MaxImages {
		return maxPause, fmt.Errorf("the namespaces run %d images, and the limit is %d: divide them among several reporters",
			len(report.Images), running.MaxImages)
	}
	incompleteErr := all.listErr
	if n := len(report.Workloads); n > running.MaxWorkloads {
		report.Workloads = nil
		incompleteErr = fmt.Errorf("the workloads have %d images, and only %d can be told apart: divide the namespaces among several reporters",
			n, running.MaxWorkloads)
	}
	if incompleteErr != nil && time.Since(r.warnedIncompleteAt) >= logInterval {
		r.log.Warn("the reports are incomplete, so waves do not wait for all workloads", "error", incompleteErr)
		r.warnedIncompleteAt = time.Now()
	}
	report.Ttl = durationpb.New(ttlFactor * pause)
	sendCtx, cancelSend := context.WithTimeoutCause(ctx, sendTimeout, errSiteSilent)
	defer cancelSend()
	return pause, r.send(sendCtx, report)
}
