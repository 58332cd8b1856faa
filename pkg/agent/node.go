package agent

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"path/filepath"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
)

// openNode opens the tree.Node, which replicates the catalog and on which all layers build. It first opens the
// things that the node needs: the log of calls, the boot state, and the connections to other agents.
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

// treeConfig returns the configuration of the node. Package tree is a lower layer than all parts of the agent,
// so the node reaches the parts through callbacks. No part exists yet, so each callback looks up its part when
// it is called.
func (a *Agent) treeConfig() tree.Config {
	cfg := a.Config
	treeCfg := setup.ConfiguredTree(cfg)
	// The incarnation is the random ID of this member's data.
	treeCfg.Incarnation = a.Store.Incarnation()
	treeCfg.Version = a.Version
	treeCfg.Trust = a.trust
	treeCfg.Trust.Replaced = func(s *trust.Signer, d *trust.Document) { setup.LogSigningKeys(a.Calls, cfg, s, d) }
	treeCfg.RegistryURLs = serving.URLs(cfg)

	treeCfg.Dial = a.Peers.Conn
	treeCfg.DialTunnel = a.Peers.Tunnel
	treeCfg.DialFormer = a.Peers.Former
	treeCfg.AuthorizePeer = func(ctx context.Context, group, site string) error {
		return source.AuthorizePeer(ctx, a.Identity != nil, group, site)
	}

	treeCfg.Manifests = source.Manifests{Store: a.Store.Store}
	treeCfg.Referrers = func(ctx context.Context, ref catalog.Ref, digest string) ([]*catalogv1.Descriptor, error) {
		return a.publisher.FormerReferrers(ctx, ref, digest)
	}
	treeCfg.Unlisted = func(snap *catalog.Snapshot, limit int) ([]catalog.Ref, error) {
		return a.refs.Unlisted(snap, limit)
	}
	treeCfg.HoldsSubscription = func(snap *catalog.Snapshot) bool { return a.desired.HoldsSubscription(snap) }
	treeCfg.AwaitsRestore = a.boot.AwaitsRestore
	treeCfg.LevelLimit = a.levelLimit
	treeCfg.ConfiguredLevelLimit = a.configuredLevelLimit
	treeCfg.OnParent = a.parentChanged
	treeCfg.ServeTunnel = a.serveTunnel
	treeCfg.TunnelOptions = a.tunnelOptions()

	if a.versions != nil {
		treeCfg.TakesUpgrades = func() bool { return a.upgrader.Report() != nil }
	}

	treeCfg.Timeouts = a.opts.Timeouts
	treeCfg.Logger = a.Logger
	treeCfg.Registerer = a.Metrics
	treeCfg.Env = a.env

	// With TLS, raft accepts only the certificates of this group's sites.
	if a.Identity != nil {
		checkMember := func(id identity.ID) error {
			if id.Group != cfg.Group || id.Site == "" {
				return fmt.Errorf("%s is not a member of group %s", id, cfg.Group)
			}
			return nil
		}
		treeCfg.RaftServerTLS = a.Identity.ServerTLS()
		treeCfg.RaftClientTLS = a.Identity.ClientTLS(checkMember)
		treeCfg.WatchConn = func(conn *tls.Conn) net.Conn {
			return a.Identity.Watch(conn, conn.NetConn(), conn.ConnectionState(), checkMember)
		}
	}
	return treeCfg
}

// levelLimit returns the highest feature level to which this agent lets its group rise, or 0 for no limit.
func (a *Agent) levelLimit() uint32 {
	configured := a.configuredLevelLimit()
	if a.versions == nil {
		return configured
	}

	// Until its upgrade is final, the previous version must be able to open all that this one stores.
	candidate := a.versions.State().Candidate
	if candidate == nil || candidate.Digest != a.env.Launcher.Running {
		return configured
	}
	return feature.Limited(candidate.Level, configured)
}

// configuredLevelLimit returns raft.maxFeatureLevel, which a reload can change.
func (a *Agent) configuredLevelLimit() uint32 {
	return uint32(a.activeConfig().Raft.MaxFeatureLevel)
}
