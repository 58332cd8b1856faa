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

	req.Group = strings.TrimRight(req.GetGroup(), "/")
	switch {
	case req.GetGroup() != "" && req.GetGroup() != s.Config.Group:
		return s.setFreezeBelow(ctx, req, actor)
	case req.GetException() != nil:
		return s.addFreezeException(ctx, req, actor)
	case req.GetThaw():
		return s.thawOwnGroup(ctx, actor)
	default:
		return s.freezeOwnGroup(ctx, req, actor)
	}
}

// addFreezeException adds the exception in a request to this group's freeze.
func (s *GroupHandlers) addFreezeException(
	ctx context.Context, req *adminv1.SetFreezeRequest, actor string,
) (*adminv1.SetFreezeResponse, error) {
	change := &catalogv1.Change{Kind: &catalogv1.Change_AddFreezeException{AddFreezeException: req.GetException()}}
	if err := s.Node.Change(ctx, actor, change); err != nil {
		return nil, membershipStatus(err)
	}
	return &adminv1.SetFreezeResponse{Freeze: s.Node.Catalog().Freeze()}, nil
}

// freezeOwnGroup freezes this agent's group.
func (s *GroupHandlers) freezeOwnGroup(
	ctx context.Context, req *adminv1.SetFreezeRequest, actor string,
) (*adminv1.SetFreezeResponse, error) {
	freeze := &catalogv1.Freeze{Group: s.Config.Group, Reason: req.GetReason(), By: actor, Until: req.GetUntil()}
	if _, err := s.Node.ChangeOrReason(ctx, actor, setFreezeChange(freeze)); err != nil {
		return nil, changeStatus(err)
	}
	s.Logger.Info("the group was frozen", "actor", actor, "until", req.GetUntil().AsTime(), "reason", req.GetReason())

	// Prefer the catalog's copy of the new freeze, because only that copy has the start time. But a member that
	// is not the leader may still have the previous freeze.
	if stored := s.Node.Catalog().Freeze(); isSameFreeze(stored, freeze) {
		freeze = stored
	}
	return &adminv1.SetFreezeResponse{Freeze: freeze, Shorter: s.shorterFreezes(freeze)}, nil
}

// thawOwnGroup ends the freeze of this agent's group. The response says whether a freeze was still in effect, and
// lists the freezes of the groups above, which continue to apply.
func (s *GroupHandlers) thawOwnGroup(ctx context.Context, actor string) (*adminv1.SetFreezeResponse, error) {
	group := s.Config.Group
	before := s.Node.Catalog().Freeze()

	// Refuse a thaw until the group has a catalog, because the thaw would not last. A group that has lost its
	// data gets its freeze back from its parent with each new connection.
	awaitsCatalog := !s.Config.Headquarters() && s.Node.Catalog().Position().GetEpoch() == ""
	if awaitsCatalog {
		return nil, status.Errorf(codes.Unavailable, "%s has no catalog yet, and its parent may still return a freeze that it "+
			"has lost; thaw it when it has connected", group)
	}

	unchangedReason, err := s.Node.ChangeOrReason(ctx, actor, setFreezeChange(nil))
	if err != nil {
		return nil, changeStatus(err)
	}
	wasRemoved := unchangedReason == ""
	hadExpired := before != nil && !before.GetUntil().AsTime().After(s.Env.Now())

	s.Logger.Info("the group was thawed", "actor", actor)
	if wasRemoved {
		s.Events.Normal("Thawed", noRef, group+", by "+actor)
	}

	// Filter out the group's own freeze, because a member that is not the leader may not have received the thaw
	// yet.
	isOwn := func(f *catalogv1.Freeze) bool { return f.GetGroup() == group }
	above := slices.DeleteFunc(s.Node.Catalog().Freezes(s.Env.Now()), isOwn)
	return &adminv1.SetFreezeResponse{Thawed: wasRemoved && !hadExpired, Above: above}, nil
}

// setFreezeChange returns the catalog change that sets the group's freeze. A nil freeze thaws the group.
func setFreezeChange(freeze *catalogv1.Freeze) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: freeze}}}
}

// isSameFreeze compares two freezes of one group by their end times. Two nil freezes are the same, too.
func isSameFreeze(x, y *catalogv1.Freeze) bool {
	return x.GetUntil().AsTime().Equal(y.GetUntil().AsTime())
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

	for {
		snap := s.Node.Catalog()
		if snap.Level() < feature.FreezeMemory {
			return
		}

		var stored *catalogv1.Freeze
		for _, f := range snap.FreezesBelow() {
			if f.GetGroup() == group {
				stored = f
			}
		}
		if isSameFreeze(stored, want) {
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
func (s *GroupHandlers) shorterFreezes(freeze *catalogv1.Freeze) (out []*adminv1.SetFreezeResponse_Shorter) {
	since := freeze.GetSince().AsTime()
	duration := freeze.GetUntil().AsTime().Sub(since)
	endsEarly := func(limit time.Duration) bool { return limit > 0 && limit < duration } // 0 means no limit.

	snap := s.Node.Catalog()
	frozenGroups := []string{freeze.GetGroup()}
	for _, g := range s.Node.Subtree(freeze.GetGroup()) {
		frozenGroups = append(frozenGroups, g.GetPath())
	}

	byLimit := map[time.Duration]*adminv1.SetFreezeResponse_Shorter{}
	for repo := range snap.Repositories("**") {
		policyLimit := snap.PolicyFor(repo).GetMaxFreeze().AsDuration()
		if s.Config.Headquarters() && !endsEarly(policyLimit) {
			continue // At headquarters, this limit applies to all records of the repository.
		}
		subscribers := s.subscribersAmong(frozenGroups, repo)
		if len(subscribers) == 0 {
			continue
		}

		for rec := range snap.Repository(repo) {
			limit := s.freezeLimit(rec, policyLimit)
			if !endsEarly(limit) || !isServedByAny(rec, subscribers) {
				continue
			}
			if byLimit[limit] == nil {
				byLimit[limit] = &adminv1.SetFreezeResponse_Shorter{
					Until:   timestamppb.New(since.Add(limit)),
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

// freezeLimit returns how long the tag of a record can be frozen. Headquarters takes the limit of the current
// policy, because the next change of the tag will carry that limit. Any other group takes it from the record,
// which has the limit from the time when it was written.
func (s *GroupHandlers) freezeLimit(rec *catalogv1.Record, policyLimit time.Duration) time.Duration {
	if s.Config.Headquarters() {
		return policyLimit
	}
	return rec.GetMaxFreeze().AsDuration()
}

// subscribersAmong returns those of the given groups that subscribe to a repository.
func (s *GroupHandlers) subscribersAmong(groups []string, repo string) (subscribers []string) {
	for _, group := range groups {
		if s.Overview.Subscribes(group, repo) {
			subscribers = append(subscribers, group)
		}
	}
	return subscribers
}

// isServedByAny reports whether a record gives any of the groups an image under its tag.
func isServedByAny(rec *catalogv1.Record, groups []string) bool {
	for _, group := range groups {
		if catalog.ShownBy(rec, group) != "" {
			return true
		}
	}
	return false
}
