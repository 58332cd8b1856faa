package overview

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
)

// AgentsAtOnce bounds the agents that are asked at the same time.
const AgentsAtOnce = 16

// AskBelow asks the other members and the attached groups that two functions select. ask gets the group of the agent
// that it calls. The second result lists those that did not answer.
func AskBelow[R any](
	ctx context.Context, o *Overview, actor string, member func(*treev1.SiteHealth) bool, group func(string) bool,
	ask func(ctx context.Context, c adminv1.AdminServiceClient, group string) (R, error),
) (answers []R, absent []*adminv1.Absent) {
	ctx = peers.OnBehalf(ctx, actor)
	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(AgentsAtOnce)
	call := func(c adminv1.AdminServiceClient, err error, group, site string) {
		g.Go(func() error {
			var answer R
			if err == nil {
				answer, err = ask(ctx, c, group)
			}
			mu.Lock()
			defer mu.Unlock()
			switch status.Code(err) {
			case codes.OK:
				answers = append(answers, answer)
			case codes.Unimplemented:
				absent = append(absent, &adminv1.Absent{Group: group, Site: site, Reason: "its agent is too old; upgrade it"})
			default:
				absent = append(absent, &adminv1.Absent{Group: group, Site: site, Reason: wording.Of(err)})
			}
			return nil
		})
	}
	for _, h := range o.Node.Health().Sites {
		if h.GetGroup() == o.Config.Group && h.GetSite() != o.Config.Site && member(h) {
			c, err := o.Reach(ctx, h.GetSite())
			call(c, err, o.Config.Group, h.GetSite())
		}
	}
	asked := map[string]bool{}
	for _, t := range o.Node.Tunnels() {
		if asked[t.Group] = true; group(t.Group) {
			call(adminv1.NewAdminServiceClient(t.Conn), nil, t.Group, "")
		}
	}
	_ = g.Wait() // each answer has its own error
	for child := range o.Node.Catalog().Groups() {
		if path := child.GetPath(); grouppath.Parent(path) == o.Config.Group && group(path) && !asked[path] {
			absent = append(absent, &adminv1.Absent{Group: path, Reason: "not attached here"})
		}
	}
	return answers, absent
}

// SortAbsent sorts by group and site.
func SortAbsent(absent []*adminv1.Absent) {
	slices.SortFunc(absent, func(x, y *adminv1.Absent) int {
		return cmp.Or(cmp.Compare(x.GetGroup(), y.GetGroup()), cmp.Compare(x.GetSite(), y.GetSite()))
	})
}
