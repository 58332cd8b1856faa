package remote

import (
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// LastDelivered returns the digests that the other members which share this site's storage have last given a tag. It
// fails unless all of them answer. A member that is too old for the question is left out.
func (r *Registries) LastDelivered(ctx context.Context, ref catalog.Ref) (digests []string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, LookupTimeout)
	defer cancel()

	req := &adminv1.LastDeliveredRequest{Ref: ref.String()}
	for _, site := range r.Desired.SharingMembers() {
		address := r.Desired.Catalog().Member(site).GetFabricAddress()
		resp, err := r.Router.Member(ctx, address).LastDelivered(peers.Forward(ctx), req)
		if status.Code(err) == codes.Unimplemented {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("asking %s, which shares the registry: %w", site, err)
		}
		digests = append(digests, resp.GetDigest())
	}
	return digests, nil
}
