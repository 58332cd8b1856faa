package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/operation/promotion"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The ID of a rollout has rolloutIDLength characters of rolloutIDAlphabet.
const (
	rolloutIDLength   = 10
	rolloutIDAlphabet = "abcdefghijklmnopqrstuvwxyz234567"
)

// StartRollout implements adminv1.AdminServiceServer.
func (s *RolloutHandlers) StartRollout(
	ctx context.Context, req *adminv1.StartRolloutRequest,
) (*adminv1.StartRolloutResponse, error) {
	return atHeadquarters(ctx, s.Base, "promote", route.ChangeCatalog, req, adminv1.AdminServiceClient.StartRollout,
		s.startOnce)
}

// startOnce starts a rollout, unless an earlier attempt of the same request has started it.
func (s *RolloutHandlers) startOnce(
	ctx context.Context, req *adminv1.StartRolloutRequest, actor string,
) (*adminv1.StartRolloutResponse, error) {
	id := req.GetRolloutId()
	if id == "" || req.GetDryRun() {
		return s.startRollout(ctx, req, actor)
	}
	if len(id) != rolloutIDLength || strings.Trim(id, rolloutIDAlphabet) != "" {
		return nil, status.Errorf(codes.InvalidArgument, "rollout_id must have %d characters from a-z and 2-7", rolloutIDLength)
	}
	r, err := s.Node.Catalog().FindRollout(id)
	if err != nil {
		return nil, status.Error(codes.Internal, wording.Error(err))
	}
	if r == nil {
		resp, err := s.startRollout(ctx, req, actor)
		// The earlier attempt may have been committed meanwhile. Then this one was refused because of it.
		r = s.Node.Catalog().Rollout(id)
		if err == nil || r == nil {
			return resp, err
		}
	}
	if r.GetActor() != actor {
		return nil, status.Errorf(codes.AlreadyExists, "another user has started rollout %s; choose another rollout_id", id)
	}
	if err := mayPublish(ctx, slices.Concat(r.GetItems(), r.GetUnchanged())); err != nil {
		return nil, err
	}
	resp := &adminv1.StartRolloutResponse{Rollout: r}
	if catalog.Ended(r) {
		return resp, nil
	}
	// The root may have failed before it ended the rollouts that this one replaces.
	if err := mayEnd(ctx, s.Planner.SupersededRollouts(req, r.GetItems())); err != nil {
		return nil, err
	}
	if req.GetSupersede() && proto.Equal(req.GetRelease(), r.GetRelease()) {
		resp.Warnings = s.Planner.EndReplaced(ctx, r, req.GetOthers(), actor)
	}
	return resp, nil
}

func (s *RolloutHandlers) startRollout(
	ctx context.Context, req *adminv1.StartRolloutRequest, actor string,
) (*adminv1.StartRolloutResponse, error) {
	plans := s.Planner
	if f := req.GetRelease(); f != nil && !req.GetDryRun() {
		done, err := s.Releases.Take(ctx, f.GetName())
		if err != nil {
			return nil, err
		}
		defer done()
	}
	released, err := plans.FindReleased(ctx, req)
	if err != nil {
		return nil, err
	}
	if released != nil {
		r := released.GetRollout()
		return s.publishForExisting(ctx, req, released, slices.Concat(r.GetItems(), r.GetUnchanged()), actor)
	}
	s.awaitRollbacks(ctx, req)
	p, items, warnings, err := s.resolve(ctx, req, actor)
	if err != nil {
		return nil, err
	}
	if r := plans.FindRunning(req, p, items); r != nil {
		return s.publishForExisting(ctx, req, &adminv1.StartRolloutResponse{Rollout: r, Existing: true}, items, actor)
	}
	if err := plans.CheckUnderWay(req); err != nil {
		return nil, err
	}
	items, unchanged, before := plans.SplitUnchanged(p, items, req.GetRelease())
	if before != nil {
		// The versions name what was asked for, since before may have more refs, or fewer.
		asked := &catalogv1.Rollout{Unchanged: unchanged, Groups: before.GetGroups(), Waves: before.GetWaves()}
		resp := &adminv1.StartRolloutResponse{
			Rollout:  before,
			Existing: true,
			Versions: plans.Versions(ctx, asked),
			Warnings: warnings,
		}
		return s.publishForExisting(ctx, req, resp, unchanged, actor)
	}
	ends := plans.SupersededRollouts(req, items)
	if err := mayEnd(ctx, ends); err != nil {
		return nil, err
	}
	unreported, err := plans.CheckReporters(ctx, p, items)
	if err != nil {
		return nil, err
	}
	resp := &adminv1.StartRolloutResponse{Warnings: slices.Concat(plans.WarnUnprotected(p, items), warnings, unreported)}
	plans.ReportRolledBack(items, unchanged, resp)
	id := cmp.Or(req.GetRolloutId(), strings.ToLower(rand.Text()[:rolloutIDLength]))
	start := &catalogv1.StartRollout{
		Rollout: &catalogv1.Rollout{
			Id:        id,
			Items:     items,
			Unchanged: unchanged,
			Plan:      p,
			Release:   req.GetRelease(),
		},
		Supersede:       req.GetSupersede(),
		Others:          req.GetOthers(),
		DespiteRollback: req.GetDespiteRollback(),
	}
	start.Rollout.Urgent = req.GetUrgent() && s.Node.Catalog().Level() >= feature.Lifecycle
	if err := plans.ReportSuperseded(start, ends, resp); err != nil {
		return nil, err
	}
	if req.GetDryRun() {
		if err := s.Node.Catalog().CheckStart(start, actor); err != nil {
			return nil, changeStatus(err)
		}
		resp.Rollout = promotion.PlannedRollout(s.Node.Catalog(), start.Rollout, actor)
		plans.Preview(ctx, resp, actor)
		resp.Warnings = append(resp.Warnings, rollout.TryChecks(ctx, s.Env, s.Config.Rollouts, p)...)
		return resp, nil
	}
	return s.commitStart(ctx, req, start, resp, actor)
}

// resolve returns the plan and the images of a request. If a policy chooses the plan, it writes that into the request.
func (s *RolloutHandlers) resolve(
	ctx context.Context, req *adminv1.StartRolloutRequest, actor string,
) (*catalogv1.Plan, []*catalogv1.RolloutItem, []string, error) {
	p, planWarnings, err := s.Planner.Plan(req, s.Node.Health()) // first, since Items may publish a push
	if err != nil {
		return nil, nil, nil, err
	}
	items, warnings, err := s.Planner.Items(ctx, req, actor)
	if err != nil {
		return nil, nil, nil, err
	}
	if err := mayPublish(ctx, items); err != nil { // the request may name another target
		return nil, nil, nil, err
	}
	name, err := s.Planner.PlanOfPolicies(req, items)
	if name != "" {
		req.StoredPlan = name
		p, planWarnings, err = s.Planner.Plan(req, s.Node.Health())
	}
	if err != nil {
		return nil, nil, nil, err
	}
	if policy := s.Node.Catalog().Withholds(p, items); policy != nil && p.GetAllGroups() {
		p.AllGroups = false
		warnings = append(warnings, fmt.Sprintf("groups that join later don't get this release: the policy %s "+
			"requires an approval, and the plan has none before its wave", policy.GetName()))
	}
	for _, w := range planWarnings {
		warnings = append(warnings, w.String())
	}
	return p, items, warnings, nil
}

// commitStart starts the rollout that was planned for a request, and completes the response.
func (s *RolloutHandlers) commitStart(
	ctx context.Context, req *adminv1.StartRolloutRequest, start *catalogv1.StartRollout,
	resp *adminv1.StartRolloutResponse, actor string,
) (*adminv1.StartRolloutResponse, error) {
	checked := map[string]bool{}
	for _, item := range start.GetRollout().GetItems() {
		if repo := item.GetRepository(); !checked[repo] {
			checked[repo] = true
			if err := s.CheckProject(ctx, repo); err != nil {
				return nil, status.Error(codes.FailedPrecondition, err.Error())
			}
		}
	}
	warnings, err := s.completeReferrers(ctx, start.GetRollout(), actor)
	if err != nil {
		return nil, err
	}
	resp.Warnings = append(resp.Warnings, warnings...)

	ctx, span := s.Tracer.Start(s.Tracer.Join(ctx, peers.CallerTrace(ctx)), rollout.SpanPromote)
	start.Rollout.Traceparent = span.Traceparent()
	if err := s.Node.Change(ctx, actor,
		&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: start}}); err != nil {
		own := start.GetRollout()
		r := s.Planner.FindRunning(req, own.GetPlan(), slices.Concat(own.GetItems(), own.GetUnchanged()))
		if r != nil && r.GetId() != own.GetId() { // an equal job was faster
			return &adminv1.StartRolloutResponse{Rollout: r, Existing: true}, nil
		}
		return nil, changeStatus(err)
	}
	resp.Rollout = cmp.Or(s.Node.Catalog().Rollout(start.Rollout.Id), start.Rollout) // this member may be cut off now
	rollout.TracePromotion(span, resp.Rollout)
	resp.Warnings = append(resp.Warnings, s.Planner.EndReplaced(ctx, resp.Rollout, req.GetOthers(), actor)...)
	resp.Warnings = append(resp.Warnings, s.Planner.CheckArtifacts(ctx, resp.Rollout)...) // a script may have asked for no preview
	return resp, nil
}

// awaitRollbacks gives the rollbacks in a request's repositories a moment to end. Sites show the old image a little before
// their reports arrive, and a pipeline that has seen that image would be refused.
func (s *RolloutHandlers) awaitRollbacks(ctx context.Context, req *adminv1.StartRolloutRequest) {
	const longest, poll = 2 * time.Second, 50 * time.Millisecond
	named := func(it *catalogv1.RolloutItem) bool {
		return slices.ContainsFunc(req.GetRefs(), func(ref string) bool { return strings.HasPrefix(ref, it.GetRepository()+":") })
	}
	blocks := func(r *catalogv1.Rollout) bool {
		return r.GetPhase() == catalog.RolloutRollingBack && !req.GetSupersede() && slices.ContainsFunc(r.GetItems(), named)
	}
	for began := time.Now(); slices.ContainsFunc(s.Node.Catalog().Rollouts(), blocks); {
		if time.Since(began) >= longest || !wait.Sleep(ctx, poll) {
			return
		}
	}
}

// mayEnd returns an error if the caller may not end some rollouts.
func mayEnd(ctx context.Context, ends []*catalogv1.Rollout) error {
	for _, r := range ends {
		if err := mayPublish(ctx, r.GetItems()); err != nil {
			return status.Errorf(codes.PermissionDenied, "this would end rollout %s: %s", r.GetId(), status.Convert(err).Message())
		}
	}
	return nil
}

// mayPublish returns an error if the caller may not change the refs of a rollout.
func mayPublish(ctx context.Context, items []*catalogv1.RolloutItem) error {
	return guard.Allow(ctx, rollout.Action(access.Publish, items))
}

// Plans implements adminv1.AdminServiceServer.
func (s *RolloutHandlers) Plans(ctx context.Context, req *adminv1.PlansRequest) (*adminv1.PlansResponse, error) {
	return atHeadquarters(ctx, s.Base, "ask for plans", route.ReadCatalog, req, adminv1.AdminServiceClient.Plans,
		func(context.Context, *adminv1.PlansRequest, string) (*adminv1.PlansResponse, error) {
			return &adminv1.PlansResponse{Plans: s.Node.Catalog().Plans()}, nil
		})
}
