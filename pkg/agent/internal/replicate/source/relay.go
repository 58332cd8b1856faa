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

// maxRefusals is how often in a row this site's registry may refuse a delivery before other sites stop waiting
// for a blob to arrive in it.
const maxRefusals = 5

// maxRegistryOutage is how long this site's registry may be down before other sites stop waiting for it.
const maxRegistryOutage = 30 * time.Second

// PassOn is called when another site requests a blob that this site lacks, and that does not fit into the
// spool (the agent's disk cache). It relays the requested range from this site's own sources. If this site's
// registry will have the blob soon, PassOn returns transfer.ErrLater instead, and the caller gets the blob
// from that registry later. It implements transfer.ServerConfig.PassOn.
func (srv *Server) PassOn(ctx context.Context, req *transferv1.FetchRequest) (*transfer.Relay, error) {
	ref := catalog.Ref{Repository: req.GetPurpose().GetRepository(), Tag: req.GetPurpose().GetTag()}
	if srv.isReceiving(ref) {
		return nil, fmt.Errorf("%w: the registry of %s is receiving %s", transfer.ErrLater, srv.Config.Site, req.GetDigest())
	}
	return srv.Fetcher.Relay(ctx, req)
}

// isReceiving reports whether this site's registry can be expected to get the image of a ref soon. That is
// true if a delivery is running or due, unless the registry has been down for too long or keeps refusing the
// image.
func (srv *Server) isReceiving(ref catalog.Ref) bool {
	if srv.Local.Registry == nil {
		return false
	}
	// If the group's subscription does not keep the ref, only a delivery that is already running can bring it.
	if !srv.Desired.Keeps(ref) {
		return srv.Refs.IsRunning(ref)
	}

	health := srv.Local.Checks.State()
	isDown := health.Err != nil
	if isDown && srv.Env.Since(health.Since) > maxRegistryOutage {
		return false
	}

	pending := srv.Refs.Pending(ref)
	if pending == nil {
		rec, ok := srv.Desired.Catalog().Get(ref)
		// The ref will become pending if no worker has seen its record yet.
		return ok && !srv.Refs.IsProcessed(rec.GetRevision())
	}

	switch pending.GetState() {
	case refs.Waiting, refs.Delivering, refs.Failed:
		// A delivery is running or due.
	default:
		return false
	}

	switch {
	case !pending.GetRefused():
		return true
	case pending.GetAttempts() >= maxRefusals:
		return false
	case isDown:
		return true // The outage is still short, so the next attempts may succeed.
	default:
		// A blocked ref waits until the registry accepts another ref, which can take long.
		return !srv.Refs.IsBlocked(ref)
	}
}
