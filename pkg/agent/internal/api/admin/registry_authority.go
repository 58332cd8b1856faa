package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/install/serving"
	"github.com/fanout-io/fanout/pkg/join"
)

// RegistryAuthority implements adminv1.AdminServiceServer.
func (s *SiteHandlers) RegistryAuthority(
	ctx context.Context, req *adminv1.RegistryAuthorityRequest,
) (*adminv1.RegistryAuthorityResponse, error) {
	return atSite(ctx, s.Base, req.GetSite(), req, adminv1.AdminServiceClient.RegistryAuthority,
		func() (*adminv1.RegistryAuthorityResponse, error) {
			certs, err := serving.Authorities(s.Config)
			if req.GetSite() == "" {
				certs, err = serving.ReadCertificates(s.Config.TLS.CA)
			}
			if err != nil {
				return nil, status.Error(codes.FailedPrecondition, err.Error())
			}
			return &adminv1.RegistryAuthorityResponse{Certificates: join.EncodeChain(certs)}, nil
		})
}
