package source

import (
	"context"
	"fmt"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// maxRefusals is how often in a row this registry may refuse a delivery before other sites no longer wait for the
// registry to have a blob.
const maxRefusals = 5

// maxRegistryOutage is how long this registry may be away before other sites no longer wait for it.
const maxRegistryOutage = 30 * time.Second

// PassOn relays a range of a blob that does not fit into the spool. If this registry will have the blob soon,
// it returns an error instead, and the caller reads the blob from the registry later. It is the PassOn of
// transfer.ServerConfig.
func (srv *Server) PassOn(ctx context.Context, req *transferv1.FetchRequest) (*transfer.Relay, error) {
	ref := catalog.Ref{Repository: req.GetPurpose().GetRepository(), Tag: req.GetPurpose().GetTag()}
	if srv.isReceiving(ref) {
		return nil, fmt.Errorf("%w: the registry of %s is receiving %s", transfer.ErrLater, srv.Config.Site, req.GetDigest())
	}
	return srv.Fetcher.Relay(ctx, req)
}

// isReceiving reports whether this site is delivering a ref, and the registry has not refused it too often.
func (srv *Server) isReceiving(ref catalog.Ref) bool {
	if srv.Local.Registry == nil {
		return false
	}
	if !srv.Desired.Keeps(ref) {
		return srv.Refs.IsRunning(ref)
	}
	health := srv.Local.Checks.State()
	if health.Err != nil && srv.Env.Since(health.Since) > maxRegistryOutage {
		return false
	}
	pending := srv.Refs.Pending(ref)
	if pending == nil {
		rec, ok := srv.Desired.Catalog().Get(ref)
		return ok && !srv.Refs.IsProcessed(rec.GetRevision()) // no worker has seen the record yet
	}
	switch pending.GetState() {
	case refs.Waiting, refs.Delivering, refs.Failed:
		return !pending.GetRefused() || pending.GetAttempts() < maxRefusals && (health.Err != nil || !srv.Refs.IsBlocked(ref))
	}
	return false
}
