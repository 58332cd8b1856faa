package overview

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// progressTimeout bounds the question how far another member is.
const progressTimeout = 5 * time.Second

// Reach returns a client of the admin service that leads to another site: to the site itself if it is a member of this
// group, or through its tunnel to the root of the child group on the route.
func (o *Overview) Reach(ctx context.Context, site string) (adminv1.AdminServiceClient, error) {
	if m := o.Node.Catalog().Member(site); m.GetFabricAddress() != "" {
		conn, err := o.Dial(ctx, m.GetFabricAddress())
		if err != nil {
			return nil, status.Error(codes.Unavailable, wording.Error(err))
		}
		return adminv1.NewAdminServiceClient(conn), nil
	}
	h := o.Node.SiteHealth(site)
	switch {
	case h == nil:
		return nil, o.UnknownSite(o.Node.Health(), site, "verify")
	case h.GetGroup() == o.Config.Group:
		return nil, status.Errorf(codes.Unavailable,
			"the fabric address of %s is not known; its agent has not joined yet", site)
	}
	if t, ok := o.Node.Toward(h.GetGroup()); ok {
		return adminv1.NewAdminServiceClient(t.Conn), nil
	}
	return nil, status.Errorf(codes.Unavailable,
		"%s is in group %s, which can't be reached from here now: the group on the route is not attached", site, h.GetGroup())
}

// ProgressOf asks the root for the progress of another member with a ref. The text differs whenever there was progress;
// it is empty if the member failed or is unreachable, or if the root can't be asked.
func (o *Overview) ProgressOf(ctx context.Context, ref catalog.Ref, site string) string {
	roster := o.Node.Roster()
	if roster.IsRoot {
		rec, _ := o.Desired.Record(ref)
		return progressIn(o.Where(ref, rec), site)
	}
	conn, err := o.Dial(ctx, roster.RootAddr)
	if err != nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, progressTimeout)
	defer cancel()
	stream, err := adminv1.NewAdminServiceClient(conn).Where(peers.Forward(ctx),
		&adminv1.WhereRequest{Ref: ref.String(), Reported: true})
	if err != nil {
		return ""
	}
	w, err := stream.Recv()
	if err != nil {
		return ""
	}
	return progressIn(w, site)
}

func progressIn(w *adminv1.WhereResponse, site string) string {
	for _, s := range w.GetSites() {
		if s.GetSite() == site && states.Of(s) != states.Failed {
			return fmt.Sprintf("%s %s %d %d", s.GetState(), s.GetDigest(), s.GetBytesLeft(), w.GetRevision())
		}
	}
	return ""
}
