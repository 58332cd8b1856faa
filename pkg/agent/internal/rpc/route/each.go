package route

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// AgentsAtOnce bounds the agents that are asked at the same time.
const AgentsAtOnce = 16

// Each asks the other members and the child groups that the filters member and group select. ask gets the group of
// the agent that it calls. The second result lists the agents that did not answer.
func Each[R any](
	ctx context.Context, r *Router, actor string, member func(*treev1.SiteHealth) bool, group func(string) bool,
	ask func(ctx context.Context, c adminv1.AdminServiceClient, group string) (R, error),
) (answers []R, absent []*adminv1.Absent) {
	ctx = peers.OnBehalf(ctx, actor)
	var mu sync.Mutex
	var g errgroup.Group
	g.SetLimit(AgentsAtOnce)
	call := func(c adminv1.AdminServiceClient, group, site string) {
		g.Go(func() error {
			answer, err := ask(ctx, c, group)
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				answers = append(answers, answer)
			} else {
				absent = append(absent, &adminv1.Absent{Group: group, Site: site, Reason: whyAbsent(err)})
			}
			return nil
		})
	}
	for _, h := range r.Node.Health().Sites {
		if h.GetGroup() == r.Config.Group && h.GetSite() != r.Config.Site && member(h) {
			call(r.Site(ctx, h.GetSite()), r.Config.Group, h.GetSite())
		}
	}
	asked := map[string]bool{}
	for _, t := range r.Node.Tunnels() {
		asked[t.Group] = true
		if group(t.Group) {
			call(adminv1.NewAdminServiceClient(t.Conn), t.Group, "")
		}
	}
	_ = g.Wait() // each answer has its own error
	for child := range r.Node.Catalog().Groups() {
		if path := child.GetPath(); grouppath.Parent(path) == r.Config.Group && group(path) && !asked[path] {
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
