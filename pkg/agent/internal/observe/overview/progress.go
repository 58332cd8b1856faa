package overview

import (
	"context"
	"fmt"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// progressTimeout bounds the request for the progress of another member.
const progressTimeout = 5 * time.Second

// ProgressOf asks the root for the progress of another member with a ref. The text differs whenever there was progress;
// it is empty if the member failed or is unreachable, or if the root can't be asked. delivered means that the member's
// registry has the ref.
func (o *Overview) ProgressOf(ctx context.Context, ref catalog.Ref, site string) (progress string, delivered bool) {
	roster := o.Node.Roster()
	if roster.IsRoot {
		rec, _ := o.Desired.Record(ref)
		return progressIn(o.Where(ref, rec), site)
	}
	ctx, cancel := context.WithTimeout(ctx, progressTimeout)
	defer cancel()
	stream, err := o.Router.Member(ctx, roster.RootAddr).Where(peers.Forward(ctx),
		&adminv1.WhereRequest{Ref: ref.String(), Reported: true})
	if err != nil {
		return "", false
	}
	w, err := stream.Recv()
	if err != nil {
		return "", false
	}
	return progressIn(w, site)
}

func progressIn(w *adminv1.WhereResponse, site string) (progress string, delivered bool) {
	for _, s := range w.GetSites() {
		if s.GetSite() == site && states.Of(s) != states.Failed {
			progress = fmt.Sprintf("%s %s %d %d", s.GetState(), s.GetDigest(), s.GetBytesLeft(), w.GetRevision())
			return progress, states.Of(s) == states.Delivered
		}
	}
	return "", false
}
