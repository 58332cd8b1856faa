package sharing

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

const (
	// probeTimeout is the timeout for a whole probe.
	probeTimeout = 30 * time.Second
	// askTimeout is the timeout for the request to one member, whose registry may be slow.
	askTimeout = 10 * time.Second
	// absentTimeout replaces askTimeout for a member that has no contact with the leader, and so is probably
	// down.
	absentTimeout = 2 * time.Second
)

// probe finds out which of the given members use this member's registry, and records a result for each. It
// returns an error only if this member's own registry fails. d.probeLock must be held.
func (d *Detector) probe(ctx context.Context, members []*catalogv1.Member) error {
	if len(members) == 0 {
		return nil
	}

	results, err := d.writeAndAsk(ctx, members)
	d.mu.Lock()
	d.writeErr = err
	d.mu.Unlock()
	if err != nil {
		d.Logger.Debug("the registry was not compared with those of the other members", "error", err)
		return err
	}

	for i, result := range results {
		d.recordResult(members[i].GetSite(), result)
	}
	d.updateName()
	return nil
}

// writeAndAsk writes a random blob to this member's registry, and asks each of the members whether its
// registry has that blob. The results are in the order of members.
func (d *Detector) writeAndAsk(ctx context.Context, members []*catalogv1.Member) ([]probeResult, error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	blob := local.InMemory("fanout probe " + rand.Text())
	digest := registry.DigestOf(blob)
	if err := d.Registry.EnsureRepository(ctx, registry.MarkerRepository); err != nil {
		return nil, err
	}
	if _, err := d.Registry.PushBlob(ctx, registry.MarkerRepository, digest, blob); err != nil {
		return nil, err
	}

	results := make([]probeResult, len(members))
	var asking sync.WaitGroup
	for i, m := range members {
		asking.Go(func() { results[i] = d.ask(ctx, m, digest) })
	}
	asking.Wait()

	// Fail the probe if this registry has lost the blob, as after a garbage collection. A member that did not
	// find the blob may then still share this registry.
	_, err := d.Registry.StatBlob(ctx, registry.MarkerRepository, digest)
	return results, err
}

// ask asks one member whether its registry has a blob. It returns the zero result if the member does not
// answer.
func (d *Detector) ask(ctx context.Context, m *catalogv1.Member, digest string) probeResult {
	timeout := absentTimeout
	if d.isConnected(m) {
		timeout = askTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	req := &adminv1.ProbeRegistryRequest{Digest: digest, Member: d.self()}
	resp, err := d.Router.Member(ctx, m.GetFabricAddress()).ProbeRegistry(peers.Forward(ctx), req)
	if err != nil {
		d.Logger.Debug("a member did not say whether it shares this registry", "member", m.GetSite(), "error", err)
		return probeResult{}
	}
	if resp.GetMember().GetSite() != m.GetSite() { // the address now belongs to another member
		return probeResult{}
	}
	return probeResult{member: resp.GetMember(), isShared: resp.GetFound()}
}

// Answer answers the probe of another member. If this registry has the blob, Answer records the result before
// it responds. So this member already treats the registry as shared when the caller publishes its first push.
func (d *Detector) Answer(ctx context.Context, req *adminv1.ProbeRegistryRequest) (*adminv1.ProbeRegistryResponse, error) {
	site := req.GetMember().GetSite()
	if site == "" || !digests.Valid(req.GetDigest()) {
		return nil, status.Error(codes.InvalidArgument, "a probe needs a member and a digest")
	}

	resp := &adminv1.ProbeRegistryResponse{Member: d.self()}
	if d.Registry == nil {
		return resp, nil // a witness has no registry, so it can't have the blob
	}

	// WhileAnswering cancels the request if the health check finds that the registry hangs.
	ctx, gotResponse := d.Checks.WhileAnswering(ctx)
	_, err := d.Registry.StatBlob(ctx, registry.MarkerRepository, req.GetDigest())
	gotResponse()
	switch {
	case err == nil:
		resp.Found = true
		d.recordResult(site, probeResult{member: req.GetMember(), isShared: true})
		d.updateName()
	case errors.Is(err, registry.ErrNotFound):
		d.recheckIfShared(site)
	default:
		return nil, status.Error(codes.Unavailable, wording.Error(err))
	}
	return resp, nil
}

// recheckIfShared drops the result for a site that seemed to share this registry, so that this member runs a
// new probe. Call it when this registry lacks the blob of that site's probe. The missing blob alone proves
// nothing, since only its writer can check that it still exists.
func (d *Detector) recheckIfShared(site string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.results[site].isShared {
		delete(d.results, site)
		d.announce()
	}
}

// self returns the description of this member for a probe and its answer. Layout is equal at members that have
// the same registry.names and subscribe.platforms.
func (d *Detector) self() *adminv1.RegistryUser {
	return &adminv1.RegistryUser{Site: d.Config.Site, Shared: d.Config.Registry.Shared, Layout: desired.Layout(d.Config)}
}
