package issuer

import (
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	joinv1 "github.com/fanout-io/fanout/proto/fanout/join/v1"

	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
)

// Renew implements joinv1.JoinServiceServer. It gives a site a new certificate in exchange for its current
// one.
func (i *Service) Renew(ctx context.Context, req *joinv1.RenewRequest) (*joinv1.RenewResponse, error) {
	chain, err := join.CheckRenewal(req)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}

	forward := func(ctx context.Context, c joinv1.JoinServiceClient) (*joinv1.RenewResponse, error) {
		return c.Renew(ctx, req)
	}
	answerHere := func(ctx context.Context, authority *identity.Authority) (*joinv1.RenewResponse, error) {
		return i.renewHere(ctx, authority, chain, req)
	}
	return answerOrForward(ctx, i.Issuer, &req.Hops, forward, answerHere)
}

// renewHere answers a renewal request at a member of headquarters that has the authority, the fabric's CA. chain
// is the site's current certificate chain.
func (i *Service) renewHere(
	ctx context.Context, authority *identity.Authority, chain []*x509.Certificate, req *joinv1.RenewRequest,
) (*joinv1.RenewResponse, error) {
	id, err := i.verifySite(authority, chain)
	if err != nil {
		return nil, status.Errorf(codes.PermissionDenied, "the certificate can't be renewed: %v", err)
	}

	if err := i.checkMayRenew(ctx, id, identity.IssuedAt(chain[0])); err != nil {
		return nil, err
	}
	if table := i.Node.Catalog().Access(); isRevoked(table, id, identity.IssuedAt(chain[0])) {
		return nil, status.Errorf(codes.PermissionDenied, "%s was revoked by %s; let it join again with a new token, or undo "+
			"it with 'fanoutctl ca unrevoke site %s --group %s'", id.Site, revocationOf(table, id).GetBy(), id.Site, id.Group)
	}

	i.compareClock(id, req.GetTime())
	lifetime := i.Config.Authority.Lifetime
	if id.Group == i.Config.Group {
		// If this machine's clock is in doubt and ahead, the certificate must also be valid by that clock.
		lifetime += i.unconfirmedOffset()
	}
	newChain, err := i.signWith(authority, func() ([]*x509.Certificate, error) {
		return authority.Renew(id, chain[0], i.Env.Now(), lifetime)
	})
	if err != nil {
		return nil, err
	}

	res := &joinv1.RenewResponse{Chain: join.EncodeChain(newChain), Authorities: join.EncodeChain(authority.Certificates())}
	// A site whose certificate has the host names of its registry also gets a separate one for that registry.
	if len(hosts.Of(chain[0])) > 0 {
		res.RegistryCertificate, err = authority.IssueForRegistry(newChain[0])
	}
	return res, err
}

// verifySite verifies a certificate chain, and returns the site to which it belongs.
func (i *Service) verifySite(authority *identity.Authority, chain []*x509.Certificate) (identity.ID, error) {
	id, err := authority.Verify(chain)
	if isOwn := chain[0].Equal(i.Identity.Certificate().Leaf); isOwn {
		// This agent's own certificate may be from a replaced authority, and then fails the verification. It is
		// accepted anyway, since this agent has the active authority.
		id = i.Identity.ID()
	} else if err != nil {
		return identity.ID{}, err
	}

	if !id.IsSite() {
		return identity.ID{}, fmt.Errorf("%s is not a site", id)
	}
	return id, nil
}

// checkMayRenew returns an error if a site was removed from its group, or if that can't be found out. issuedAt
// is the time at which the site's current certificate was issued. It first waits for a current catalog, so that
// the caller also sees the newest revocations.
func (i *Service) checkMayRenew(ctx context.Context, id identity.ID, issuedAt time.Time) error {
	syncCtx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	syncErr := i.Node.Sync(syncCtx)

	if isAtHeadquarters := id.Group == i.Config.Group; isAtHeadquarters {
		// Ignore syncErr. Sync needs a leader, and the members can't elect one with expired certificates.
		if i.Node.Catalog().Member(id.Site).GetRemoved() {
			return removedError(id)
		}
		return nil
	}

	if syncErr != nil {
		// In this text, "root" means the leader.
		return status.Error(codes.Unavailable, "headquarters has no root now: "+wording.Error(syncErr))
	}
	return i.checkMemberBelow(ctx, id, issuedAt)
}

// checkMemberBelow is checkMayRenew for a site in a group below headquarters.
func (i *Service) checkMemberBelow(ctx context.Context, id identity.ID, issuedAt time.Time) error {
	// Accept the site if the catalog lists it, or does not know its group at all.
	g, known := i.Node.Catalog().Group(id.Group)
	isListed := func(s *catalogv1.GroupSite) bool { return s.GetSite() == id.Site }
	if !known || slices.ContainsFunc(g.GetSites(), isListed) {
		return nil
	}

	// The catalog does not list the site. It was either removed, or has only just joined. Ask its group.
	ctx, stop := detachedContext(ctx)
	defer stop()
	resp, err := i.Groups.Members(ctx, &adminv1.MembersRequest{Group: id.Group})
	if err != nil {
		if i.mayHaveJoinedUnreported(id.Group, issuedAt) {
			return nil // the group did not answer, but the site may be new
		}
		return status.Errorf(codes.Unavailable, "it is not known whether %s is a member of %s: %s",
			id.Site, id.Group, wording.Of(err))
	}

	if !slices.ContainsFunc(resp.GetMembers(), func(m *adminv1.MemberInfo) bool { return m.GetSite() == id.Site }) {
		return removedError(id)
	}
	return nil
}

// removedError is the refusal for a site that was removed from its group.
func removedError(id identity.ID) error {
	return status.Errorf(codes.PermissionDenied, "%s is not a member of %s any more; let it join again with a new token",
		id.Site, id.Group)
}
