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

// overdueGrace is how long a leader waits for a report of an overdue cluster before it forgets the cluster. A
// cluster is overdue if it has not reported for running.ForgetAfter. The site may have been switched off, and a
// working reporter reports within overdueGrace.
const overdueGrace = running.MaxTTL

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
			// A wrong clock has dated the report in the future. Date it again, so that its age counts from now.
			dated := proto.CloneOf(cluster)
			dated.ReportedAt = timestamppb.New(now)
			// "retention" is the actor of the change, here and in the call of forget below.
			errs = errors.Join(errs, r.commitCluster(ctx, "retention", &catalogv1.NoteCluster{Cluster: dated}))
		}

		// Unchanged reports are not stored, so the last report may be up to storeInterval newer than the
		// stored one. So add storeInterval to the age at which a cluster is overdue.
		if age < running.ForgetAfter+storeInterval {
			continue
		}

		// The cluster is overdue. Forget it once this leader has waited overdueGrace for a new report.
		key := overdueKey{cluster: cluster.GetName(), reportedAt: cluster.GetReportedAt().GetSeconds(), term: r.Node.Term()}
		since, seen := previous[key]
		if !seen {
			since = time.Now()
		}
		r.overdueSince[key] = since
		if time.Since(since) >= overdueGrace {
			errs = errors.Join(errs, r.forget(ctx, "retention", cluster.GetName()))
		}
	}
	return errs
}
