package admin

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/problem"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file handles "fanoutctl deletions" for a group below headquarters. In such a group, deletions wait for
// approval only when a change of the group's subscription would remove tags. The group's leader answers these
// calls, because the subscription is taken from the leader's configuration.

// atSubscriber runs handle at the leader of a group below headquarters. group is this agent's group, which is
// also the default, or a group below it. call is the method of the gRPC client that forwards the request, and
// kind sets the rules for retries.
func atSubscriber[Req, Res any](
	ctx context.Context, s *Base, group string, kind route.Call, req *Req,
	call route.Method[Req, Res],
	handle func(ctx context.Context, req *Req, actor string) (*Res, error),
) (*Res, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	group = strings.TrimRight(group, "/")
	switch {
	case group != "" && group != s.Config.Group:
		leaveResponseAsIs := func(*Res) {}
		return atGroupBelow(ctx, s, actor, "decide about the deletions of", group, req, call, leaveResponseAsIs)
	case s.Config.Headquarters():
		return nil, status.Errorf(codes.InvalidArgument, "%s is headquarters, and keeps all tags; name a group below it, "+
			"or leave out --group", group)
	}

	return route.AtLeader(ctx, s.Router, actor, kind, req, call,
		func(ctx context.Context) (*Res, error) { return handle(ctx, req, actor) })
}

// waitingSubscriptions returns the changes of subscriptions that wait for approval, in this group and in the
// groups below that have reported one. It lists each group at most once.
func (s *CatalogHandlers) waitingSubscriptions() (waiting []*adminv1.WaitingSubscription) {
	// A condition describes such a change, and is nil if none waits. This group computes its own.
	own := causes.SubscriptionWaits(s.Desired.SubscriptionLoss())
	if causes.Exact(own) == cause.SubscriptionWaits {
		waiting = append(waiting, newWaitingSubscription(s.Config.Group, own))
	}

	isHandled := map[string]bool{s.Config.Group: true}
	for _, h := range s.Node.Health().Sites {
		reported := problem.Condition(h, cause.SubscriptionWaits)
		if causes.Exact(reported) == cause.SubscriptionWaits && !isHandled[h.GetGroup()] {
			isHandled[h.GetGroup()] = true
			waiting = append(waiting, newWaitingSubscription(h.GetGroup(), reported))
		}
	}
	return waiting
}

// newWaitingSubscription describes the waiting change of a group's subscription, and how to resolve it.
func newWaitingSubscription(group string, condition *treev1.Trouble) *adminv1.WaitingSubscription {
	return &adminv1.WaitingSubscription{Group: group, Summary: condition.GetSummary(), Mend: condition.GetMend()}
}

// subscriptionDeletions returns one page of the tags that the waiting change of this group's subscription
// would remove.
func (s *CatalogHandlers) subscriptionDeletions(
	_ context.Context, req *adminv1.DeletionsRequest, _ string,
) (*adminv1.DeletionsResponse, error) {
	group := s.Config.Group
	snap := s.Node.Catalog()

	// HoldsSubscription reports whether a change of the subscription waits for approval. It must come first,
	// because it refreshes the cached result that waitingSubscriptions reads.
	isWaiting := s.Desired.HoldsSubscription(snap)
	resp := &adminv1.DeletionsResponse{Group: group, Subscriptions: s.waitingSubscriptions()}
	if !isWaiting {
		return resp, nil
	}

	var last catalog.Ref // the last ref that was listed, at first that of the previous page
	last.Repository, last.Tag, _ = strings.Cut(req.GetAfter(), ":")
	for record := range s.Desired.WouldRemove(snap, last) {
		if limit := int(req.GetLimit()); limit > 0 && len(resp.Deletions) >= limit {
			resp.Next = last.String()
			break
		}
		last = catalog.RefOf(record)
		resp.Deletions = append(resp.Deletions, &adminv1.DeletionInfo{
			Ref:    last.String(),
			Digest: catalog.ShownBy(record, group),
			Site:   group,
			State:  "held",
		})
	}
	return resp, nil
}

// allowSubscription approves the waiting change of this group's subscription, by storing the leader's
// configured subscription in the catalog. The response counts the tags that are removed as a result.
func (s *CatalogHandlers) allowSubscription(
	ctx context.Context, req *adminv1.AllowDeletionsRequest, actor string,
) (*adminv1.AllowDeletionsResponse, error) {
	group := s.Config.Group
	snap := s.Node.Catalog()

	namesWholeGroup := req.GetAll() || req.GetGroup() != ""
	allowsWholeChange := namesWholeGroup && len(req.GetRefs()) == 0
	switch {
	case !allowsWholeChange:
		return nil, status.Errorf(codes.FailedPrecondition, "group %s is not headquarters, so only its changed subscription "+
			"can be allowed here, and only as a whole; run fanoutctl deletions allow --group %[1]s, or name the refs at "+
			"an agent of headquarters", group)
	case !s.Desired.HoldsSubscription(snap):
		return nil, status.Errorf(codes.FailedPrecondition, "no change of the subscription waits at %s, the root of %s; "+
			"change subscribe with fanoutctl apply, or in the configuration of all members", s.Config.Site, group)
	}

	resp := &adminv1.AllowDeletionsResponse{Group: group}
	var fromStart catalog.Ref
	for range s.Desired.WouldRemove(snap, fromStart) {
		resp.Settled++
	}

	if err := s.Node.Change(ctx, actor, s.Node.OwnSettings()); err != nil {
		return nil, changeStatus(err)
	}
	s.Events.Normal("DeletionsAllowed", noRef, fmt.Sprintf("%d, by %s", resp.GetSettled(), actor))
	return resp, nil
}
