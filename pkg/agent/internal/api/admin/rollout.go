package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// noPeriodicRefresh makes a watch send a response only after a change.
	noPeriodicRefresh = 0
	// maxLabelWait is how long a single response about a rollout waits for the labels of its images.
	maxLabelWait = 2 * time.Second
)

// RolloutHandlers implement the methods that list plans, and that start, list and steer rollouts.
type RolloutHandlers struct {
	*Base
	// Planner computes and checks the rollout for a promotion.
	Planner *promotion.Planner
	// Releases makes the requests for the same release run one at a time.
	Releases   *promotion.Turns
	Publishing *PublishHandlers
	Tracer     telemetry.Tracer
	// CheckProject returns an error if a repository's project is private, but the groups still treat it as
	// public. They would then let too many clients pull the repository.
	CheckProject func(ctx context.Context, repo string) error
}

// Rollouts implements adminv1.AdminServiceServer. It sends the list of rollouts, or the details of one
// rollout.
func (s *RolloutHandlers) Rollouts(
	req *adminv1.RolloutsRequest, stream grpc.ServerStreamingServer[adminv1.RolloutsResponse],
) error {
	ctx := stream.Context()
	actor, err := s.actor(ctx)
	if err != nil {
		return err
	}

	// Only headquarters stores the rollouts. A group below can derive a regional list from its records and its
	// sites' reports.
	if req.GetRegional() && req.GetId() == "" && !s.Config.Headquarters() {
		return s.serveRegionalRollouts(req, stream, actor)
	}

	if err := s.requireHeadquarters("ask for rollouts"); err != nil {
		return err
	}
	return route.StreamAtLeader(s.Router, actor, route.ReadCatalog, req, stream, adminv1.AdminServiceClient.Rollouts,
		func() error { return s.serveStoredRollouts(ctx, req, stream) })
}

// serveRegionalRollouts sends the rollouts as a group below headquarters sees them.
func (s *RolloutHandlers) serveRegionalRollouts(
	req *adminv1.RolloutsRequest, stream grpc.ServerStreamingServer[adminv1.RolloutsResponse], actor string,
) error {
	listRegional := s.Overview.RegionalRollouts()
	return route.WatchAtLeader(s.Router, actor, route.ReadStatus, req, req.GetWatch(), stream,
		adminv1.AdminServiceClient.Rollouts,
		func(string) error {
			return stream.Send(&adminv1.RolloutsResponse{AsOf: timestamppb.New(s.Env.Now()), Regional: listRegional()})
		})
}

// serveStoredRollouts runs at the leader of headquarters. It sends the answer once or, for a watch, again after
// each change.
func (s *RolloutHandlers) serveStoredRollouts(
	ctx context.Context, req *adminv1.RolloutsRequest, stream grpc.ServerStreamingServer[adminv1.RolloutsResponse],
) error {
	describer := s.Planner.NewDescriber()
	send := func() error {
		if req.GetId() == "" {
			return s.sendList(req, stream, describer)
		}
		return s.sendRollout(ctx, req, stream, describer)
	}

	if !req.GetVersions() || req.GetId() == "" {
		return s.Router.Repeat(ctx, req.GetWatch(), noPeriodicRefresh, send)
	}

	// The versions of one rollout include the labels of its images, which are in the registry.
	r, err := s.findRollout(req.GetId())
	if err != nil {
		return err
	}
	if req.GetWatch() {
		return s.watchWithLabels(ctx, r, send)
	}
	s.Planner.FillLabelCache(ctx, r, maxLabelWait)
	return send()
}

// watchWithLabels calls send now and after each change, until ctx ends. It reads the labels of a rollout's images in
// the background, so that a slow registry does not hold up the watch.
func (s *RolloutHandlers) watchWithLabels(ctx context.Context, r *catalogv1.Rollout, send func() error) error {
	var sending wait.Lock
	sendInTurn := func() error {
		sending.Hold()
		defer sending.Unlock()
		return send()
	}

	var reading sync.WaitGroup
	defer reading.Wait()
	readCtx, stopReading := context.WithCancel(ctx)
	defer stopReading()
	reading.Go(func() {
		s.Planner.FollowLabels(readCtx, r, func() {
			if readCtx.Err() == nil {
				_ = sendInTurn() // The watch meets the same error, and ends with it.
			}
		})
	})

	return s.Router.Repeat(ctx, true /* watch */, noPeriodicRefresh, sendInTurn)
}

// sendList sends the current list of rollouts.
func (s *RolloutHandlers) sendList(
	req *adminv1.RolloutsRequest, stream grpc.ServerStreamingServer[adminv1.RolloutsResponse], describer *promotion.Describer,
) error {
	snap := s.Node.Catalog()
	var versions map[string]*adminv1.RolloutVersions
	if req.GetVersions() {
		versions = describer.List(snap)
	}

	return rollout.List(snap, req, s.Env.Now(), s.Logger, func(resp *adminv1.RolloutsResponse) error {
		// If the list has several parts, the first one has all rollouts that are not archived.
		resp.Versions = versions
		versions = nil
		return stream.Send(resp)
	})
}

// findRollout returns the rollout with an ID, even if it is archived. Errors are gRPC statuses.
func (s *RolloutHandlers) findRollout(id string) (*catalogv1.Rollout, error) {
	r, err := s.Node.Catalog().FindRollout(id)
	if err != nil {
		return nil, status.Error(codes.Internal, wording.Error(err))
	}
	if r == nil {
		return nil, rolloutNotFound(id)
	}
	return r, nil
}

// sendRollout sends the current details of the rollout whose ID is in the request.
func (s *RolloutHandlers) sendRollout(
	ctx context.Context, req *adminv1.RolloutsRequest, stream grpc.ServerStreamingServer[adminv1.RolloutsResponse],
	describer *promotion.Describer,
) error {
	r, err := s.findRollout(req.GetId())
	if err != nil {
		return err
	}

	// WithKept adds the images that some groups still serve after a rollback.
	r = rollout.WithKept(s.Node.Catalog(), r)

	// Shared lists the refs that other rollouts also need. HalfWay lists the earlier rollouts that a rollback
	// would leave half done.
	resp := &adminv1.RolloutsResponse{
		AsOf:        timestamppb.New(s.Env.Now()),
		Rollouts:    []*catalogv1.Rollout{r},
		Sites:       s.Overview.RolloutSites(ctx, req.GetWatch(), r),
		Shared:      s.Node.Catalog().Shared(r),
		WithoutWave: s.Overview.GroupsWithoutWave(r),
		HalfWay:     s.Node.Catalog().HalfWay(r),
	}
	if req.GetVersions() {
		resp.Versions = map[string]*adminv1.RolloutVersions{r.GetId(): describer.One(s.Node.Catalog(), r)}
	}
	return stream.Send(resp)
}

func rolloutNotFound(id string) error {
	return status.Errorf(codes.NotFound, "no rollout %q is kept; 'fanoutctl rollout list --all' lists those that are", id)
}

// steerVerbs are the verbs with which fanoutctl steers a rollout.
var steerVerbs = []string{
	catalog.SteerPause, catalog.SteerResume, catalog.SteerApprove, catalog.SteerReject, catalog.SteerSkip,
	catalog.SteerRetry, catalog.SteerAbort, catalog.SteerRollback, catalog.SteerContinue, catalog.SteerFinalize,
}

// SteerRollout implements adminv1.AdminServiceServer.
func (s *RolloutHandlers) SteerRollout(
	ctx context.Context, req *adminv1.SteerRolloutRequest,
) (*adminv1.SteerRolloutResponse, error) {
	return atHeadquarters(ctx, s.Base, "steer rollouts", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.SteerRollout, s.steerRollout)
}

// steerRollout applies a verb, such as pause or approve, to a rollout. It runs at the leader of headquarters.
// If the rollout is already in the requested state, it changes nothing and returns no error.
func (s *RolloutHandlers) steerRollout(
	ctx context.Context, req *adminv1.SteerRolloutRequest, actor string,
) (*adminv1.SteerRolloutResponse, error) {
	current := s.Node.Catalog().Rollout(req.GetId())
	if current == nil {
		return s.steerArchived(req) // Rollout does not find the rollouts that are archived.
	}
	if err := s.checkSteerVerb(ctx, req, current); err != nil {
		return nil, err
	}
	verb, err := s.verbAfterLostApproval(ctx, current, req.GetVerb())
	if err != nil {
		return nil, err
	}

	steer := &catalogv1.SteerRollout{
		Id:     req.GetId(),
		Verb:   verb,
		Group:  req.GetGroup(),
		Reason: req.GetReason(),
		Past:   req.GetPast(),
	}
	change := &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: steer}}
	unchangedReason, err := s.Node.ChangeOrReason(ctx, actor, change)
	if errors.Is(err, catalog.ErrInvalid) && slices.Contains(steerVerbs, req.GetVerb()) {
		// changeStatus would report an invalid argument, but that is right only for an unknown verb.
		return nil, status.Error(codes.FailedPrecondition, status.Convert(changeStatus(err)).Message())
	}
	if err != nil {
		return nil, changeStatus(err)
	}

	s.Logger.Info("a rollout was steered", "rollout", req.GetId(), "verb", req.GetVerb(), "rollout_group",
		req.GetGroup(), "actor", actor)
	snap := s.Node.Catalog()
	return &adminv1.SteerRolloutResponse{
		Rollout:   rollout.WithKept(snap, snap.Rollout(req.GetId())),
		Unchanged: unchangedReason,
	}, nil
}

// checkSteerVerb checks those requirements of a request's verb that the access check before the call has not
// covered. r is the rollout to steer.
func (s *RolloutHandlers) checkSteerVerb(ctx context.Context, req *adminv1.SteerRolloutRequest, r *catalogv1.Rollout) error {
	switch req.GetVerb() {
	case catalog.SteerApprove:
		return guard.AllowApproval(ctx, r)

	case catalog.SteerContinue:
		if s.Node.Catalog().Level() < feature.FlexibleRollouts {
			return promotion.UpgradeRequired("continue past a check, a window or failures")
		}
		return guard.AllowApproval(ctx, r)

	case catalog.SteerRollback:
		overridesFreezes := req.GetPast() == catalog.PastFreezes
		if overridesFreezes {
			if err := s.checkMayPassFreezes(ctx, r); err != nil {
				return err
			}
		}

		// After a restore of headquarters, r may only seem to be the last release.
		isFirstRollback := catalog.UndoneOf(r) == nil
		if isFirstRollback {
			return s.checkNoLostRelease(r)
		}
	}
	return nil
}

// verbAfterLostApproval returns the verb to propose to the catalog, which is usually verb itself.
//
// The exception is a paused rollout whose approver has lost the role to approve. That rollout continues only
// with a new approval. So both approve and resume require a caller who may approve, and both are proposed as
// resume.
func (s *RolloutHandlers) verbAfterLostApproval(ctx context.Context, r *catalogv1.Rollout, verb string) (string, error) {
	whyLost := rollout.LostApproval(s.Node.Catalog().Access(), s.Config.Group, r)
	needsNewApproval := whyLost != "" && r.GetPhase() == catalog.RolloutPaused
	continuesRollout := verb == catalog.SteerApprove || verb == catalog.SteerResume
	if !needsNewApproval || !continuesRollout {
		return verb, nil
	}

	hasApproverRole := guard.Allow(ctx, rollout.Action(access.Approve, r.GetItems())) == nil
	mayApprove := hasApproverRole && guard.AllowApproval(ctx, r) == nil
	if !mayApprove {
		return "", status.Errorf(codes.PermissionDenied, "rollout %s: %s", r.GetId(), whyLost)
	}
	return catalog.SteerResume, nil
}

// steerArchived answers a request to steer a rollout that is archived or unknown. An archived rollout can't
// change, so the request succeeds only if it asks for the state in which the rollout has ended.
func (s *RolloutHandlers) steerArchived(req *adminv1.SteerRolloutRequest) (*adminv1.SteerRolloutResponse, error) {
	snap := s.Node.Catalog()
	r, err := snap.FindRollout(req.GetId())
	if err != nil {
		return nil, status.Error(codes.Internal, wording.Error(err))
	}
	if r == nil {
		return nil, rolloutNotFound(req.GetId())
	}

	isRollback := req.GetVerb() == catalog.SteerRollback
	isRepeatedRollback := isRollback && r.GetPhase() == catalog.RolloutRolledBack
	isRepeatedAbort := req.GetVerb() == catalog.SteerAbort && r.GetPhase() == catalog.RolloutAborted
	isFinal := upgraderef.InRollout(r) && r.GetPhase() == catalog.RolloutSucceeded
	isRepeatedFinalize := req.GetVerb() == catalog.SteerFinalize && isFinal
	switch {
	case isRepeatedRollback || isRepeatedAbort || isRepeatedFinalize:
		return &adminv1.SteerRolloutResponse{
			Rollout:   r,
			Unchanged: fmt.Sprintf("rollout %s is %s", r.GetId(), r.GetPhase()),
		}, nil
	case isRollback:
		return nil, status.Errorf(codes.FailedPrecondition, "rollout %s can't be rolled back: %s", r.GetId(), snap.WhyFinal(r))
	}
	return nil, status.Errorf(codes.FailedPrecondition, "rollout %s has ended: it is %s", r.GetId(), r.GetPhase())
}

// checkMayPassFreezes returns an error unless the caller may roll a rollout back despite freezes. That
// requires the role to thaw every group of the rollout and the groups above them, because a freeze of any of
// these could stop the rollback.
func (s *RolloutHandlers) checkMayPassFreezes(ctx context.Context, r *catalogv1.Rollout) error {
	if s.Node.Catalog().Level() < feature.FreezeExceptions {
		return promotion.UpgradeRequired("take back groups that are frozen")
	}

	checked := map[string]bool{}
	for _, g := range r.GetGroups() {
		for path := g.GetGroup(); path != "" && !checked[path]; path = grouppath.Parent(path) {
			checked[path] = true
			if err := guard.Allow(ctx, access.Action{Verb: access.Operate, Group: path}); err != nil {
				return err
			}
		}
	}
	return nil
}
