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

// overdueGrace is how long a leader listens for a cluster that is overdue. The site may have been switched off, and a
// reporter that works reports within that time.
const overdueGrace = running.MaxTTL

// overdueKey names a report that a leader has found too old in one term.
type overdueKey struct {
	cluster    string
	reportedAt int64 // in seconds
	term       uint64
}

// ForgetSilent makes the leader forget the clusters that have not reported for running.Lapse. Call it every few minutes.
func (r *Reports) ForgetSilent(ctx context.Context) (errs error) {
	if err := r.storeLock.Lock(ctx); err != nil {
		return err
	}
	defer r.storeLock.Unlock()
	previous := r.overdueSince
	r.overdueSince = map[overdueKey]time.Time{}
	if !r.Node.IsRoot() || r.Env.ClockDoubt() != nil {
		return nil
	}
	now := r.Env.Believed()
	for _, cluster := range r.Node.Catalog().Clusters() {
		age := now.Sub(cluster.GetReportedAt().AsTime())
		if age < -storeEvery { // a wrong clock has dated it, so its days count from now
			dated := proto.CloneOf(cluster)
			dated.ReportedAt = timestamppb.New(now)
			errs = errors.Join(errs, r.commitCluster(ctx, "retention", &catalogv1.NoteCluster{Cluster: dated}))
		}
		if age < running.Lapse+storeEvery { // the last reports may not have been stored
			continue
		}
		key := overdueKey{cluster.GetName(), cluster.GetReportedAt().GetSeconds(), r.Node.Term()}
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
