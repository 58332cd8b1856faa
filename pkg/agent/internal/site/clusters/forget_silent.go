package clusters

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
)

const (
	// overdueAge is the age of its stored report at which a cluster is overdue. It includes storeInterval, because
	// an unchanged report is stored only that often, so the last report may be newer than the stored one.
	overdueAge = running.ForgetAfter + storeInterval
	// overdueGrace is how long a leader waits for a report of an overdue cluster before it forgets the cluster.
	// The site may have been switched off, and a working reporter reports within overdueGrace.
	overdueGrace = running.MaxTTL

	// retentionActor is the name under which the changes of ForgetSilent are recorded.
	retentionActor = "retention"
)

// overdueKey identifies a stored report that the leader has found too old. It includes the report's time and
// the raft term, so that overdueGrace starts again after a new report or an election.
type overdueKey struct {
	cluster string
	// reportedAt is in Unix seconds.
	reportedAt int64
	term       uint64
}

// ForgetSilent removes the clusters that have not reported for running.ForgetAfter from the catalog. It does nothing
// unless this member is the leader and its clock is trusted. Call it every few minutes.
func (r *Reports) ForgetSilent(ctx context.Context) (errs error) {
	if err := r.storeLock.Lock(ctx); err != nil {
		return err
	}
	defer r.storeLock.Unlock()

	// Rebuild overdueSince in each call, so that it keeps only the reports that are still overdue.
	previous := r.overdueSince
	r.overdueSince = map[overdueKey]time.Time{}
	if !r.Node.IsRoot() || r.Env.ClockDoubt() != nil {
		return nil
	}

	// Believed is the current time, but stands still while the machine's clock is in doubt. So a wrong clock
	// makes no report overdue.
	now := r.Env.Believed()
	for _, cluster := range r.Node.Catalog().Clusters() {
		age := now.Sub(cluster.GetReportedAt().AsTime())
		if age < -storeInterval {
			// A wrong clock has dated the report in the future.
			errs = errors.Join(errs, r.redate(ctx, cluster, now))
			continue
		}
		if age < overdueAge {
			continue
		}

		since := r.markOverdue(cluster, previous)
		if time.Since(since) >= overdueGrace {
			errs = errors.Join(errs, r.forget(ctx, retentionActor, cluster.GetName()))
		}
	}
	return errs
}

// redate stores a cluster's report again, so that its age counts from now.
func (r *Reports) redate(ctx context.Context, cluster *catalogv1.Cluster, now time.Time) error {
	dated := proto.CloneOf(cluster)
	dated.ReportedAt = timestamppb.New(now)
	return r.commitCluster(ctx, retentionActor, &catalogv1.NoteCluster{Cluster: dated})
}

// markOverdue adds a cluster to r.overdueSince, and returns when this leader first found it overdue. previous
// is r.overdueSince as the last call of ForgetSilent left it.
func (r *Reports) markOverdue(cluster *catalogv1.Cluster, previous map[overdueKey]time.Time) time.Time {
	key := overdueKey{cluster: cluster.GetName(), reportedAt: cluster.GetReportedAt().GetSeconds(), term: r.Node.Term()}
	since, seen := previous[key]
	if !seen {
		since = time.Now()
	}
	r.overdueSince[key] = since
	return since
}
