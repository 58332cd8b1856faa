package admin

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
)

// removeLeftovers removes a group's leftovers. A leftover is a tag that was delivered to a repository which
// the group no longer gets. The refs of the request are patterns of such repositories. The request goes to the
// group's leader, which asks each member to remove its own leftovers.
func (s *CatalogHandlers) removeLeftovers(
	ctx context.Context, req *adminv1.AllowDeletionsRequest,
) (*adminv1.AllowDeletionsResponse, error) {
	// Refuse a caller that can't be identified, before anything else is checked.
	if _, err := s.actor(ctx); err != nil {
		return nil, err
	}
	for _, p := range req.GetRefs() {
		if err := pattern.Repositories.Check(p); err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
	}

	// The leader uses the same call to ask a single member (see removeGroupLeftovers).
	isFromLeader := req.GetHere() && req.GetGroup() == s.Config.Group && peers.Forwarded(ctx)
	if isFromLeader {
		return s.removeOwnLeftovers(ctx, req)
	}

	if err := s.checkReportsLeftovers(req.GetGroup()); err != nil {
		return nil, err
	}
	return atSubscriber(ctx, s.Base, req.GetGroup(), route.ChangeCatalog, req, adminv1.AdminServiceClient.AllowDeletions,
		s.removeGroupLeftovers)
}

// checkReportsLeftovers returns an error if a site of the group has an agent that is too old to report and
// remove leftovers. It does not check headquarters, whose sites report no leftovers in any version.
func (s *CatalogHandlers) checkReportsLeftovers(group string) error {
	isHeadquarters := grouppath.Parent(group) == ""
	if isHeadquarters {
		return nil
	}

	for _, h := range s.Node.Health().Sites {
		if h.GetGroup() != group {
			continue
		}

		// A site that has a registry and a catalog omits the leftovers from its report only if its agent is too
		// old.
		hasRegistry := h.GetRegistryType() != "none"
		hasCatalog := h.GetRevision() > 0
		if hasRegistry && hasCatalog && h.GetLeftovers() == nil {
			return status.Errorf(codes.FailedPrecondition, "the agent of %s is too old to remove leftover tags; upgrade it",
				h.GetSite())
		}
	}
	return nil
}

// removeGroupLeftovers runs at the group's leader, and removes the leftovers at each member that has a
// registry. The response has the largest number of tags that any member removed.
func (s *CatalogHandlers) removeGroupLeftovers(
	ctx context.Context, req *adminv1.AllowDeletionsRequest, actor string,
) (*adminv1.AllowDeletionsResponse, error) {
	group := s.Config.Group
	memberReq := &adminv1.AllowDeletionsRequest{Group: group, Refs: req.GetRefs(), Here: true}

	var removed uint32
	var failures []string
	for _, m := range s.Node.Catalog().Members() {
		if m.GetRemoved() || m.GetRegistryType() == "none" {
			continue
		}
		resp, err := s.removeLeftoversAt(ctx, m.GetSite(), memberReq, actor)
		if err != nil {
			failures = append(failures, m.GetSite()+": "+wording.Of(err))
		}
		removed = max(removed, resp.GetSettled())
	}

	const maxListedPatterns = 5
	switch {
	case len(failures) > 0:
		return nil, status.Errorf(codes.FailedPrecondition, "tags may stay at %s; fix that, and run the command again",
			strings.Join(failures, "; and at "))
	case removed == 0:
		return nil, status.Errorf(codes.NotFound, "nothing was removed: %s still gets %s, or has no tags there that "+
			"its agents have delivered", group, phrase.List(req.GetRefs(), maxListedPatterns))
	}

	s.Events.Normal("DeletionsAllowed", noRef, fmt.Sprintf("%d, by %s", removed, actor))
	return &adminv1.AllowDeletionsResponse{Group: group, Settled: removed}, nil
}

// removeLeftoversAt removes the leftovers of one member, which may be this one.
func (s *CatalogHandlers) removeLeftoversAt(
	ctx context.Context, site string, req *adminv1.AllowDeletionsRequest, actor string,
) (*adminv1.AllowDeletionsResponse, error) {
	if site == s.Config.Site {
		return s.removeOwnLeftovers(ctx, req)
	}

	// Mark the call as already allowed. The user has passed the access check for this group, but the other
	// members may not know the user's role.
	allowedCtx := guard.WithPriorPermission(ctx, actor)
	return s.Router.Site(ctx, site).AllowDeletions(peers.OnBehalf(allowedCtx, actor), req)
}

// removeOwnLeftovers removes the leftovers from this site's registry.
func (s *CatalogHandlers) removeOwnLeftovers(
	ctx context.Context, req *adminv1.AllowDeletionsRequest,
) (*adminv1.AllowDeletionsResponse, error) {
	// With an outdated catalog, this member could miss a freeze or a change of the subscription.
	if err := s.Router.Sync(ctx); err != nil {
		return nil, err
	}
	switch {
	case s.Config.Witness():
		return nil, status.Error(codes.FailedPrecondition, "a witness has no registry")
	case len(s.Node.Catalog().Freezes(s.Env.Now())) > 0:
		return nil, status.Error(codes.FailedPrecondition, "the group is frozen")
	}

	removed, err := s.Leftovers.Remove(ctx, req.GetRefs())
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, wording.Error(err))
	}
	return &adminv1.AllowDeletionsResponse{Group: s.Config.Group, Settled: removed}, nil
}
