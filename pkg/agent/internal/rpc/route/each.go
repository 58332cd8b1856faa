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

// AgentsAtOnce bounds the number of agents that are asked at the same time.
const AgentsAtOnce = 16

// Each calls ask concurrently, in the name of actor, for the other members of this group that selectsMember
// accepts, and for the child groups that selectsGroup accepts. ask receives a client of the agent and the path
// of its group.
//
// The answers are in no particular order. absent lists the members and groups that did not answer.
func Each[R any](
	ctx context.Context, router *Router, actor string,
	selectsMember func(*treev1.SiteHealth) bool, selectsGroup func(string) bool,
	ask func(ctx context.Context, c adminv1.AdminServiceClient, group string) (R, error),
) (answers []R, absent []*adminv1.Absent) {
	ctx = peers.OnBehalf(ctx, actor)

	var mu sync.Mutex // guards answers and absent
	var workers errgroup.Group
	workers.SetLimit(AgentsAtOnce)
	startAsk := func(c adminv1.AdminServiceClient, group, site string) {
		workers.Go(func() error {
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

	for _, health := range router.Node.Health().Sites {
		isOtherMember := health.GetGroup() == router.Config.Group && health.GetSite() != router.Config.Site
		if isOtherMember && selectsMember(health) {
			startAsk(router.Site(ctx, health.GetSite()), router.Config.Group, health.GetSite())
		}
	}

	// A child group is asked through its tunnel, the connection that it has opened to this agent.
	isAttached := map[string]bool{}
	for _, tunnel := range router.Node.Tunnels() {
		isAttached[tunnel.Group] = true
		if selectsGroup(tunnel.Group) {
			startAsk(adminv1.NewAdminServiceClient(tunnel.Conn), tunnel.Group, "" /* site */)
		}
	}
	_ = workers.Wait() // errors are collected in absent

	// A child group without a tunnel could not be asked.
	for group := range router.Node.Catalog().Groups() {
		path := group.GetPath()
		isChild := grouppath.Parent(path) == router.Config.Group
		if isChild && selectsGroup(path) && !isAttached[path] {
			absent = append(absent, &adminv1.Absent{Group: path, Reason: "not attached here"})
		}
	}
	return answers, absent
}

// SortAbsent sorts a list of agents that did not answer by group, and then by site.
func SortAbsent(absent []*adminv1.Absent) {
	slices.SortFunc(absent, func(x, y *adminv1.Absent) int {
		return cmp.Or(cmp.Compare(x.GetGroup(), y.GetGroup()), cmp.Compare(x.GetSite(), y.GetSite()))
	})
}
