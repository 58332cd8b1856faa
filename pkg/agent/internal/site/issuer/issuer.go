// Package issuer issues, renews and revokes the certificates of sites and users. The authority is the fabric's
// certificate authority (CA), with its key. The members of headquarters that have the authority answer
// requests. All other agents forward requests to them, group by group. Each request is signed, so it does not
// matter who forwards it.
//
// A site's certificate also has the host names of its registry. The first certificate takes them from the join
// token, and each renewal copies them. The site reports these names, and the catalog reserves them for the site
// until the site is removed.
//
// The join service is the only service that a site without a valid certificate can reach; see [Open].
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

// syncTimeout is how long a request waits for this member's catalog to catch up, so that it has the newest
// revocations.
const syncTimeout = 5 * time.Second

// actor is the author of the catalog changes that this package makes.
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

// Issuer maintains this site's copy of the authority, and checks revocations and join tokens.
type Issuer struct {
	Config *config.Config
	Env    *env.Env
	// Identity is this site's own certificate. It is nil without TLS.
	Identity *identity.Source
	Node     *member.Member
	Peers    *peers.Peers
	Calls    *calls.Log
	Events   *telemetry.Events
	Logger   *slog.Logger

	// joinRepeats limits how often equal join attempts are logged.
	joinRepeats calls.Repeats
	// renewalProblem is the result of [Issuer.Problem].
	renewalProblem atomic.Pointer[string]
	// authorityProblem is the result of [Issuer.AuthorityProblem].
	authorityProblem atomic.Pointer[string]
}

// Join implements joinv1.JoinServiceServer. It gives a certificate to a new site or user that has a join
// token.
func (i *Service) Join(ctx context.Context, req *joinv1.JoinRequest) (*joinv1.JoinResponse, error) {
	application, err := join.CheckRequest(req)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}

	forward := func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.JoinResponse, error) {
		return c.Join(ctx, req)
	}
	answerHere := func(ctx context.Context, authority *identity.Authority) (*joinv1.JoinResponse, error) {
		res, err := i.join(ctx, authority, application, req)
		i.logJoin(ctx, application.ID, err)
		return res, err
	}
	return answerOrForward(ctx, i.Issuer, &req.Hops, forward, answerHere)
}

// join answers a join request at an agent that has the authority. Each step is safe to repeat, so the client
// may retry.
func (i *Service) join(
	ctx context.Context, authority *identity.Authority, application *join.Application, req *joinv1.JoinRequest,
) (*joinv1.JoinResponse, error) {
	key := req.GetToken()
	token, err := i.tokenOf(ctx, key, application.ID)
	if err != nil {
		return nil, err
	}
	if token.GetStandby() && application.GetLevel() < feature.Recovery {
		return nil, status.Error(codes.FailedPrecondition, "this token is for a standby, which needs a newer fanoutd")
	}

	// Mark the token as used by the applicant's key. Only a request with the same key may use it again.
	err = i.Node.Change(ctx, actor, &catalogv1.Change{Kind: &catalogv1.Change_UseToken{UseToken: &catalogv1.UseToken{
		Key:    key,
		Group:  token.GetGroup(),
		Site:   token.GetSite(),
		UsedBy: application.KeySum,
	}}})
	switch {
	case errors.Is(err, catalog.ErrToken):
		// The catalog returns ErrToken only in a Refusal, so errors.As always succeeds.
		var refusal *catalog.Refusal
		errors.As(err, &refusal)
		return nil, status.Error(codes.PermissionDenied, refusal.Message)
	case err != nil:
		return nil, status.Error(codes.Unavailable, "checking the token: "+wording.Error(err))
	}

	if application.ID.IsSite() {
		i.compareClock(application.ID, req.GetTime())
		return i.admitSite(ctx, authority, application, token)
	}

	// The applicant is a user.
	lifetime := token.GetCertificateLifetime().AsDuration()
	chain, err := i.issue(authority, application.ID, nil /* registryHosts */, application.Key, lifetime)
	if err != nil {
		return nil, err
	}
	return &joinv1.JoinResponse{Chain: join.EncodeChain(chain), Authorities: join.EncodeChain(authority.Certificates())}, nil
}

// admitSite adds a site to its group after its token was accepted, and returns the site's certificate and
// settings. application is the site's verified request. The first site of a group is not added, since it
// creates the group itself.
func (i *Service) admitSite(
	ctx context.Context, authority *identity.Authority, application *join.Application, token *catalogv1.JoinToken,
) (*joinv1.JoinResponse, error) {
	ctx, cancel := detachedContext(ctx)
	defer cancel()
	// The calls below are made in the name of the token's creator, who was allowed to admit the site.
	ctx = guard.WithPriorPermission(ctx, token.GetCreatedBy())

	res := &joinv1.JoinResponse{
		Members:   map[string]string{application.GetSite(): application.GetRaftAddress()},
		NewMember: true,
	}
	joinsHeadquarters := application.GetGroup() == i.Config.Group
	if !joinsHeadquarters {
		res.Parents = i.AddressesAbove(ctx, i.Groups, application.GetGroup())
	}

	if i.hasOtherMembers(application.ID) {
		if err := i.addToGroup(ctx, res, application); err != nil {
			return nil, err
		}
	}

	chain, err := i.issue(authority, application.ID, token.GetRegistryHosts(), application.Key, i.Config.Authority.Lifetime)
	if err != nil {
		return nil, err
	}
	res.Chain = join.EncodeChain(chain)
	res.Authorities = join.EncodeChain(authority.Certificates())

	if joinsHeadquarters {
		if err := i.addHeadquartersSettings(res, authority, application, token); err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
	}
	if err := i.addTrustKeys(res, authority, application); err != nil {
		return nil, status.Errorf(codes.Internal, "signing the root key for signed records: %v", err)
	}

	i.Events.Normal("SiteJoined", "" /* ref */, fmt.Sprintf("%s of %s got its certificate, with a token of %s",
		application.GetSite(), application.GetGroup(), token.GetCreatedBy()))
	return res, nil
}

// addToGroup makes a site a member of its group. It puts the group's settings and the raft addresses of the
// other members into the join response.
func (i *Service) addToGroup(ctx context.Context, res *joinv1.JoinResponse, application *join.Application) error {
	added, err := i.Groups.AddMember(ctx, &adminv1.AddMemberRequest{
		Group:       application.GetGroup(),
		Site:        application.GetSite(),
		RaftAddress: application.GetRaftAddress(),
		// Again accepts a site that is already a member.
		Again: true,
	})
	if err != nil {
		return status.Errorf(status.Code(err), "adding the site to %s: %s", application.GetGroup(), wording.Of(err))
	}

	res.Settings = added.GetSettings()
	// A member has no role in raft until it has joined, so an empty role marks a new member.
	res.NewMember = added.GetMember().GetRole() == ""
	for _, m := range added.GetMembers() {
		if m.GetSite() != application.GetSite() && m.GetRole() != StandbyRole {
			res.Members[m.GetSite()] = m.GetRaftAddress()
		}
	}
	return nil
}

// addTrustKeys adds the keys for signed records to a join response, if this headquarters signs its records.
// Each site gets the file trust.root, with which it verifies records, signed by the authority. A member of
// headquarters also gets the signing key, encrypted, since any member may have to sign.
func (i *Service) addTrustKeys(res *joinv1.JoinResponse, authority *identity.Authority, app *join.Application) error {
	rootFile := i.Config.Trust.Root
	if rootFile == "" || i.Config.Trust.Key == "" {
		return nil
	}

	var err error
	if res.TrustRoot, err = files.ReadFile(rootFile); err != nil {
		return err
	}
	if res.TrustSignature, err = authority.Sign(res.GetTrustRoot()); err != nil {
		return err
	}
	if app.GetGroup() != i.Config.Group {
		return nil
	}

	signingKey, err := files.ReadFile(i.Config.Trust.Key)
	if err != nil {
		return err
	}
	res.TrustKey, err = join.Seal(app.Key, signingKey)
	return err
}

// tokenOf returns the join token that has a key. It returns an error in these cases:
//
//   - There is no such token.
//   - The token is void (see VoidReason).
//   - The token is for another site or user than id.
//   - Another site has one of the token's registry hosts.
//
// It does not check whether the token was already used: the catalog does that.
func (i *Issuer) tokenOf(ctx context.Context, key []byte, id identity.ID) (*catalogv1.JoinToken, error) {
	syncCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	if err := i.Node.Sync(syncCtx); err != nil {
		return nil, status.Error(codes.Unavailable, "checking the token: "+wording.Error(err))
	}

	snap := i.Node.Catalog()
	tokens := snap.Tokens()
	index := slices.IndexFunc(tokens, func(t *catalogv1.JoinToken) bool { return slices.Equal(t.GetKey(), key) })
	if index < 0 {
		return nil, status.Error(codes.PermissionDenied, "this token is not valid, or has ended; make another one")
	}
	token := tokens[index]

	if why := VoidReason(snap.Access(), token); why != "" {
		return nil, status.Errorf(codes.PermissionDenied, "this token is not valid: %s; make another one", why)
	}
	if idOf(token) != id {
		if token.GetUser() != "" {
			return nil, status.Errorf(codes.PermissionDenied, "this token is for user %s", token.GetUser())
		}
		return nil, status.Errorf(codes.PermissionDenied, "this token is for site %s of group %s",
			token.GetSite(), token.GetGroup())
	}

	// Two tokens with the same host may have been created at the same time, so check the hosts again.
	// A token does not record whether it may share hosts within its group, so sharing is allowed here.
	return token, i.checkHosts(token, true /* shareInGroup */)
}

// detachedContext returns a context for calls that this agent makes in its own name while it handles a
// request. The context has none of the values of ctx, such as the caller's identity. It ends with ctx, or
// after join.AskTimeout.
func detachedContext(ctx context.Context) (context.Context, context.CancelFunc) {
	own, cancel := context.WithTimeout(context.Background(), join.AskTimeout)
	stop := context.AfterFunc(ctx, cancel)
	return own, func() {
		stop()
		cancel()
	}
}

// hasOtherMembers reports whether the group of a site has members other than that site.
func (i *Issuer) hasOtherMembers(id identity.ID) bool {
	if id.Group == i.Config.Group {
		return true
	}
	g, known := i.Node.Catalog().Group(id.Group)
	return known && slices.ContainsFunc(g.GetSites(), func(s *catalogv1.GroupSite) bool { return s.GetSite() != id.Site })
}

// AddressesAbove returns the fabric addresses to which a site of a group sends its requests. They are the
// addresses of the members of the parent group, or of headquarters' own members if group is headquarters. It
// returns none if those members can't be listed now.
func (i *Issuer) AddressesAbove(ctx context.Context, groups Groups, group string) (addrs []string) {
	if group != i.Config.Group {
		group = grouppath.Parent(group)
	}
	resp, err := groups.Members(ctx, &adminv1.MembersRequest{Group: group})
	if err != nil {
		i.Logger.Info("the members of a group are not known now", "child", group, "error", err)
	}

	// Witnesses come last, since they can't give a new member the keys of a registry.
	var witnesses []string
	for _, m := range resp.GetMembers() {
		if m.GetFabricAddress() == "" || m.GetRole() == StandbyRole {
			continue
		}

		if isWitness := m.GetRegistryType() == "none"; isWitness {
			witnesses = append(witnesses, m.GetFabricAddress())
		} else {
			addrs = append(addrs, m.GetFabricAddress())
		}
	}
	return append(addrs, witnesses...)
}

// issue signs a new certificate. A revocation applies to all certificates of its name that were issued before
// it, so issue dates the certificate after any revocation of id.
func (i *Issuer) issue(
	a *identity.Authority, id identity.ID, registryHosts []string, key any, lifetime time.Duration,
) ([]*x509.Certificate, error) {
	issuedAt := i.Env.Now()
	if r := revocationOf(i.Node.Catalog().Access(), id); r != nil && !r.GetAt().AsTime().Before(issuedAt) {
		issuedAt = r.GetAt().AsTime().Add(time.Millisecond)
	}
	return i.signWith(a, func() ([]*x509.Certificate, error) {
		return a.IssueWithHosts(id, registryHosts, key, issuedAt, lifetime)
	})
}

// signWith calls sign, which signs with the authority a. It returns an error instead if a has been replaced
// since the request began.
func (i *Issuer) signWith(a *identity.Authority, sign func() ([]*x509.Certificate, error)) ([]*x509.Certificate, error) {
	if i.wasReplaced(a) {
		return nil, status.Error(codes.Unavailable, "the authority was changed only now; try again")
	}

	chain, err := sign()
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	return chain, nil
}

// wasReplaced reports whether the catalog names another authority as active, and a is not newer than that one.
func (i *Issuer) wasReplaced(a *identity.Authority) bool {
	own := describeAuthority(a)
	active := i.activeAuthority()
	if active == nil || catalog.SameAuthority(own, active) {
		return false
	}
	return !catalog.NewerAuthority(own, active)
}

// compareClock passes the time in a site's request to this agent's clock. This agent may doubt its own machine's
// time, and a site below headquarters can confirm that time. A site without a valid certificate can't be asked,
// so its request is the only source of its time. The reading is marked as Doubted, since it is the raw clock of
// the site's machine.
func (i *Issuer) compareClock(id identity.ID, t *timestamppb.Timestamp) {
	if id.Group != i.Config.Group && t.IsValid() {
		i.Env.Clock.Compare(clock.Reading{Site: id.Site, Time: t.AsTime(), Doubted: true, Below: true})
	}
}

// revocationOf returns the revocation of id in an access table, or nil if there is none.
func revocationOf(table *catalogv1.Access, id identity.ID) *catalogv1.Revocation {
	for _, r := range table.GetRevocations() {
		if r.GetId() == id.String() {
			return r
		}
	}
	return nil
}

// isRevoked reports whether an access table revokes the certificate of id that was issued at a time.
func isRevoked(table *catalogv1.Access, id identity.ID, issued time.Time) bool {
	r := revocationOf(table, id)
	return r != nil && issued.Before(r.GetAt().AsTime())
}
