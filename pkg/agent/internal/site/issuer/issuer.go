// Package issuer gives sites their certificates. At headquarters, members that have the authority answer; all
// other agents forward requests to them, group by group. Each request is signed, so it does not matter who
// forwards it.
//
// The hosts of a site's registry are in its token, and then in its certificate, from which each renewal copies them.
// The site reports them, and the catalog keeps them until the site is removed, so that no other site gets them.
//
// Sites without a valid certificate reach only this service: see Open.
package issuer

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/clock"
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// maxHops is how often a request may be forwarded: once for each group above, and once at headquarters.
const maxHops = 20

// syncTimeout bounds how long the newest revocations are waited for.
const syncTimeout = 5 * time.Second

// actor makes the changes that follow from requests.
const actor = "fanoutd"

// Groups changes and lists the members of any group. The admin service implements it.
type Groups interface {
	AddMember(context.Context, *adminv1.AddMemberRequest) (*adminv1.AddMemberResponse, error)
	Members(context.Context, *adminv1.MembersRequest) (*adminv1.MembersResponse, error)
}

// Service implements joinv1.JoinServiceServer. It gives other sites their certificates, and renews this site's own.
type Service struct {
	joinv1.UnimplementedJoinServiceServer
	*Issuer
	Groups Groups
}

// Issuer keeps this site's copy of the authority, and follows revocations and tokens.
type Issuer struct {
	Config   *config.Config
	Env      *env.Env
	Identity *identity.Source // nil without TLS
	Node     *member.Member
	Peers    *peers.Peers
	Calls    *calls.Log
	Events   *telemetry.Events
	Logger   *slog.Logger

	joins            calls.Repeats
	problem          atomic.Pointer[string] // see Problem
	authorityProblem atomic.Pointer[string] // see AuthorityProblem
}

// Join implements joinv1.JoinServiceServer.
func (i *Service) Join(ctx context.Context, req *joinv1.JoinRequest) (*joinv1.JoinResponse, error) {
	app, err := join.CheckRequest(req)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return answer(ctx, i.Issuer, &req.Hops, func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.JoinResponse, error) {
		return c.Join(ctx, req)
	}, func(ctx context.Context, a *identity.Authority) (*joinv1.JoinResponse, error) {
		res, err := i.join(ctx, a, app, req)
		i.logJoin(ctx, app.ID, err)
		return res, err
	})
}

// join answers at an agent that has the authority. Each step may be repeated.
func (i *Service) join(
	ctx context.Context, a *identity.Authority, app *join.Application, req *joinv1.JoinRequest,
) (*joinv1.JoinResponse, error) {
	key := req.GetToken()
	token, err := i.tokenOf(ctx, key, app.ID)
	if err != nil {
		return nil, err
	}
	if token.GetStandby() && app.GetLevel() < feature.Recovery {
		return nil, status.Error(codes.FailedPrecondition, "this token is for a standby, which needs a newer fanoutd")
	}
	err = i.Node.Change(ctx, actor, &catalogv1.Change{Kind: &catalogv1.Change_UseToken{UseToken: &catalogv1.UseToken{
		Key:    key,
		Group:  token.GetGroup(),
		Site:   token.GetSite(),
		UsedBy: app.KeySum,
	}}})
	switch {
	case errors.Is(err, catalog.ErrToken):
		var why *catalog.Refusal
		errors.As(err, &why)
		return nil, status.Error(codes.PermissionDenied, why.Message)
	case err != nil:
		return nil, status.Error(codes.Unavailable, "checking the token: "+wording.Error(err))
	}
	if app.ID.IsSite() {
		i.noteTime(app.ID, req.GetTime())
		return i.admitSite(ctx, a, app, token)
	}
	chain, err := i.issue(a, app.ID, nil, app.Key, token.GetCertificateLifetime().AsDuration())
	if err != nil {
		return nil, err
	}
	return &joinv1.JoinResponse{Chain: join.EncodeChain(chain), Authorities: join.EncodeChain(a.Certificates())}, nil
}

// admitSite adds a site that has used a token to its group, and returns its certificate and settings.
func (i *Service) admitSite(
	ctx context.Context, a *identity.Authority, app *join.Application, token *catalogv1.JoinToken,
) (*joinv1.JoinResponse, error) {
	ctx, cancel := byItself(ctx)
	defer cancel()
	ctx = guard.For(ctx, token.GetCreatedBy())
	res := &joinv1.JoinResponse{Members: map[string]string{app.GetSite(): app.GetRaftAddress()}, NewMember: true}
	if app.GetGroup() != i.Config.Group {
		res.Parents = i.AddressesAbove(ctx, i.Groups, app.GetGroup())
	}
	if i.exists(app.ID) {
		got, err := i.Groups.AddMember(ctx, &adminv1.AddMemberRequest{
			Group:       app.GetGroup(),
			Site:        app.GetSite(),
			RaftAddress: app.GetRaftAddress(),
			Again:       true,
		})
		if err != nil {
			return nil, status.Errorf(status.Code(err), "adding the site to %s: %s", app.GetGroup(), wording.Of(err))
		}
		res.Settings = got.GetSettings()
		res.NewMember = got.GetMember().GetRole() == ""
		for _, m := range got.GetMembers() {
			if m.GetSite() != app.GetSite() && m.GetRole() != StandbyRole {
				res.Members[m.GetSite()] = m.GetRaftAddress()
			}
		}
	}
	chain, err := i.issue(a, app.ID, token.GetRegistryHosts(), app.Key, i.Config.Authority.Lifetime)
	if err != nil {
		return nil, err
	}
	res.Chain, res.Authorities = join.EncodeChain(chain), join.EncodeChain(a.Certificates())
	if app.GetGroup() == i.Config.Group {
		if err := i.equipMember(res, a, app, token); err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
	}
	if file := i.Config.Trust.Root; file != "" && i.Config.Trust.Key != "" {
		if res.TrustRoot, err = files.ReadFile(file); err == nil {
			res.TrustSignature, err = a.Sign(res.GetTrustRoot())
		}
		if err == nil && app.GetGroup() == i.Config.Group { // any member of headquarters may have to sign
			var key []byte
			if key, err = files.ReadFile(i.Config.Trust.Key); err == nil {
				res.TrustKey, err = join.Seal(app.Key, key)
			}
		}
		if err != nil {
			return nil, status.Errorf(codes.Internal, "signing the root key for signed records: %v", err)
		}
	}
	i.Events.Normal("SiteJoined", "", fmt.Sprintf("%s of %s got its certificate, with a token of %s", app.GetSite(), app.GetGroup(),
		token.GetCreatedBy()))
	return res, nil
}

// tokenOf returns the token with a key, or an error if it does not admit a site or user. The catalog checks whether
// it was used.
func (i *Issuer) tokenOf(ctx context.Context, key []byte, id identity.ID) (*catalogv1.JoinToken, error) {
	sctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := i.Node.Sync(sctx); err != nil {
		return nil, status.Error(codes.Unavailable, "checking the token: "+wording.Error(err))
	}
	snap := i.Node.Catalog()
	for _, t := range snap.Tokens() {
		if !slices.Equal(t.GetKey(), key) {
			continue
		}
		switch why := Void(snap.Access(), t); {
		case why != "":
			return nil, status.Errorf(codes.PermissionDenied, "this token is not valid: %s; make another one", why)
		case idOf(t) == id:
			// Two tokens with the same host may have been created at the same moment, so check again. The token does not
			// record whether it may share hosts within its group, so that is allowed here.
			return t, i.checkHosts(t, true)
		case t.GetUser() != "":
			return nil, status.Errorf(codes.PermissionDenied, "this token is for user %s", t.GetUser())
		}
		return nil, status.Errorf(codes.PermissionDenied, "this token is for site %s of group %s", t.GetSite(), t.GetGroup())
	}
	return nil, status.Error(codes.PermissionDenied, "this token is not valid, or has ended; make another one")
}

// byItself returns a context for calls that this agent makes for itself because of a request, which ends with it.
func byItself(ctx context.Context) (context.Context, context.CancelFunc) {
	own, cancel := context.WithTimeout(context.Background(), join.AskTimeout)
	stop := context.AfterFunc(ctx, cancel)
	return own, func() {
		stop()
		cancel()
	}
}

// exists reports whether the group of a site has other members.
func (i *Issuer) exists(id identity.ID) bool {
	if id.Group == i.Config.Group {
		return true
	}
	g, known := i.Node.Catalog().Group(id.Group)
	return known && slices.ContainsFunc(g.GetSites(), func(s *catalogv1.GroupSite) bool { return s.GetSite() != id.Site })
}

// AddressesAbove returns the fabric addresses of the agents that a site of a group asks: those of the group above,
// or of its own at headquarters.
func (i *Issuer) AddressesAbove(ctx context.Context, groups Groups, group string) (out []string) {
	if group != i.Config.Group {
		group = grouppath.Parent(group)
	}
	got, err := groups.Members(ctx, &adminv1.MembersRequest{Group: group})
	if err != nil {
		i.Logger.Info("the members of a group are not known now", "child", group, "error", err)
	}
	var witnesses []string // they come last, since they can't give a new member the keys of a registry
	for _, m := range got.GetMembers() {
		switch {
		case m.GetFabricAddress() == "" || m.GetRole() == StandbyRole:
		case m.GetRegistryType() == "none":
			witnesses = append(witnesses, m.GetFabricAddress())
		default:
			out = append(out, m.GetFabricAddress())
		}
	}
	return append(out, witnesses...)
}

// issue signs a certificate. It counts as issued after any revocation of its name.
func (i *Issuer) issue(
	a *identity.Authority, id identity.ID, hosts []string, key any, lifetime time.Duration,
) ([]*x509.Certificate, error) {
	at := i.Env.Now()
	if r := revocationOf(i.Node.Catalog().Access(), id); r != nil && !r.GetAt().AsTime().Before(at) {
		at = r.GetAt().AsTime().Add(time.Millisecond)
	}
	return i.signWith(a, func() ([]*x509.Certificate, error) { return a.IssueWithHosts(id, hosts, key, at, lifetime) })
}

// signWith calls sign, unless the authority was replaced since the call began.
func (i *Issuer) signWith(a *identity.Authority, sign func() ([]*x509.Certificate, error)) ([]*x509.Certificate, error) {
	if own, now := describe(a), i.active(); now != nil && !catalog.SameAuthority(own, now) && !catalog.NewerAuthority(own, now) {
		return nil, status.Error(codes.Unavailable, "the authority was changed only now; try again")
	}
	chain, err := sign()
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	return chain, nil
}

// noteTime lets a site below headquarters confirm the clock. Without a valid certificate, it can't be asked.
func (i *Issuer) noteTime(id identity.ID, t *timestamppb.Timestamp) {
	if id.Group != i.Config.Group && t.IsValid() {
		i.Env.Clock.Compare(clock.Reading{Site: id.Site, Time: t.AsTime(), Doubted: true, Below: true})
	}
}

// revocationOf returns the revocation of a name; nil: there is none.
func revocationOf(t *catalogv1.Access, id identity.ID) *catalogv1.Revocation {
	for _, r := range t.GetRevocations() {
		if r.GetId() == id.String() {
			return r
		}
	}
	return nil
}

// revokes reports whether a table refuses a certificate by its name and time of issue.
func revokes(t *catalogv1.Access, id identity.ID, issued time.Time) bool {
	r := revocationOf(t, id)
	return r != nil && issued.Before(r.GetAt().AsTime())
}

// Renew implements joinv1.JoinServiceServer.
func (i *Service) Renew(ctx context.Context, req *joinv1.RenewRequest) (*joinv1.RenewResponse, error) {
	chain, err := join.CheckRenewal(req)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return answer(ctx, i.Issuer, &req.Hops, func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.RenewResponse, error) {
		return c.Renew(ctx, req)
	}, func(ctx context.Context, a *identity.Authority) (*joinv1.RenewResponse, error) {
		id, err := a.Verify(chain)
		if own := i.Identity; chain[0].Equal(own.Certificate().Leaf) {
			id = own.ID()
			err = nil // of a replaced authority, perhaps, but this agent has the current one
		}
		if err == nil && !id.IsSite() {
			err = fmt.Errorf("%s is not a site", id)
		}
		if err != nil {
			return nil, status.Errorf(codes.PermissionDenied, "the certificate can't be renewed: %v", err)
		}
		if err := i.mayRenew(ctx, id, identity.IssuedAt(chain[0])); err != nil {
			return nil, err
		}
		if table := i.Node.Catalog().Access(); revokes(table, id, identity.IssuedAt(chain[0])) {
			return nil, status.Errorf(codes.PermissionDenied, "%s was revoked by %s; let it join again with a new token, or undo "+
				"it with 'fanoutctl ca unrevoke site %s --group %s'", id.Site, revocationOf(table, id).GetBy(), id.Site, id.Group)
		}
		i.noteTime(id, req.GetTime())
		lifetime := i.Config.Authority.Lifetime
		if id.Group == i.Config.Group {
			lifetime += i.unconfirmed()
		}
		issued, err := i.signWith(a, func() ([]*x509.Certificate, error) { return a.Renew(id, chain[0], i.Env.Now(), lifetime) })
		if err != nil {
			return nil, err
		}
		res := &joinv1.RenewResponse{Chain: join.EncodeChain(issued), Authorities: join.EncodeChain(a.Certificates())}
		if len(hosts.Of(chain[0])) > 0 {
			res.RegistryCertificate, err = a.IssueForRegistry(issued[0])
		}
		return res, err
	})
}

// mayRenew returns an error if a site was removed from its group. It waits for the newest revocations. Only members
// of headquarters get a certificate without that: while theirs have ended, headquarters can't elect a root.
func (i *Service) mayRenew(ctx context.Context, id identity.ID, issued time.Time) error {
	sctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := i.Node.Sync(sctx); err != nil && id.Group != i.Config.Group {
		return status.Error(codes.Unavailable, "headquarters has no root now: "+wording.Error(err))
	}
	removed := status.Errorf(codes.PermissionDenied, "%s is not a member of %s any more; let it join again with a new token",
		id.Site, id.Group)
	if id.Group == i.Config.Group {
		if i.Node.Catalog().Member(id.Site).GetRemoved() {
			return removed
		}
		return nil
	}
	g, known := i.Node.Catalog().Group(id.Group)
	if !known || slices.ContainsFunc(g.GetSites(), func(s *catalogv1.GroupSite) bool { return s.GetSite() == id.Site }) {
		return nil
	}
	// It was removed, or has joined only now.
	ctx, stop := byItself(ctx)
	defer stop()
	got, err := i.Groups.Members(ctx, &adminv1.MembersRequest{Group: id.Group})
	switch {
	case err != nil && i.joinedUnseen(id.Group, issued):
		return nil
	case err != nil:
		return status.Errorf(codes.Unavailable, "it is not known whether %s is a member of %s: %s", id.Site, id.Group, wording.Of(err))
	case !slices.ContainsFunc(got.GetMembers(), func(m *adminv1.MemberInfo) bool { return m.GetSite() == id.Site }):
		return removed
	}
	return nil
}
