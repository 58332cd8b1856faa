package stopgap

import (
	"context"
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
)

const (
	// pollInterval is the time between two checks for a condition. It is also the first pause after a failed
	// report.
	pollInterval = 2 * time.Second
	// maxReportPause is the longest pause between two reports. A successful report is repeated after this
	// time, because a newly elected leader does not have it.
	maxReportPause = 5 * time.Minute
	// reportTimeout bounds one call.
	reportTimeout = 20 * time.Second
)

// Reporter reports to other agents why this agent takes no part in its group. That reason is called the
// condition, and is sent as a treev1.Trouble message. Reporter needs no disk.
type Reporter struct {
	Config   *config.Config
	Env      *env.Env
	Identity *identity.Source // nil without TLS
	// Condition returns the condition to report, or nil if there is none. members are the fabric addresses of
	// the other members of the group, if they are known.
	Condition func() (_ *treev1.Trouble, members []string)
	// Parents returns the fabric addresses of the groups above.
	Parents func() []string
}

// Run checks for a condition and reports it, until ctx ends. A report that has failed, or that may be overwritten,
// is repeated with exponential backoff.
func (r *Reporter) Run(ctx context.Context) {
	var lastReport time.Time
	var pause time.Duration // the time from lastReport to the next report
	for wait.Sleep(ctx, pollInterval) {
		condition, members := r.Condition()
		if condition == nil {
			pause = 0 // The next condition is reported at once.
			continue
		}
		if time.Since(lastReport) < pause {
			continue
		}

		isLasting := r.reportToMemberOrParent(ctx, condition, members)
		lastReport = time.Now()
		if isLasting {
			pause = maxReportPause
		} else {
			pause = max(2*pause, pollInterval)
			pause = min(pause, maxReportPause)
		}
	}
}

// reportToMemberOrParent sends the report to another member or, if none accepts it, to a parent. isLasting is
// true if the report was accepted, and nothing will overwrite it.
//
// A report to a parent lasts only if this agent is the sole known member of its group. Otherwise the group's
// leader overwrites the report.
func (r *Reporter) reportToMemberOrParent(
	ctx context.Context, condition *treev1.Trouble, members []string,
) (isLasting bool) {
	if r.reportToFirst(ctx, condition, members) {
		return true
	}
	isAcceptedByParent := r.reportToFirst(ctx, condition, r.Parents())
	isSoleMember := len(members) == 0
	return isAcceptedByParent && isSoleMember
}

// reportToFirst sends the report to the agents at addrs, until one of them has accepted it.
func (r *Reporter) reportToFirst(ctx context.Context, condition *treev1.Trouble, addrs []string) (accepted bool) {
	conns := peers.NewPeers(r.Env, r.Identity, r.Config.Group, nil /* statsHandler */, nil /* wrap */)
	defer conns.Close()

	_, err := known.Ask(ctx, addrs, func(ctx context.Context, addr string) (*treev1.ReportDownResponse, error) {
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()

		conn, err := conns.Conn(ctx, addr)
		if err != nil {
			return nil, err
		}
		return treev1.NewTreeServiceClient(conn).ReportDown(ctx,
			&treev1.ReportDownRequest{Group: r.Config.Group, Site: r.Config.Site, Problem: condition})
	})
	return err == nil
}
