package tree

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// MaxMembers is the maximum number of founding members of a group.
const MaxMembers = 7

// MaxMessage is the largest message of the tree service, in bytes. The connections that Config.Dial returns
// and the servers that a node registers with must allow it: gRPC's default of 4 MiB is too small for one
// record with the maximum number of referrers.
const MaxMessage = 16 << 20

// DefaultSnapshotBytes is the default of Config.SnapshotBytes.
const DefaultSnapshotBytes = 8 << 20

// ManifestStore holds manifests by digest.
type ManifestStore interface {
	// Closure returns the manifests below a live record that are available without asking a registry.
	Closure(rec *catalogv1.Record) []*transferv1.Manifest
	// Put stores manifests that the parent sent with records. Their digests are verified.
	Put(manifests []*transferv1.Manifest) error
}

// Unversioned is the version of a build that doesn't know its own. Two such builds may differ.
const Unversioned = "dev"

// Config of a node. All addresses are HOST:PORT.
type Config struct {
	// Site and Group identify this member. A group whose path has no slash is headquarters.
	Site, Group string
	// Incarnation is the random ID stored in the data directory. A new data directory has a new one.
	Incarnation string
	// Version of the agent, shown in health. Members with the same version compare their states, except if it
	// ends in [Unversioned], as that of an unreleased build without Git does.
	Version string
	// DataDir contains the directory "raft", with the raft log and its snapshots.
	DataDir string
	// PeersDir is the directory in which this member remembers the addresses of other agents; default DataDir. If it
	// outlasts DataDir, a member that has lost its data still finds its group and its parent.
	PeersDir string
	// RaftListen is the address of the raft listener. It may be empty in a group of one.
	RaftListen string
	// RaftAdvertise is the address at which other members reach the raft listener; default RaftListen.
	RaftAdvertise string
	// Members maps the sites of the founding members, including this one, to raft addresses. It must be equal
	// at all of them.
	Members map[string]string
	// FabricAdvertise is the address at which children and other members reach this agent's gRPC server.
	FabricAdvertise string
	// Parents are the fabric addresses of the parent group's members; none at headquarters. FallbackParents
	// belong to groups further up. The node learns the members that are missing here.
	Parents, FallbackParents []string
	// RegistryType as in the configuration file. "none" makes this member a witness.
	RegistryType string
	// Standby makes a witness of headquarters a member that never votes, and serves no child.
	Standby bool
	// RegistryURLs are the addresses under which clients reach the registry. The groups above store them.
	RegistryURLs []string
	// Shared is the same non-empty string at all members whose registries share one storage.
	Shared string
	// Settings of the group in this member's configuration. Those of the root apply to the group. Nil keeps
	// the current ones.
	Settings *catalogv1.GroupSettings
	// HoldsSubscription reports whether the group keeps its active keep and tags instead of those in Settings. Nil: never.
	HoldsSubscription func(*catalog.Snapshot) bool
	// AwaitsRestore reports whether a headquarters without a catalog must not start an empty one. Nil: never.
	AwaitsRestore func() bool
	// RaftServerTLS and RaftClientTLS secure raft's connections. Nil: no TLS.
	RaftServerTLS, RaftClientTLS *tls.Config
	// WatchConn returns a connection of raft after its handshake such that it ends when the certificate of its
	// peer is not accepted any more. Nil: it stays open.
	WatchConn func(*tls.Conn) net.Conn
	// Dial returns a connection to a fabric address. It is called for each use; the implementation caches and
	// closes connections.
	Dial func(ctx context.Context, addr string) (grpc.ClientConnInterface, error)
	// DialTunnel returns the connection for a tunnel. Content passes through tunnels, so it should be a
	// different connection from Dial's, whose messages must not wait behind it. Nil: Dial.
	DialTunnel func(ctx context.Context, addr string) (grpc.ClientConnInterface, error)
	// AuthorizePeer returns an error if the peer in ctx, as in gRPC's package peer, may not act for this
	// group and site. Nil: every peer may.
	AuthorizePeer func(ctx context.Context, group, site string) error
	// ServeTunnel serves the calls of a parent to this member, on a connection that the parent opened through
	// a tunnel, until ctx ends. The server must use TunnelCredentials. Nil: no tunnels.
	ServeTunnel func(ctx context.Context, conn *TunnelConn)
	// TunnelOptions are the dial options of connections through tunnels to children, without credentials.
	TunnelOptions []grpc.DialOption
	// OnParent is called at the root when the group attaches to a parent that is not the last one, with the
	// peer that serves it, and when the group becomes detached: then parent is empty, and why gives the
	// reason in one line. It must not block. Nil: not called.
	OnParent func(parent, peer string, fallback bool, why string)
	// Trust configures signed records. The zero value: nothing is signed or verified.
	Trust Trust
	// Manifests are sent to children together with records. Nil: none are.
	Manifests ManifestStore
	// Referrers returns all referrers that this site's registry has for an earlier image of a tag. It fails if the
	// registry lacks the image. Nil: it always fails.
	Referrers func(ctx context.Context, ref catalog.Ref, digest string) ([]*catalogv1.Descriptor, error)
	// Unlisted returns at most limit refs that this site has delivered, and for which a catalog has no record. Nil: none.
	Unlisted func(snap *catalog.Snapshot, limit int) ([]catalog.Ref, error)
	// SnapshotBytes is how much log is applied before a snapshot is taken; more if the last snapshot was
	// larger.
	SnapshotBytes int64
	// Timeouts; zero values are the defaults.
	Timeouts Timeouts
	// Logger; nil: no logs.
	Logger *slog.Logger
	// Registerer for metrics; nil: no metrics.
	Registerer prometheus.Registerer
	// Env has the network of raft, its disk, the time of day and randomness; nil: the real ones.
	Env *env.Env
}

// Timeouts of a node. Zero values are the defaults.
type Timeouts struct {
	// Heartbeat, Election and Lease of raft: 1s each. The lease is as long as raft allows. If a root gave up
	// earlier than its followers, a short stall of one member would cost an election whenever another is
	// away.
	Heartbeat, Election, Lease time.Duration
	// Stream is the interval of heartbeats on an idle stream: 1s. A member closes the stream to its root
	// after five intervals without a message. Between groups, heartbeats slow down to one in 15 intervals
	// while nothing happens, but to no fewer than three in Silence.
	Stream time.Duration
	// Silence is how long a stream to the parent or a child may be silent: 45s. It is long because a slow
	// link may queue ten seconds of data, and lose some. A child leaves a silent root earlier if the parent
	// group has elected another.
	Silence time.Duration
	// Call bounds short calls and the first response on a stream: 10s. If no parent answers in that time, it
	// doubles for parents, up to Silence.
	Call time.Duration
	// Backoff is the longest pause between attempts to attach to a parent that refuses or sends invalid
	// messages: 15s. The first pause is a fiftieth of it.
	Backoff time.Duration
	// Away is the same for parents that don't answer or have no root: 1s. It is short because such an attempt
	// costs little: the connection has its own back-off, and fails immediately during it.
	Away time.Duration
	// Fallback is how long all parents must be unreachable before fallback parents are tried: 30s.
	Fallback time.Duration
	// Probe is the interval at which parents are tried while the group is attached to a fallback parent: 15s.
	Probe time.Duration
	// Settle is how long changes of health and roster are collected before they are sent: 200ms.
	Settle time.Duration
	// Demand is how long a group's changed demand must be stable before it is sent to the parent, which costs
	// a resync: 1s.
	Demand time.Duration
	// Grace is how long a new root waits before it reports those as unreachable that have not reported: 20s.
	// It is longer than a child needs to notice that the former root hangs (17s) and to attach again.
	Grace time.Duration
	// Gone is how long a group below must be away before its demand may be dropped in favour of one that
	// would not fit otherwise: 24h.
	Gone time.Duration
	// Newcomer is how long a group's known sites must be away before one that is not known yet may speak for the
	// group: 10m.
	Newcomer time.Duration
	// Checksum is the interval at which members compare their states: 10m.
	Checksum time.Duration
	// Newest is how long the newest revision is valid that headquarters signs: 10m. It is signed again after a
	// tenth of that.
	Newest time.Duration
	// Tombstone is the minimum time for which a tombstone is kept: TombstoneAge.
	Tombstone time.Duration
	// Absence is the maximum, for groups and members that stay away: a year.
	Absence time.Duration
}

func (t Timeouts) withDefaults() Timeouts {
	for _, d := range []struct {
		value *time.Duration
		def   time.Duration
	}{
		{&t.Heartbeat, time.Second}, {&t.Election, time.Second}, {&t.Lease, time.Second},
		{&t.Stream, time.Second}, {&t.Silence, liveness.Timeout}, {&t.Call, 10 * time.Second},
		{&t.Backoff, 15 * time.Second}, {&t.Away, time.Second}, {&t.Fallback, 30 * time.Second},
		{&t.Probe, 15 * time.Second}, {&t.Settle, 200 * time.Millisecond},
		{&t.Demand, time.Second}, {&t.Grace, 20 * time.Second}, {&t.Tombstone, TombstoneAge},
		{&t.Gone, 24 * time.Hour}, {&t.Newcomer, 10 * time.Minute}, {&t.Checksum, 10 * time.Minute},
		{&t.Newest, 10 * time.Minute}, {&t.Absence, 365 * 24 * time.Hour},
	} {
		if *d.value <= 0 {
			*d.value = d.def
		}
	}
	t.Lease = min(t.Lease, t.Heartbeat)
	return t
}

// silence is how long a member's stream to its root may be silent.
func (t Timeouts) silence() time.Duration { return 5 * t.Stream }

func (c *Config) isHeadquarters() bool { return !strings.Contains(c.Group, "/") }

// Check returns the errors that New would return for a configuration. It opens nothing.
func Check(cfg Config) error {
	cfg.Members = maps.Clone(cfg.Members)
	return cfg.validate()
}

// validate checks the configuration and fills in defaults.
func (c *Config) validate() error {
	var errs []error
	addError := func(format string, args ...any) { errs = append(errs, fmt.Errorf(format, args...)) }
	if c.Site == "" || strings.ContainsAny(c.Site, "/ |") {
		addError("site %q: write a name without slashes and spaces", c.Site)
	}
	if c.Group == "" || slices.Contains(strings.Split(c.Group, "/"), "") {
		addError("group %q: write a path such as hq/guangdong", c.Group)
	}
	if c.Incarnation == "" || strings.ContainsAny(c.Incarnation, "/ |") {
		addError("incarnation %q: it must be the ID kept in the data directory", c.Incarnation)
	}
	if c.DataDir == "" {
		addError("dataDir is missing")
	}
	if _, ok := c.Members[c.Site]; !ok {
		addError("raft.members: this site, %s, is not among the founding members %v", c.Site,
			slices.Sorted(maps.Keys(c.Members)))
	}
	if len(c.Members) > MaxMembers {
		addError("raft.members: %d members, at most %d can be", len(c.Members), MaxMembers)
	}
	if c.RaftListen == "" && len(c.Members) > 1 {
		addError("raft.listen is missing: the group has %d members", len(c.Members))
	}
	if c.RaftAdvertise == "" {
		c.RaftAdvertise = c.RaftListen
	}
	if c.RaftAdvertise == "" {
		c.RaftAdvertise = c.Members[c.Site]
	}
	if c.RaftListen == "" && c.RaftAdvertise == "" {
		c.RaftAdvertise = "none" // no member dials it
	}
	if c.Members[c.Site] == "" && len(c.Members) == 1 {
		c.Members = map[string]string{c.Site: c.RaftAdvertise}
	}
	switch parents := len(c.Parents) + len(c.FallbackParents); {
	case c.isHeadquarters() && parents > 0:
		addError("fabric.parents: group %s is headquarters and has none; a group below is named by its path, such "+
			"as %s/guangdong", c.Group, c.Group)
	case !c.isHeadquarters() && len(c.Parents) == 0:
		addError("fabric.parents is missing: group %s lies below %s", c.Group, grouppath.Parent(c.Group))
	}
	if c.Dial == nil {
		addError("no Dial")
	}
	if c.Settings != nil {
		if err := catalog.ValidateScope(&catalogv1.Scope{
			AnyOf: []*catalogv1.Subscription{subscriptionOf(c.Settings)}}); err != nil {
			addError("subscribe: %w", err)
		}
	}
	if c.SnapshotBytes <= 0 {
		c.SnapshotBytes = DefaultSnapshotBytes
	}
	c.Env = c.Env.OrReal()
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.AuthorizePeer == nil {
		c.AuthorizePeer = func(context.Context, string, string) error { return nil }
	}
	if c.DialTunnel == nil {
		c.DialTunnel = c.Dial
	}
	c.Timeouts = c.Timeouts.withDefaults()
	return errors.Join(errs...)
}

// subscriptionOf returns the group's subscription; by default, all repositories.
func subscriptionOf(s *catalogv1.GroupSettings) *catalogv1.Subscription {
	if s.GetSubscribe() == nil {
		return &catalogv1.Subscription{Repositories: []string{"**"}}
	}
	return s.GetSubscribe()
}
