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

// lastChance is how long a leader listens for a cluster that is overdue. The site may have been switched off, and a
// reporter that works reports within that time.
const lastChance = running.MaxTTL

// overdue names a report that a leader has found too old in one term.
type overdue struct {
	cluster  string
	reported int64 // in seconds
	term     uint64
}

// ForgetSilent makes the leader forget the clusters that have not reported for running.Lapse. Call it every few minutes.
func (r *Reports) ForgetSilent(ctx context.Context) (failed error) {
	if err := r.storing.Lock(ctx); err != nil {
		return err
	}
	defer r.storing.Unlock()
	before := r.overdue
	r.overdue = map[overdue]time.Time{}
	if !r.Node.IsRoot() || r.Env.ClockDoubt() != nil {
		return nil
	}
	now := r.Env.Believed()
	for _, c := range r.Node.Catalog().Clusters() {
		age := now.Sub(c.GetReportedAt().AsTime())
		if age < -storeEvery { // a wrong clock has dated it, so its days count from now
			dated := proto.CloneOf(c)
			dated.ReportedAt = timestamppb.New(now)
			failed = errors.Join(failed, r.note(ctx, "retention", &catalogv1.NoteCluster{Cluster: dated}))
		}
		if age < running.Lapse+storeEvery { // the last reports may not have been stored
			continue
		}
		key := overdue{c.GetName(), c.GetReportedAt().GetSeconds(), r.Node.Term()}
		since, seen := before[key]
		if !seen {
			since = time.Now()
		}
		r.overdue[key] = since
		if time.Since(since) >= lastChance {
			failed = errors.Join(failed, r.forget(ctx, "retention", c.GetName()))
		}
	}
	return failed
}
