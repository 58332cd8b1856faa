package admin

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/keeper"
	"github.com/fanout-io/fanout/pkg/agent/internal/status/faults"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
)

// AccessHandlers manage roles, tokens and revocations, and show the log of calls.
type AccessHandlers struct {
	*Base
	Identity *identity.Source // nil without TLS
	CallLog  *calls.Log
	Issuer   *issuer.Issuer
	Groups   *GroupHandlers
}

// Access implements adminv1.AdminServiceServer. Each group has its own copy of the table, so no call is
// forwarded. A caller who may not view the whole table sees only their own entries.
func (s *AccessHandlers) Access(ctx context.Context, _ *adminv1.AccessRequest) (*adminv1.AccessResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	table := s.Node.Catalog().Access()
	if guard.Allow(ctx, access.Action{Verb: access.View}) != nil {
		c, _ := guard.From(ctx)
		table = access.Shown(table, c.Person)
	}
	return &adminv1.AccessResponse{Access: table, Caller: actor}, nil
}

// SetAccess implements adminv1.AdminServiceServer.
func (s *AccessHandlers) SetAccess(
	ctx context.Context, req *adminv1.SetAccessRequest,
) (*adminv1.SetAccessResponse, error) {
	return atHeadquarters(ctx, s.Base, "decide who may do what", route.ChangeCatalog, req,
		adminv1.AdminServiceClient.SetAccess, s.setAccess)
}

// checkAccess refuses a table that has faults, or that would lock its author out.
func (s *AccessHandlers) checkAccess(ctx context.Context, req *adminv1.SetAccessRequest, actor string) error {
	next := req.GetAccess()
	if found := faults.Patterns(next, s.Config.Group); len(found) > 0 {
		return status.Error(codes.InvalidArgument, faults.Join(found))
	}
	if !req.GetForce() {
		if now := s.Node.Catalog().Access(); faults.GrantsOnly(next) != nil && !access.Open(now) {
			return status.Errorf(codes.FailedPrecondition, "the file has grants but no bindings, and it replaces the whole "+
				"table, so everybody with a user certificate would have every role; add the %s that 'fanoutctl access list' "+
				"shows, or use --force", phrase.Count(len(now.GetBindings()), "binding"))
		}
		person := access.Person{Name: actor}
		if c, ok := guard.From(ctx); ok {
			person = c.Person
		}
		if access.Check(next, person, access.Action{Verb: access.Administer, Group: s.Config.Group}) != nil {
			return status.Errorf(codes.FailedPrecondition, "%s would no longer be an admin, and could not change "+
				"this again; add {role: admin, users: [%s]}, or use --force", actor, actor)
		}
	}
	return nil
}

func (s *AccessHandlers) setAccess(
	ctx context.Context, req *adminv1.SetAccessRequest, actor string,
) (*adminv1.SetAccessResponse, error) {
	if err := s.checkAccess(ctx, req, actor); err != nil {
		return nil, err
	}
	next := req.GetAccess()
	s.Node.WaitForLevel(ctx, catalog.AccessLevel) // else the change is refused with the reason
	for tries := 0; ; tries++ {
		_, err := s.Node.ChangeOrReason(ctx, actor, catalog.AccessChanges(s.Node.Catalog().Access(), next)...)
		switch {
		case errors.Is(err, catalog.ErrConflict) && wait.Sleep(ctx, keeper.ChangedWait(s.Env, tries)):
			continue
		case errors.Is(err, catalog.ErrUnchanged):
		case err != nil:
			return nil, changeStatus(err)
		default:
			s.Events.Normal("AccessSet", "", fmt.Sprintf("%s and %s, by %s",
				phrase.Count(len(next.GetBindings()), "binding"), phrase.Count(len(next.GetGrants()), "grant"), actor))
		}
		snap := s.Node.Catalog()
		return &adminv1.SetAccessResponse{Access: snap.Access(), Warnings: faults.FabricOf(snap, s.Config.Group).Access()}, nil
	}
}
