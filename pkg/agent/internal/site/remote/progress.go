package remote

import (
	"context"
	"fmt"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// progressTimeout bounds the request for the progress of another member.
const progressTimeout = 5 * time.Second

// ProgressOf asks the leader how far another member is with the delivery of a ref. progress is an opaque text
// that changes whenever the member makes progress. It is empty if the member has failed or is unreachable, or
// if the leader can't be asked. delivered is true if the member's registry has the ref.
func (r *Registries) ProgressOf(ctx context.Context, ref catalog.Ref, site string) (progress string, delivered bool) {
	roster := r.Node.Roster()
	// IsRoot means that this member is the leader. RootAddr is the leader's address.
	if roster.IsRoot {
		return progressIn(r.reportedState(ref, site), site)
	}

	ctx, cancel := context.WithTimeout(ctx, progressTimeout)
	defer cancel()
	req := &adminv1.WhereRequest{Ref: ref.String(), Reported: true}
	stream, err := r.Router.Member(ctx, roster.RootAddr).Where(peers.Forward(ctx), req)
	if err != nil {
		return "", false
	}
	where, err := stream.Recv()
	if err != nil {
		return "", false
	}
	return progressIn(where, site)
}

// reportedState returns the state of a ref at one site, according to the reports that this leader has. It
// fills in only the fields of the WhereResponse that progressIn reads.
func (r *Registries) reportedState(ref catalog.Ref, site string) *adminv1.WhereResponse {
	record, _ := r.Desired.Record(ref)
	view := r.Node.Health(ref)
	fabric := status.NewFabric(r.Config.Group, r.Desired, view, r.Node.HasOtherHistory)

	where := &adminv1.WhereResponse{Revision: record.GetRevision()}
	for _, health := range view.Sites {
		hasRegistry := health.GetRegistryType() != "none"
		if health.GetSite() != site || !hasRegistry {
			continue
		}
		reporter := status.ReportFor(view, health)
		verdict := fabric.AtWithReport(fabric.ReportOf(reporter, ref), ref, record)
		state := verdict.SiteRef()
		state.Site = site // the report may come from another member that stands in for the site
		where.Sites = append(where.Sites, state)
	}
	return where
}

// progressIn extracts the results of ProgressOf for one site from a WhereResponse.
func progressIn(where *adminv1.WhereResponse, site string) (progress string, delivered bool) {
	for _, s := range where.GetSites() {
		if s.GetSite() == site && states.Of(s) != states.Failed {
			progress = fmt.Sprintf("%s %s %d %d", s.GetState(), s.GetDigest(), s.GetBytesLeft(), where.GetRevision())
			return progress, states.Of(s) == states.Delivered
		}
	}
	return "", false
}
