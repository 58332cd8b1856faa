package route

import (
	"context"
	"errors"
	"io"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
)

// FirstPublishAnswer calls Publish at another site in the name of actor, and returns the first answer.
func (r *Router) FirstPublishAnswer(
	ctx context.Context, site, actor string, req *adminv1.PublishRequest,
) (*adminv1.PublishResponse, error) {
	client := r.Site(ctx, site)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	stream, err := client.Publish(peers.OnBehalf(ctx, actor), req)
	if err != nil {
		return nil, err
	}
	answer, err := stream.Recv()
	if errors.Is(err, io.EOF) {
		return nil, errors.New("its agent did not answer")
	}
	return answer, err
}
