package admin

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// SetFreeze freezes or thaws a group, or adds an exception to its freeze. While a group is frozen, no tag
// changes in it or below it.
//
// Each group changes its own freeze, so that it records who made the change. A request for a group below is
// forwarded to that group.
func (s *GroupHandlers) SetFreeze(
	ctx context.Context, req *adminv1.SetFreezeRequest,
) (*adminv1.SetFreezeResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}

	group := s.Config.Group
	req.Group = strings.TrimRight(req.GetGroup(), "/")
	if req.GetGroup() != "" && req.GetGroup() != group {
		return s.setFreezeBelow(ctx, req, actor)
	}

	if exception := req.GetException(); exception != nil {
		change := &catalogv1.Change{Kind: &catalogv1.Change_AddFreezeException{AddFreezeException: exception}}
		if err := s.Node.Change(ctx, actor, change); err != nil {
			return nil, membershipStatus(err)
		}
		return &adminv1.SetFreezeResponse{Freeze: s.Node.Catalog().Freeze()}, nil
	}

	// A change without a freeze thaws the group.
	set := &catalogv1.SetFreeze{}
	if !req.GetThaw() {
		set.Freeze = &catalogv1.Freeze{Group: group, Reason: req.GetReason(), By: actor, Until: req.GetUntil()}
	}
	before := s.Node.Catalog().Freeze()

	// Refuse a thaw until the group has a catalog, because the thaw would not last. A group that has lost its
	// data gets its freeze back from its parent with each new connection.
	awaitsCatalog := !s.Config.Headquarters() && s.Node.Catalog().Position().GetEpoch() == ""
	if req.GetThaw() && awaitsCatalog {
		return nil, status.Errorf(codes.Unavailable, "%s has no catalog yet, and its parent may still return a freeze that it "+
			"has lost; thaw it when it has connected", group)
	}

	unchangedReason, err := s.Node.ChangeOrReason(ctx, actor,
		&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: set}})
	if err != nil {
		return nil, changeStatus(err)
	}

	if req.GetThaw() {
		hadExpired := before != nil && !before.GetUntil().AsTime().After(s.Env.Now())
		s.Logger.Info("the group was thawed", "actor", actor)
		if unchangedReason == "" {
			s.Events.Normal("Thawed", noRef, group+", by "+actor)
		}

		// Report the freezes of the groups above, which still apply. The group's own freeze is filtered out,
		// because a member that is not the leader may not have received the thaw yet.
		isOwn := func(f *catalogv1.Freeze) bool { return f.GetGroup() == group }
		above := slices.DeleteFunc(s.Node.Catalog().Freezes(s.Env.Now()), isOwn)
		return &adminv1.SetFreezeResponse{Thawed: unchangedReason == "" && !hadExpired, Above: above}, nil
	}

	s.Logger.Info("the group was frozen", "actor", actor, "until", req.GetUntil().AsTime(), "reason",
		req.GetReason())

	// Prefer the catalog's copy of the new freeze, because only that copy has the start time. But a member that
	// is not the leader may still have the previous freeze, so compare the end times.
	stored := s.Node.Catalog().Freeze()
	if stored.GetUntil().AsTime().Equal(set.Freeze.GetUntil().AsTime()) {
		set.Freeze = stored
	}
	return &adminv1.SetFreezeResponse{Freeze: set.Freeze, Shorter: s.shorterFreezes(set.Freeze)}, nil
}

// setFreezeBelow forwards a request to freeze or thaw a group below this one.
func (s *GroupHandlers) setFreezeBelow(
	ctx context.Context, req *adminv1.SetFreezeRequest, actor string,
) (*adminv1.SetFreezeResponse, error) {
	action := "freeze"
	if req.GetThaw() {
		action = "thaw"
	}

	return atGroupBelow(ctx, s.Base, actor, action, req.GetGroup(), req, adminv1.AdminServiceClient.SetFreeze,
		func(resp *adminv1.SetFreezeResponse) {
			s.awaitFreezeStored(ctx, req.GetGroup(), resp.GetFreeze())
			if !s.Config.Headquarters() {
				return
			}

			switch {
			case resp.GetThawed():
				// The thawed group records such an event, too.
				s.Events.Normal("Thawed", noRef, req.GetGroup()+", by "+actor)
			case resp.GetFreeze() != nil:
				// Shorter counts the refs whose policy ends the freeze early. Headquarters computes it again,
				// because the frozen group does not know the policies that are newer than its records.
				resp.Shorter = s.shorterFreezes(resp.GetFreeze())
			}
		})
}

// freezeStoredTimeout limits the wait for the report of a group that has just changed its freeze.
const freezeStoredTimeout = 2 * time.Second

// awaitFreezeStored waits until this group's catalog has stored want as the freeze of a group below. want is
// nil after a thaw. The wait ensures that, once the command has returned, the freeze survives the loss of that
// group's machines.
//
// It gives up after freezeStoredTimeout, and returns at once if the feature level is too low to store such
// freezes.
func (s *GroupHandlers) awaitFreezeStored(ctx context.Context, group string, want *catalogv1.Freeze) {
	ctx, cancel := context.WithTimeout(ctx, freezeStoredTimeout)
	defer cancel()
	changed, stop := s.Node.Watch()
	defer stop()

	for snap := s.Node.Catalog(); snap.Level() >= feature.FreezeMemory; snap = s.Node.Catalog() {
		var stored *catalogv1.Freeze
		for _, f := range snap.FreezesBelow() {
			if f.GetGroup() == group {
				stored = f
			}
		}
		// Freezes are compared by their end times. Two nil freezes are equal, too.
		if stored.GetUntil().AsTime().Equal(want.GetUntil().AsTime()) {
			return
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// shorterFreezes counts the refs for which a freeze ends early, because their policy limits how long they can
// be frozen. It returns one entry for each such limit, the shortest first. A ref counts only if the frozen group,
// or a group below it, serves the tag.
//
// Headquarters takes the limit from the current policy, because the next change of a tag will carry that limit.
// Any other group takes it from each record, which has the limit from the time when it was written.
func (s *GroupHandlers) shorterFreezes(freeze *catalogv1.Freeze) (out []*adminv1.SetFreezeResponse_Shorter) {
	duration := freeze.GetUntil().AsTime().Sub(freeze.GetSince().AsTime())
	byLimit := map[time.Duration]*adminv1.SetFreezeResponse_Shorter{}
	snap := s.Node.Catalog()
	groups := []string{freeze.GetGroup()}
	for _, g := range s.Node.Subtree(freeze.GetGroup()) {
		groups = append(groups, g.GetPath())
	}

	for repo := range snap.Repositories("**") {
		policyLimit := snap.PolicyFor(repo).GetMaxFreeze().AsDuration()
		policyShortensFreeze := policyLimit > 0 && policyLimit < duration
		if s.Config.Headquarters() && !policyShortensFreeze {
			continue
		}

		subscribedGroups := slices.DeleteFunc(slices.Clone(groups), func(group string) bool {
			return !s.Overview.Subscribes(group, repo)
		})
		if len(subscribedGroups) == 0 {
			continue
		}

		for rec := range snap.Repository(repo) {
			limit := rec.GetMaxFreeze().AsDuration()
			if s.Config.Headquarters() {
				limit = policyLimit
			}
			servesTag := func(group string) bool { return catalog.ShownBy(rec, group) != "" }
			if limit <= 0 || limit >= duration || !slices.ContainsFunc(subscribedGroups, servesTag) {
				continue
			}

			if byLimit[limit] == nil {
				byLimit[limit] = &adminv1.SetFreezeResponse_Shorter{
					Until:   timestamppb.New(freeze.GetSince().AsTime().Add(limit)),
					Example: catalog.RefOf(rec).String(),
				}
			}
			byLimit[limit].Refs++
		}
	}

	for _, limit := range slices.Sorted(maps.Keys(byLimit)) {
		out = append(out, byLimit[limit])
	}
	return out
}
