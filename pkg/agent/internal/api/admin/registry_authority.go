package admin

import (
	"context"
	"crypto/x509"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/pkg/join"
)

// RegistryAuthority implements adminv1.AdminServiceServer. It returns the certificate authorities that clients
// of a site's registry must trust. If the request names no site, it returns the authorities of the fabric.
func (s *SiteHandlers) RegistryAuthority(
	ctx context.Context, req *adminv1.RegistryAuthorityRequest,
) (*adminv1.RegistryAuthorityResponse, error) {
	return atSite(ctx, s.Base, req.GetSite(), req, adminv1.AdminServiceClient.RegistryAuthority,
		func() (*adminv1.RegistryAuthorityResponse, error) {
			certs, err := s.requestedAuthorities(req)
			if err != nil {
				return nil, status.Error(codes.FailedPrecondition, err.Error())
			}

			return &adminv1.RegistryAuthorityResponse{
				Certificates: join.EncodeChain(certs),
				Logins:       s.nodeLogins(ctx, req),
			}, nil
		})
}

// requestedAuthorities returns the authorities of this site's registry or, if the request names no site, those of
// the fabric, which sign the certificates of the agents.
func (s *SiteHandlers) requestedAuthorities(req *adminv1.RegistryAuthorityRequest) ([]*x509.Certificate, error) {
	if req.GetSite() == "" {
		return serving.ReadCertificates(s.Config.TLS.CA)
	}
	return serving.Authorities(s.Config)
}

// nodeLogins returns what the nodes of a cluster need to know to pull from this site: which of the request's
// projects need a login (the "closed" projects), and which repositories the request's pull account may pull
// here.
func (s *SiteHandlers) nodeLogins(ctx context.Context, req *adminv1.RegistryAuthorityRequest) *adminv1.NodeLogins {
	snap := s.Node.Catalog()
	logins := &adminv1.NodeLogins{}
	account := pull.TableOf(snap.Access()).Account(req.GetPullAccount())
	if pull.ValidAt(account, s.Config.Group) {
		logins.AccountRepositories = account.GetRepositories()
	}

	// A login can be required by the registry's own configuration, by the group's rules for pulls, or because the
	// project may be private in the registry.
	rules := pull.For(snap, s.Config.Group)
	auth := s.Config.Registry.Auth
	alwaysNeedsLogin := auth.Enabled() && !auth.AnonymousPull
	for _, project := range req.GetProjects() {
		if alwaysNeedsLogin || rules.RequiresLoginInProject(project) || s.Checks.Guard.MayBePrivate(ctx, project) {
			logins.ClosedProjects = append(logins.ClosedProjects, project)
		}
	}
	return logins
}
