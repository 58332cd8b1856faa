package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/issuer"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
)

// There are two kinds of tokens. With a join token, one new site or user gets a certificate from headquarters. A
// reporter's token lets the reporter of a cluster call the agents of one group. The same three methods create, list
// and delete both kinds.

// defaultTokenLifetime is how long a join token is valid if the request does not specify a time.
const defaultTokenLifetime = 24 * time.Hour

// CreateToken implements adminv1.AdminServiceServer. Headquarters creates join tokens, and each group creates
// the tokens of its own reporters.
func (s *AccessHandlers) CreateToken(
	ctx context.Context, req *adminv1.CreateTokenRequest,
) (*adminv1.CreateTokenResponse, error) {
	if req.GetReporter() != nil {
		return atReportersGroup(ctx, s.Base, req.GetGroup(), route.ChangeCatalog, req, adminv1.AdminServiceClient.CreateToken,
			s.createReporterToken)
	}
	return atHeadquarters(ctx, s.Base, "create tokens", route.ChangeCatalog, req, adminv1.AdminServiceClient.CreateToken,
		s.createToken)
}

// createToken stores a join token, with which one new site or user gets a certificate. It runs at the leader
// of headquarters.
func (s *AccessHandlers) createToken(
	ctx context.Context, req *adminv1.CreateTokenRequest, actor string,
) (*adminv1.CreateTokenResponse, error) {
	if err := s.checkCanIssueCertificates(ctx); err != nil {
		return nil, err
	}

	lifetime := defaultTokenLifetime
	if req.GetValid() != nil {
		lifetime = req.GetValid().AsDuration()
	}
	if lifetime <= 0 || lifetime > issuer.MaxTokenValid {
		return nil, status.Errorf(codes.InvalidArgument, "a token can be valid for %s at most, not for %s",
			issuer.MaxTokenValid, lifetime)
	}

	// A standby, a member that can replace a lost headquarters, needs the feature level Recovery. The wait only
	// gives a new leader time to learn the versions of all members, so its result is ignored.
	if req.GetStandby() {
		s.Node.WaitForLevel(ctx, feature.Recovery)
	}
	token, err := s.Issuer.NewToken(req)
	if err != nil {
		return nil, err
	}
	resp := &adminv1.CreateTokenResponse{
		Token:       token,
		Authorities: s.Issuer.AuthoritySums(ctx),
		Addresses:   s.awaitAddressesAbove(ctx, token.GetGroup()),
	}
	if len(resp.GetAddresses()) == 0 {
		return nil, status.Errorf(codes.FailedPrecondition, "no agent of %s is known, which the new site would ask; let one join first",
			grouppath.Parent(req.GetGroup()))
	}

	token.Key = req.GetKey()
	token.CreatedBy = actor
	token.EndsAt = timestamppb.New(s.Env.Now().Add(lifetime))
	table := s.Node.Catalog().Access()
	if err := s.storeJoinToken(ctx, table, token, actor); err != nil {
		return nil, err
	}

	resp.Warnings = newTokenWarnings(table, token)
	return resp, nil
}

// checkCanIssueCertificates returns an error unless some member of headquarters may have a usable certificate
// authority.
func (s *AccessHandlers) checkCanIssueCertificates(ctx context.Context) error {
	usesTLS := s.Identity != nil
	if !usesTLS {
		return status.Errorf(codes.FailedPrecondition, "%s uses no TLS, so new sites need no certificate", s.Config.Group)
	}

	_, err := s.Issuer.Authority(ctx)
	if err == nil {
		return nil // This agent has the authority itself.
	}

	trustsClock := s.Env.ClockDoubt() == nil
	if errors.Is(err, identity.ErrNotYetValid) && trustsClock {
		return status.Errorf(codes.FailedPrecondition, "no site can join yet (%v); %s", err, setup.FixEarlyAuthority)
	}

	// Another member may have the authority. The catalog then lists it.
	if s.Node.Catalog().Access().GetAuthority() == nil {
		return status.Error(codes.FailedPrecondition, "no agent of headquarters has an authority: set authority.dir in the "+
			"configuration of one, to the directory of 'fanoutctl ca init'")
	}
	return nil
}

// storeJoinToken adds a join token to the catalog, if the access table allows its creator to create it.
func (s *AccessHandlers) storeJoinToken(
	ctx context.Context, table *catalogv1.Access, token *catalogv1.JoinToken, actor string,
) error {
	// Stamp records in the token when and by whom it was created. The token becomes void if its creator loses
	// the right to create it.
	issuer.Stamp(ctx, table, token, s.Env.Now())

	// The member that forwarded the call may have checked it against an outdated access table.
	if why := issuer.VoidReason(table, token); why != "" {
		return status.Error(codes.PermissionDenied, "the token would not be valid: "+why)
	}

	// The wait only gives a new leader time to learn the versions of all members, so its result is ignored.
	s.Node.WaitForLevel(ctx, feature.Access)
	change := &catalogv1.Change{Kind: &catalogv1.Change_AddToken{AddToken: &catalogv1.AddToken{Token: token}}}
	if err := s.Node.Change(ctx, actor, change); err != nil && !errors.Is(err, catalog.ErrUnchanged) {
		return changeStatus(err)
	}
	s.Events.Normal("TokenCreated", noRef, fmt.Sprintf("%s may join %s, by %s", token.GetSite(), token.GetGroup(), actor))
	return nil
}

// newTokenWarnings returns the warning, if any, for the creator of a join token. table is the access table.
func newTokenWarnings(table *catalogv1.Access, token *catalogv1.JoinToken) []string {
	if user := token.GetUser(); user != "" {
		groups, viewsAll := access.Views(table, access.Person{Name: user})
		if access.Open(table) {
			return []string{"No roles apply, so " + user + " may do everything. See docs/operate/security.md."}
		}
		if !viewsAll && len(groups) == 0 {
			return []string{user + " has no role yet. Add one to the access file, and run 'fanoutctl apply -f FILE'."}
		}
	}

	if token.GetStandby() {
		return []string{token.GetSite() + " gets the keys of headquarters: its certificate authority and its signing key. " +
			"Protect that machine as you protect headquarters."}
	}
	return nil
}

// awaitAddressesAbove returns the addresses of the agents at which a new site of a group joins. It returns nil
// if none is known.
//
// A script may create the token of a city right after its province has joined. So if the parent group has used
// a token but has not connected yet, awaitAddressesAbove waits a few seconds for it.
func (s *AccessHandlers) awaitAddressesAbove(ctx context.Context, group string) []string {
	const (
		timeout      = 10 * time.Second
		pollInterval = 250 * time.Millisecond
	)
	parentHasJoined := slices.ContainsFunc(s.Node.Catalog().Tokens(), func(t *catalogv1.JoinToken) bool {
		return t.GetGroup() == grouppath.Parent(group) && len(t.GetUsedBy()) > 0
	})

	waitCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		addresses := s.Issuer.AddressesAbove(ctx, s.Groups, group)
		if len(addresses) > 0 || !parentHasJoined {
			return addresses
		}
		if !wait.Sleep(waitCtx, pollInterval) {
			return nil
		}
	}
}

// Tokens implements adminv1.AdminServiceServer. It lists the tokens that the caller may view. At headquarters,
// a request without a group gets the join tokens that are neither expired nor void, and the tokens of
// headquarters' own reporters. Any other request gets only the tokens of reporters.
func (s *AccessHandlers) Tokens(ctx context.Context, req *adminv1.TokensRequest) (*adminv1.TokensResponse, error) {
	if req.GetGroup() != "" || !s.Config.Headquarters() {
		return s.listReporterTokens(ctx, req)
	}

	return atHeadquarters(ctx, s.Base, "list tokens", route.ReadCatalog, req, adminv1.AdminServiceClient.Tokens,
		s.listHeadquartersTokens)
}

// listHeadquartersTokens returns the valid join tokens and the tokens of headquarters' own reporters, as far as the
// caller may view them.
func (s *AccessHandlers) listHeadquartersTokens(
	ctx context.Context, _ *adminv1.TokensRequest, _ string,
) (*adminv1.TokensResponse, error) {
	now := s.Env.Now()
	snap := s.Node.Catalog()
	resp := &adminv1.TokensResponse{Group: s.Config.Group}

	for _, t := range snap.Tokens() {
		isValid := t.GetEndsAt().AsTime().After(now) && issuer.VoidReason(snap.Access(), t) == ""
		if isValid && checkMayViewGroup(ctx, t.GetGroup()) == nil {
			resp.Tokens = append(resp.Tokens, t)
		}
	}

	mayViewEverything := guard.Allow(ctx, access.Action{Verb: access.View}) == nil
	if mayViewEverything {
		resp.Reporters = s.reporterTokens()
	}
	return resp, nil
}

// DeleteToken implements adminv1.AdminServiceServer.
func (s *AccessHandlers) DeleteToken(
	ctx context.Context, req *adminv1.DeleteTokenRequest,
) (*adminv1.DeleteTokenResponse, error) {
	if req.GetReporter() {
		return atReportersGroup(ctx, s.Base, req.GetGroup(), route.ChangeCatalog, req, adminv1.AdminServiceClient.DeleteToken,
			s.deleteReporterToken)
	}

	return atHeadquarters(ctx, s.Base, "delete tokens", route.ChangeCatalog, req, adminv1.AdminServiceClient.DeleteToken,
		func(ctx context.Context, req *adminv1.DeleteTokenRequest, actor string) (*adminv1.DeleteTokenResponse, error) {
			exists := slices.ContainsFunc(s.Node.Catalog().Tokens(), func(t *catalogv1.JoinToken) bool {
				return slices.Equal(t.GetKey(), req.GetKey()) && t.GetGroup() == req.GetGroup()
			})
			if !exists {
				return nil, status.Error(codes.NotFound, "there is no such token; it may have ended")
			}

			deletion := &catalogv1.DeleteToken{Key: req.GetKey()}
			change := &catalogv1.Change{Kind: &catalogv1.Change_DeleteToken{DeleteToken: deletion}}
			if err := s.Node.Change(ctx, actor, change); err != nil {
				return nil, changeStatus(err)
			}
			s.Events.Normal("TokenDeleted", noRef, "of "+req.GetGroup()+", by "+actor)
			return &adminv1.DeleteTokenResponse{}, nil
		})
}
