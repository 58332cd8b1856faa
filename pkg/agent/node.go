package agent

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"path/filepath"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

// openNode opens the node of the tree, on which all layers build, and what the node needs before it exists: the log of
// calls, the state of the start, and the connections to other agents.
func (a *Agent) openNode() (err error) {
	cfg := a.Config
	if a.Calls, err = calls.Open(a.env, filepath.Join(cfg.DataDir, "calls"), a.Logger); err != nil {
		return err
	}
	if a.RegistryOpenSince, err = setup.RegistryOpenSince(cfg, a.Store); err != nil {
		return err
	}
	if err := a.boot.Open(a.Store, a.env.Now()); err != nil {
		return err
	}
	if err := a.openPeers(); err != nil {
		return err
	}

	a.Node, err = tree.New(a.treeConfig())
	return err
}

// treeConfig returns the configuration of the node. The package tree is below all parts of the agent, so it reaches them
// through callbacks. Those that use a part look it up when they are called, because no part exists yet.
func (a *Agent) treeConfig() tree.Config {
	c := a.Config
	tc := setup.ConfiguredTree(c)
	tc.Incarnation = a.Store.Incarnation()
	tc.Version = a.Version
	tc.Trust = a.trust
	tc.Trust.Replaced = func(s *trust.Signer, d *trust.Document) { setup.LogSigningKeys(a.Calls, c, s, d) }
	tc.RegistryURLs = serving.URLs(c)
	tc.Dial = a.Peers.Conn
	tc.DialTunnel = a.Peers.Tunnel
	tc.AuthorizePeer = func(ctx context.Context, group, site string) error {
		return source.AuthorizePeer(ctx, a.Identity != nil, group, site)
	}
	tc.Manifests = source.Manifests{Store: a.Store.Store}
	tc.Referrers = func(ctx context.Context, ref catalog.Ref, digest string) ([]*catalogv1.Descriptor, error) {
		return a.publisher.FormerReferrers(ctx, ref, digest)
	}
	tc.Unlisted = func(snap *catalog.Snapshot, limit int) ([]catalog.Ref, error) { return a.refs.Unlisted(snap, limit) }
	tc.HoldsSubscription = func(snap *catalog.Snapshot) bool { return a.desired.HoldsSubscription(snap) }
	tc.AwaitsRestore = a.boot.AwaitsRestore
	tc.OnParent = a.parentChanged
	tc.ServeTunnel, tc.TunnelOptions = a.serveTunnel, a.tunnelOptions()
	tc.Timeouts = a.opts.Timeouts
	tc.Logger = a.Logger
	tc.Registerer = a.Metrics
	tc.Env = a.env
	if a.Identity != nil {
		isMember := func(id identity.ID) error {
			if id.Group != c.Group || id.Site == "" {
				return fmt.Errorf("%s is not a member of group %s", id, c.Group)
			}
			return nil
		}
		tc.RaftServerTLS, tc.RaftClientTLS = a.Identity.ServerTLS(), a.Identity.ClientTLS(isMember)
		tc.WatchConn = func(c *tls.Conn) net.Conn { return a.Identity.Watch(c, c.NetConn(), c.ConnectionState(), isMember) }
	}
	return tc
}
