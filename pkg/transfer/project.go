package transfer

import (
	"context"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// DescribeProject implements transferv1.TransferServiceServer. It returns how headquarters has set up the
// Harbor project of a repository. ServerConfig.Project checks the caller and finds the answer.
func (s *Server) DescribeProject(
	ctx context.Context, req *transferv1.DescribeProjectRequest,
) (*transferv1.DescribeProjectResponse, error) {
	if s.cfg.Project == nil {
		return nil, toStatus(ErrNotFound)
	}
	resp, err := s.cfg.Project(ctx, req)
	return resp, toStatus(err)
}
