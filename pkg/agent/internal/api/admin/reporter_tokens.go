package admin

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/join"
)

// A reporter runs in a cluster, and tells the agents of a group which images run there. It identifies itself with
// a token.

// atReportersGroup runs handle at the leader of a group, because each group stores the tokens of its own
// reporters. group is this agent's group, which is also the default, or a group below it. call is the method
// of the gRPC client that forwards the request, and kind sets the rules for retries.
func atReportersGroup[Req, Res any](
	ctx context.Context, s *Base, group string, kind route.Call, req *Req, call route.Method[Req, Res],
	handle func(ctx context.Context, req *Req, actor string) (*Res, error),
) (*Res, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if group != "" && group != s.Config.Group {
		leaveResponseAsIs := func(*Res) {}
		return atGroupBelow(ctx, s, actor, "manage the reporters of", group, req, call, leaveResponseAsIs)
	}

	return route.AtLeader(ctx, s.Router, actor, kind, req, call,
		func(ctx context.Context) (*Res, error) { return handle(ctx, req, actor) })
}

// createReporterToken runs at the leader, and stores the token of a reporter in this group's catalog. The
// response contains the addresses of the members, to which the reporter connects. A token has two keys:
//   - Key is the reporter's public key.
//   - AgentSeed is the seed of the private key with which the members identify themselves to the reporter.
func (s *AccessHandlers) createReporterToken(
	ctx context.Context, req *adminv1.CreateTokenRequest, actor string,
) (*adminv1.CreateTokenResponse, error) {
	group := s.Config.Group
	switch {
	case req.GetSite() != "" || req.GetUser() != "":
		// This refusal protects the group. For a request that names a site, the access check before the call has
		// covered only that site's group, which may be another one.
		return nil, status.Error(codes.InvalidArgument, "the token of a reporter names no site and no user")
	case s.Identity == nil:
		return nil, status.Errorf(codes.FailedPrecondition, "%s uses no TLS, so a reporter on its machine needs no token", group)
	case !s.Node.WaitForLevel(ctx, feature.Clusters):
		return nil, status.Errorf(codes.FailedPrecondition, "group %s takes no reports yet: upgrade all its agents", group)
	}

	requested := req.GetReporter()
	token := &catalogv1.ReporterToken{
		Name:      requested.GetName(),
		Key:       requested.GetKey(),
		AgentSeed: requested.GetAgentSeed(),
		CreatedBy: actor,
		CreatedAt: timestamppb.New(s.Env.Now()),
	}
	if err := s.setReporterToken(ctx, &catalogv1.SetReporterToken{Token: token}, actor); err != nil {
		return nil, err
	}
	s.Events.Normal("TokenCreated", noRef, s.describeReporterToken(token, actor))

	resp := &adminv1.CreateTokenResponse{Token: &catalogv1.JoinToken{Key: token.Key, Group: group}}
	for _, m := range s.Node.Catalog().Members() {
		if addr := m.GetFabricAddress(); addr != "" {
			resp.Addresses = append(resp.Addresses, addr)
		}
	}
	return resp, nil
}

// deleteReporterToken removes the token with the request's key from this group's catalog. It runs at the
// leader.
func (s *AccessHandlers) deleteReporterToken(
	ctx context.Context, req *adminv1.DeleteTokenRequest, actor string,
) (*adminv1.DeleteTokenResponse, error) {
	tokens := s.reporterTokens()
	i := slices.IndexFunc(tokens, func(t *catalogv1.ReporterToken) bool { return bytes.Equal(t.GetKey(), req.GetKey()) })
	if i < 0 {
		return nil, status.Errorf(codes.NotFound, "no reporter of %s has this token", s.Config.Group)
	}

	deletion := &catalogv1.SetReporterToken{Token: tokens[i], Delete: true}
	if err := s.setReporterToken(ctx, deletion, actor); err != nil {
		return nil, err
	}
	s.Events.Normal("TokenDeleted", noRef, s.describeReporterToken(tokens[i], actor))
	return &adminv1.DeleteTokenResponse{}, nil
}

// setReporterToken commits a change of a reporter's token. A change that has no effect is not an error.
func (s *AccessHandlers) setReporterToken(ctx context.Context, set *catalogv1.SetReporterToken, actor string) error {
	err := s.Node.Change(ctx, actor, &catalogv1.Change{Kind: &catalogv1.Change_SetReporterToken{SetReporterToken: set}})
	if errors.Is(err, catalog.ErrUnchanged) {
		return nil
	}
	return changeStatus(err)
}

// describeReporterToken returns the text of the event for a token that actor has created or deleted.
func (s *AccessHandlers) describeReporterToken(t *catalogv1.ReporterToken, actor string) string {
	return fmt.Sprintf("%s for the reporter %s of %s, by %s", join.TokenID(t.GetKey()), t.GetName(), s.Config.Group, actor)
}

// listReporterTokens answers a Tokens request that is only about the reporters of a group, and not about join
// tokens.
func (s *AccessHandlers) listReporterTokens(ctx context.Context, req *adminv1.TokensRequest) (*adminv1.TokensResponse, error) {
	group := cmp.Or(req.GetGroup(), s.Config.Group)
	// The guard admits everybody who may view any group, so the role for this group is checked here.
	if err := guard.Allow(ctx, access.Action{Verb: access.View, Group: group}); err != nil {
		return nil, err
	}

	return atReportersGroup(ctx, s.Base, group, route.ReadCatalog, req, adminv1.AdminServiceClient.Tokens,
		func(context.Context, *adminv1.TokensRequest, string) (*adminv1.TokensResponse, error) {
			return &adminv1.TokensResponse{Group: group, Reporters: s.reporterTokens()}, nil
		})
}

// reporterTokens returns the tokens of this group without their secret part.
func (s *AccessHandlers) reporterTokens() (tokens []*catalogv1.ReporterToken) {
	for _, t := range s.Node.Catalog().ReporterTokens() {
		t = proto.CloneOf(t)
		t.AgentSeed = nil
		tokens = append(tokens, t)
	}
	return tokens
}
