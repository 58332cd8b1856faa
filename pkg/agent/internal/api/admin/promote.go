package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/rolloutid"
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

// StartRollout promotes images: it starts a rollout, which moves their tags wave by wave. For a dry run, it
// only returns what the rollout would do. The leader of headquarters handles the call.
func (s *RolloutHandlers) StartRollout(
	ctx context.Context, req *adminv1.StartRolloutRequest,
) (*adminv1.StartRolloutResponse, error) {
	return atHeadquarters(ctx, s.Base, "promote", route.ChangeCatalog, req, adminv1.AdminServiceClient.StartRollout,
		s.startUnlessStarted)
}

// startUnlessStarted makes the start of a rollout safe to repeat. If the request has a rollout ID, and an earlier
// attempt has already started a rollout with that ID, it returns that rollout. Otherwise it starts a new one.
func (s *RolloutHandlers) startUnlessStarted(
	ctx context.Context, req *adminv1.StartRolloutRequest, actor string,
) (*adminv1.StartRolloutResponse, error) {
	id := req.GetRolloutId()
	if id == "" || req.GetDryRun() {
		return s.startRollout(ctx, req, actor)
	}
	if !rolloutid.Valid(id) {
		return nil, status.Errorf(codes.InvalidArgument, "rollout_id must have %d characters from a-z and 2-7", rolloutid.Length)
	}

	existing, err := s.Node.Catalog().FindRollout(id)
	if err != nil {
		return nil, status.Error(codes.Internal, wording.Error(err))
	}
	if existing != nil {
		return s.resumeStart(ctx, req, existing, actor)
	}

	resp, err := s.startRollout(ctx, req, actor)
	if err != nil {
		// The earlier attempt may have been committed in the meantime, and have caused this failure.
		if committed := s.Node.Catalog().Rollout(id); committed != nil {
			return s.resumeStart(ctx, req, committed, actor)
		}
	}
	return resp, err
}

// resumeStart answers a request whose rollout an earlier attempt has already started. Only the user who started
// the rollout gets it.
func (s *RolloutHandlers) resumeStart(
	ctx context.Context, req *adminv1.StartRolloutRequest, existing *catalogv1.Rollout, actor string,
) (*adminv1.StartRolloutResponse, error) {
	if existing.GetActor() != actor {
		return nil, status.Errorf(codes.AlreadyExists, "another user has started rollout %s; choose another rollout_id",
			req.GetRolloutId())
	}
	if err := checkMayPublish(ctx, requestedItems(existing)); err != nil {
		return nil, err
	}
	resp := &adminv1.StartRolloutResponse{Rollout: existing}
	if catalog.Ended(existing) {
		return resp, nil
	}

	// Repeat the last step of the start, which ends the superseded rollouts. The leader that handled the
	// earlier attempt may have failed before that step.
	if err := checkMayEnd(ctx, s.Planner.SupersededRollouts(req, existing.GetItems())); err != nil {
		return nil, err
	}
	if req.GetSupersede() && proto.Equal(req.GetRelease(), existing.GetRelease()) {
		resp.Warnings = s.Planner.EndReplaced(ctx, existing, req.GetOthers(), actor)
	}
	return resp, nil
}

// requestedItems returns all items of a rollout: those whose tags move, and those that were already in place.
func requestedItems(r *catalogv1.Rollout) []*catalogv1.RolloutItem {
	return slices.Concat(r.GetItems(), r.GetUnchanged())
}

// startRollout plans and starts a rollout, or previews it for a dry run. The request names refs, or has a
// release file, which lists the images of one release. The planner resolves both to items. An item is one tag
// and the image to which it should move.
//
// It returns an existing rollout instead of starting a new one in three cases:
//
//   - The same release file has already been applied.
//   - A running rollout has the same images and the same plan.
//   - No tag would change.
//
// It then still publishes the referrers of the images, since they may have been signed in the meantime.
func (s *RolloutHandlers) startRollout(
	ctx context.Context, req *adminv1.StartRolloutRequest, actor string,
) (*adminv1.StartRolloutResponse, error) {
	planner := s.Planner

	// Requests for the same release run one at a time.
	if release := req.GetRelease(); release != nil && !req.GetDryRun() {
		unlock, err := s.Releases.Take(ctx, release.GetName())
		if err != nil {
			return nil, err
		}
		defer unlock()
	}

	// Start nothing if the same release file has already been applied.
	released, err := planner.FindReleased(ctx, req)
	if err != nil {
		return nil, err
	}
	if released != nil {
		return s.publishReferrersOfExisting(ctx, req, released, requestedItems(released.GetRollout()), actor)
	}

	s.awaitRollbacks(ctx, req)
	plan, items, warnings, err := s.resolvePlanAndItems(ctx, req, actor)
	if err != nil {
		return nil, err
	}

	// Start nothing if a running rollout has the same images and the same plan.
	if r := planner.FindRunning(req, plan, items); r != nil {
		resp := &adminv1.StartRolloutResponse{Rollout: r, Existing: true}
		return s.publishReferrersOfExisting(ctx, req, resp, items, actor)
	}

	// Refuse a release while another release of the same product is running, unless the request supersedes it.
	if err := planner.CheckUnderWay(req); err != nil {
		return nil, err
	}

	// Start nothing if no tag would change. In that case, previous is the last rollout that brought one of the
	// images. Otherwise it is nil.
	changing, unchanged, previous := planner.SplitUnchanged(plan, items, req.GetRelease())
	if previous != nil {
		// Versions describes the images for the user. It must cover the requested refs, since the previous
		// rollout may have more refs or fewer.
		requested := &catalogv1.Rollout{Unchanged: unchanged, Groups: previous.GetGroups(), Waves: previous.GetWaves()}
		resp := &adminv1.StartRolloutResponse{
			Rollout:  previous,
			Existing: true,
			Versions: planner.Versions(ctx, requested),
			Warnings: warnings,
		}
		return s.publishReferrersOfExisting(ctx, req, resp, unchanged, actor)
	}

	return s.startNewRollout(ctx, req, plan, changing, unchanged, warnings, actor)
}

// startNewRollout checks that a new rollout may start, and starts it or, for a dry run, previews it. items are
// the images whose tags will move, and unchanged are the requested images that are already in place. The
// response includes the given warnings.
func (s *RolloutHandlers) startNewRollout(
	ctx context.Context, req *adminv1.StartRolloutRequest, plan *catalogv1.Plan,
	items, unchanged []*catalogv1.RolloutItem, warnings []string, actor string,
) (*adminv1.StartRolloutResponse, error) {
	planner := s.Planner

	// With --supersede, the new rollout ends other rollouts of the same refs, so the caller must be allowed to end
	// those.
	superseded := planner.SupersededRollouts(req, items)
	if err := checkMayEnd(ctx, superseded); err != nil {
		return nil, err
	}
	if err := s.verifyItems(ctx, items, actor); err != nil {
		return nil, err
	}
	upgradeWarnings, err := planner.CheckUpgrade(ctx, &catalogv1.Rollout{Items: items, Plan: plan})
	if err != nil {
		return nil, err
	}
	reporterWarnings, err := planner.CheckReporters(ctx, plan, items)
	if err != nil {
		return nil, err
	}

	// The planner's Report and Preview methods add their results to resp.
	resp := &adminv1.StartRolloutResponse{
		Warnings: slices.Concat(planner.WarnUnprotected(plan, items), warnings, upgradeWarnings, reporterWarnings),
	}
	planner.ReportRolledBack(items, unchanged, resp)

	start := s.newStartChange(req, plan, items, unchanged)
	if err := planner.ReportSuperseded(start, superseded, resp); err != nil {
		return nil, err
	}

	if req.GetDryRun() {
		if err := s.Node.Catalog().CheckStart(start, actor); err != nil {
			return nil, changeStatus(err)
		}
		resp.Rollout = promotion.PlannedRollout(s.Node.Catalog(), start.Rollout, actor)
		planner.Preview(ctx, resp, actor)
		resp.Warnings = append(resp.Warnings, rollout.TryChecks(ctx, s.Env, s.Config.Rollouts, plan)...)
		return resp, nil
	}
	return s.commitStart(ctx, req, start, resp, actor)
}

// newStartChange returns the catalog change that starts a rollout for a request. items are the images whose tags
// will move, and unchanged are the requested images that are already in place.
func (s *RolloutHandlers) newStartChange(
	req *adminv1.StartRolloutRequest, plan *catalogv1.Plan, items, unchanged []*catalogv1.RolloutItem,
) *catalogv1.StartRollout {
	id := cmp.Or(req.GetRolloutId(), rolloutid.New())
	start := &catalogv1.StartRollout{
		Rollout: &catalogv1.Rollout{
			Id:        id,
			Items:     items,
			Unchanged: unchanged,
			Plan:      plan,
			Release:   req.GetRelease(),
		},
		Supersede:       req.GetSupersede(),
		Others:          req.GetOthers(),
		DespiteRollback: req.GetDespiteRollback(),
	}

	// Urgency is dropped while the group has agents that are too old for it.
	start.Rollout.Urgent = req.GetUrgent() && s.Node.Catalog().Level() >= feature.Lifecycle
	return start
}

// resolvePlanAndItems returns the plan and the images of a request, together with warnings for the user. If a
// policy chooses the plan, it writes the name of that plan into the request.
func (s *RolloutHandlers) resolvePlanAndItems(
	ctx context.Context, req *adminv1.StartRolloutRequest, actor string,
) (*catalogv1.Plan, []*catalogv1.RolloutItem, []string, error) {
	// The plan is checked first, because resolving the items may publish a push.
	plan, planWarnings, err := s.Planner.Plan(req, s.Node.Health())
	if err != nil {
		return nil, nil, nil, err
	}
	items, warnings, err := s.Planner.Items(ctx, req, actor)
	if err != nil {
		return nil, nil, nil, err
	}

	// Check access to the resolved items, since the request may promote into another repository.
	if err := checkMayPublish(ctx, items); err != nil {
		return nil, nil, nil, err
	}

	// If the request has no plan of its own, a policy may name a stored plan for these items.
	policyPlan, err := s.Planner.PlanOfPolicies(req, items)
	if err != nil {
		return nil, nil, nil, err
	}
	if policyPlan != "" {
		req.StoredPlan = policyPlan
		plan, planWarnings, err = s.Planner.Plan(req, s.Node.Health())
		if err != nil {
			return nil, nil, nil, err
		}
	}

	// While headquarters is the only group, a plan for headquarters needs no approval, and yet counts as a plan
	// for all groups. Groups that join later must not get the release that way if a policy requires an approval.
	if policy := s.Node.Catalog().Withholds(plan, items); policy != nil && plan.GetAllGroups() {
		plan.AllGroups = false
		warnings = append(warnings, fmt.Sprintf("groups that join later don't get this release: the policy %s "+
			"requires an approval, and the plan has none before its wave", policy.GetName()))
	}
	for _, w := range planWarnings {
		warnings = append(warnings, w.String())
	}
	return plan, items, warnings, nil
}

// commitStart commits the planned rollout start to the catalog, and completes resp. It first checks that no
// target repository would become public at the groups, and publishes the referrers of the images.
func (s *RolloutHandlers) commitStart(
	ctx context.Context, req *adminv1.StartRolloutRequest, start *catalogv1.StartRollout,
	resp *adminv1.StartRolloutResponse, actor string,
) (*adminv1.StartRolloutResponse, error) {
	if err := s.checkStaysPrivate(ctx, start.GetRollout().GetItems()); err != nil {
		return nil, err
	}
	warnings, err := s.completeReferrers(ctx, start.GetRollout(), actor)
	if err != nil {
		return nil, err
	}
	resp.Warnings = append(resp.Warnings, warnings...)

	ctx, span := s.Tracer.Start(s.Tracer.Join(ctx, peers.CallerTrace(ctx)), rollout.SpanPromote)
	start.Rollout.Traceparent = span.Traceparent()
	change := &catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: start}}
	if err := s.Node.Change(ctx, actor, change); err != nil {
		// An identical request may have started its rollout first. If so, return that rollout.
		proposed := start.GetRollout()
		running := s.Planner.FindRunning(req, proposed.GetPlan(), requestedItems(proposed))
		if running != nil && running.GetId() != proposed.GetId() {
			return &adminv1.StartRolloutResponse{Rollout: running, Existing: true}, nil
		}
		return nil, changeStatus(err)
	}

	// Fall back to the proposed rollout if this member's catalog lacks the new one. The member may have been
	// cut off since the commit.
	resp.Rollout = cmp.Or(s.Node.Catalog().Rollout(start.Rollout.Id), start.Rollout)
	rollout.TracePromotion(span, resp.Rollout)
	resp.Warnings = append(resp.Warnings, s.Planner.EndReplaced(ctx, resp.Rollout, req.GetOthers(), actor)...)

	// The preview checks the artifacts, too, but a script may start a rollout without a preview.
	resp.Warnings = append(resp.Warnings, s.Planner.CheckArtifacts(ctx, resp.Rollout)...)
	return resp, nil
}

// checkStaysPrivate returns an error if the repository of an item would become public at the groups.
func (s *RolloutHandlers) checkStaysPrivate(ctx context.Context, items []*catalogv1.RolloutItem) error {
	checked := map[string]bool{}
	for _, item := range items {
		repo := item.GetRepository()
		if checked[repo] {
			continue
		}
		checked[repo] = true
		if err := s.CheckProject(ctx, repo); err != nil {
			return status.Error(codes.FailedPrecondition, err.Error())
		}
	}
	return nil
}

// awaitRollbacks waits briefly for the end of rollbacks in the repositories of a request. Sites serve the old
// image shortly before their reports arrive. Without this wait, a pipeline that has already seen the old image
// would be refused because the rollback is still running.
func (s *RolloutHandlers) awaitRollbacks(ctx context.Context, req *adminv1.StartRolloutRequest) {
	const (
		maxWait      = 2 * time.Second
		pollInterval = 50 * time.Millisecond
	)

	isRequested := func(item *catalogv1.RolloutItem) bool {
		return slices.ContainsFunc(req.GetRefs(), func(ref string) bool {
			return strings.HasPrefix(ref, item.GetRepository()+":")
		})
	}
	blocksRequest := func(r *catalogv1.Rollout) bool {
		isRollingBack := r.GetPhase() == catalog.RolloutRollingBack
		return isRollingBack && !req.GetSupersede() && slices.ContainsFunc(r.GetItems(), isRequested)
	}

	began := time.Now()
	for slices.ContainsFunc(s.Node.Catalog().Rollouts(), blocksRequest) {
		if time.Since(began) >= maxWait || !wait.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// checkMayEnd returns an error unless the caller may end all the given rollouts.
func checkMayEnd(ctx context.Context, rollouts []*catalogv1.Rollout) error {
	for _, r := range rollouts {
		if err := checkMayPublish(ctx, r.GetItems()); err != nil {
			return status.Errorf(codes.PermissionDenied, "this would end rollout %s: %s",
				r.GetId(), status.Convert(err).Message())
		}
	}
	return nil
}

// checkMayPublish returns an error unless the caller may change the refs of the given rollout items.
func checkMayPublish(ctx context.Context, items []*catalogv1.RolloutItem) error {
	return guard.Allow(ctx, rollout.Action(access.Publish, items))
}

// Plans lists the rollout plans that headquarters stores.
func (s *RolloutHandlers) Plans(ctx context.Context, req *adminv1.PlansRequest) (*adminv1.PlansResponse, error) {
	return atHeadquarters(ctx, s.Base, "ask for plans", route.ReadCatalog, req, adminv1.AdminServiceClient.Plans,
		func(context.Context, *adminv1.PlansRequest, string) (*adminv1.PlansResponse, error) {
			return &adminv1.PlansResponse{Plans: s.Node.Catalog().Plans()}, nil
		})
}
