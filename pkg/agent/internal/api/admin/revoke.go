package admin

import (
	"context"
	"fmt"
	"path"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/identity"
)

// Revoke revokes the certificates of a site or a user, or undoes such a revocation.
func (s *AccessHandlers) Revoke(ctx context.Context, req *adminv1.RevokeRequest) (*adminv1.RevokeResponse, error) {
	return atHeadquarters(ctx, s.Base, "revoke certificates", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.Revoke, s.revoke)
}

// revoke implements Revoke at the leader of headquarters.
func (s *AccessHandlers) revoke(
	ctx context.Context, req *adminv1.RevokeRequest, actor string,
) (*adminv1.RevokeResponse, error) {
	id, err := s.certificateOwner(req)
	if err != nil {
		return nil, err
	}
	if req.GetUndo() {
		return s.undoRevocation(ctx, id, actor)
	}

	isThisSite := id == identity.ID{Group: s.Config.Group, Site: s.Config.Site}
	if isThisSite {
		return nil, status.Errorf(codes.FailedPrecondition, "%s leads headquarters, and all sites would refuse it; let another "+
			"member lead first, with 'fanoutctl member lead'", id.Site)
	}
	if err := s.checkMayRevoke(ctx); err != nil {
		return nil, err
	}
	if err := s.commitRevocation(ctx, id, false /* undo */, actor); err != nil {
		return nil, err
	}
	s.Events.Warning("CertificateRevoked", noRef, fmt.Sprintf("%s, by %s", id, actor))

	// The revocation is stored, but it covers only the certificates that were issued before its time. If the
	// clock may be wrong, some may have been missed, so tell the caller to repeat the command.
	if s.Env.ClockDoubt() != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "only the certificates of %s from before %s are revoked, since %s does not "+
			"believe its clock; see 'fanoutctl doctor', and repeat this command afterwards",
			id, s.Env.Now().UTC().Format(time.RFC3339), s.Config.Site)
	}
	return &adminv1.RevokeResponse{Id: id.String(), Warnings: s.revocationWarnings(ctx, id)}, nil
}

// undoRevocation makes the revoked certificates of a site or a user valid again.
func (s *AccessHandlers) undoRevocation(ctx context.Context, id identity.ID, actor string) (*adminv1.RevokeResponse, error) {
	if err := s.checkMayRevoke(ctx); err != nil {
		return nil, err
	}

	before := s.Node.Catalog() // The warnings need the revocation that is about to be removed.
	if err := s.commitRevocation(ctx, id, true /* undo */, actor); err != nil {
		return nil, err
	}
	s.Events.Normal("RevocationUndone", noRef, fmt.Sprintf("%s, by %s", id, actor))
	return &adminv1.RevokeResponse{Id: id.String(), Warnings: undoWarnings(before, id)}, nil
}

// commitRevocation adds a revocation to the catalog or, with undo, removes it. It fails if that changes nothing.
func (s *AccessHandlers) commitRevocation(ctx context.Context, id identity.ID, undo bool, actor string) error {
	set := &catalogv1.SetRevocation{Revocation: &catalogv1.Revocation{Id: id.String()}, Undo: undo}
	change := &catalogv1.Change{Kind: &catalogv1.Change_SetRevocation{SetRevocation: set}}
	unchangedReason, err := s.Node.ChangeOrReason(ctx, actor, change)
	if err != nil {
		return changeStatus(err)
	}
	if unchangedReason != "" {
		return status.Error(codes.FailedPrecondition, unchangedReason)
	}
	return nil
}

// checkMayRevoke returns an error if a revocation would make the caller an admin.
//
// An access table may have grants, which limit the repositories of groups, but no roles for users. The admin of
// such a table is the person who last changed it, and a revocation changes it. So under such a table, only
// somebody who is an admin already may revoke.
func (s *Base) checkMayRevoke(ctx context.Context) error {
	hasGrantsOnly := faults.GrantsOnly(s.Node.Catalog().Access()) != nil
	if hasGrantsOnly {
		return guard.Allow(ctx, access.Action{Verb: access.Administer, Group: s.Config.Group})
	}
	return nil
}

// certificateOwner returns the identity of the site or user whose certificates a request is about.
func (s *AccessHandlers) certificateOwner(req *adminv1.RevokeRequest) (identity.ID, error) {
	id := identity.ID{Group: req.GetGroup(), Site: req.GetSite()}
	logsInWithOIDC := strings.HasPrefix(req.GetUser(), access.OIDC)
	if logsInWithOIDC {
		return id, status.Errorf(codes.InvalidArgument, "%s logs in and has no certificate; remove their roles with "+
			"'fanoutctl apply -f FILE', and disable them at the login server. If they had a role through a team, their join "+
			"tokens stay valid: find them with 'fanoutctl token list', and delete them", req.GetUser())
	}

	// A user is named as in the roles, such as hq/guangdong/bob. For a name without a group, path.Dir returns
	// ".", which is trimmed.
	if name := req.GetUser(); name != "" {
		id = identity.ID{Group: strings.TrimSuffix(path.Dir(name), "."), User: path.Base(name)}
	}

	// If the request names a site without its group, look the group up in the sites' reports.
	if id.Site != "" && id.Group == "" {
		for _, h := range s.Node.Health().Sites {
			if h.GetSite() == id.Site {
				id.Group = h.GetGroup()
			}
		}
		if id.Group == "" {
			return id, status.Errorf(codes.NotFound, "no site %s is known; name its group with --group if it existed", id.Site)
		}
	}

	if err := id.Validate(); err != nil {
		return id, status.Error(codes.InvalidArgument, err.Error())
	}
	return id, nil
}
