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
	// Closure returns the manifests that belong to the images of a record that is not deleted, as far as they
	// are available without asking a registry.
	Closure(rec *catalogv1.Record) []*transferv1.Manifest
	// Put stores manifests that the parent sent with records. The node has already verified their digests.
	Put(manifests []*transferv1.Manifest) error
}

// Unversioned is the version of a build that has no version information. Two such builds may differ.
const Unversioned = "dev"

// Config is the configuration of a node. All addresses have the form HOST:PORT.
type Config struct {
	// Site and Group identify this member. A group whose path has no slash is headquarters.
	Site, Group string
	// Incarnation is the random ID stored in the data directory. A new data directory has a new one.
	Incarnation string
	// Version is the version of the agent, which appears in its health. Members with the same version compare
	// the checksums of their states. They don't if the version ends in [Unversioned], as it does for an
	// unreleased build without Git.
	Version string

	// DataDir contains the directory "raft", with the raft log and its snapshots.
	DataDir string
	// PeersDir is the directory in which this member remembers the addresses of other agents. The default is
	// DataDir. If PeersDir outlasts DataDir, a member that has lost its data still finds its group and its
	// parent.
	PeersDir string

	// RaftListen is the address of the raft listener. It may be empty in a group of one.
	RaftListen string
	// RaftAdvertise is the address at which other members reach the raft listener. The default is RaftListen.
	RaftAdvertise string
	// Members maps the sites of the founding members, including this one, to their raft addresses. It must be
	// the same at all founding members.
	Members map[string]string
	// FabricAdvertise is the address at which children and other members reach this agent's gRPC server.
	FabricAdvertise string
	// Parents are the fabric addresses of the parent group's members. Headquarters has none. FallbackParents
	// are the addresses of groups further up, which are used while no parent answers. The node learns the
	// addresses of the members that are missing here.
	Parents, FallbackParents []string

	// RegistryType is the type of this site's registry, as in the configuration file. "none" makes this member
	// a witness, which has no registry and only votes.
	RegistryType string
	// Standby makes a witness of headquarters a member that never votes, and serves no child.
	Standby bool
	// RegistryURLs are the addresses under which clients reach the registry. The groups above store them.
	RegistryURLs []string
	// Shared names the storage of the registry. It is the same non-empty string at all members whose
	// registries share one storage.
	Shared string

	// Settings are the settings of the group in this member's configuration. The leader's settings apply to
	// the whole group. If Settings is nil, the group keeps its current settings.
	Settings *catalogv1.GroupSettings
	// HoldsSubscription reports whether a change of subscribe.keep and subscribe.tags is held back. The group
	// then keeps the values in its catalog, instead of taking those in Settings. A nil function counts as
	// false.
	HoldsSubscription func(*catalog.Snapshot) bool
	// AwaitsRestore reports whether a headquarters without a catalog must wait for a restore, instead of
	// starting an empty catalog. A nil function counts as false.
	AwaitsRestore func() bool
	// LevelLimit returns the highest feature level to which this member lets its group rise, or 0 for no limit. A
	// limit below the group's level holds the group where it is. The node calls the function often, and notices a
	// new result within one heartbeat. A nil function counts as 0.
	LevelLimit func() uint32
	// ConfiguredLevelLimit returns raft.maxFeatureLevel, which LevelLimit must include. It only chooses the advice
	// for lifting the limit: any other limit is taken for that of an upgrade. A nil function counts as 0.
	ConfiguredLevelLimit func() uint32

	// RaftServerTLS and RaftClientTLS secure raft's connections. If they are nil, raft uses no TLS.
	RaftServerTLS, RaftClientTLS *tls.Config
	// WatchConn wraps a raft connection after its TLS handshake. The returned connection ends when the
	// certificate of the peer is no longer accepted. If WatchConn is nil, such a connection stays open.
	WatchConn func(*tls.Conn) net.Conn
	// Dial returns a connection to a fabric address. The node calls it for each use, so the implementation
	// must cache and close the connections.
	Dial func(ctx context.Context, addr string) (grpc.ClientConnInterface, error)
	// DialTunnel returns the connection for a tunnel: a stream that this member opens, and through which the
	// parent calls it. Content passes through tunnels, and the messages on Dial's connection must not wait behind
	// content. So DialTunnel should return a separate connection. The default is Dial.
	DialTunnel func(ctx context.Context, addr string) (grpc.ClientConnInterface, error)
	// DialFormer returns a connection to an address at which a former headquarters may run. It should accept a
	// server whose certificate was revoked, since such a headquarters must learn of its successor, too. The node
	// sends only the successor's proof on this connection. The default is Dial.
	DialFormer func(ctx context.Context, addr string) (grpc.ClientConnInterface, error)
	// AuthorizePeer returns an error if the peer in ctx may not act for the given group and site. ctx has the
	// peer as defined by gRPC's package peer. If AuthorizePeer is nil, every peer is accepted.
	AuthorizePeer func(ctx context.Context, group, site string) error
	// ServeTunnel serves a parent's calls to this member until ctx ends. conn is a connection that the parent
	// has opened through a tunnel. The server must use TunnelCredentials. If ServeTunnel is nil, this member
	// opens no tunnels.
	ServeTunnel func(ctx context.Context, conn *TunnelConn)
	// TunnelOptions are the dial options of connections through tunnels to children, without credentials.
	TunnelOptions []grpc.DialOption

	// OnParent is called at the leader when the group's parent changes. When the group attaches to another
	// parent than the last one, parent is that group and peer is the site that serves the stream. When the
	// group becomes detached, parent is empty and why has the reason in one line. OnParent must not block. It
	// may be nil.
	OnParent func(parent, peer string, fallback bool, why string)

	// Verifiers are the names of the verifiers in this member's configuration. If a restored catalog has no policy
	// that requires one of them, that policy may be lost, so pushes wait for a person.
	Verifiers []string

	// TakesUpgrades reports whether this site takes upgrades through the tree. As the leader, it then requests
	// their records. A nil function counts as false.
	TakesUpgrades func() bool

	// Trust configures signed records. With the zero value, nothing is signed or verified.
	Trust Trust
	// Manifests has the manifests that are sent to children together with records. If it is nil, no manifests
	// are sent.
	Manifests ManifestStore
	// Referrers returns all referrers that this site's registry has for an earlier image of a tag. It fails if
	// the registry does not have the image. If Referrers is nil, every such request fails.
	Referrers func(ctx context.Context, ref catalog.Ref, digest string) ([]*catalogv1.Descriptor, error)
	// Unlisted returns at most limit refs that this site has delivered, and for which snap has no record. If
	// Unlisted is nil, there are no such refs.
	Unlisted func(snap *catalog.Snapshot, limit int) ([]catalog.Ref, error)

	// SnapshotBytes is the number of bytes of the raft log that are applied before a snapshot is taken. If the
	// last snapshot was larger, its size counts instead. The default is DefaultSnapshotBytes.
	SnapshotBytes int64
	// Timeouts are the node's timeouts and intervals. A zero value selects the default.
	Timeouts Timeouts
	// Logger receives the node's logs. If it is nil, nothing is logged.
	Logger *slog.Logger
	// Registerer receives the node's metrics. If it is nil, no metrics are registered.
	Registerer prometheus.Registerer
	// Env provides raft's network and disk, the time of day and randomness. If it is nil, the real ones are
	// used.
	Env *env.Env
}

// Timeouts are the timeouts and intervals of a node. A zero value selects the default.
type Timeouts struct {
	// Heartbeat, Election and Lease are raft's timeouts. The default of each is 1s, which makes the lease as
	// long as raft allows. If a leader gave up earlier than its followers, a short stall of one member would
	// cost an election whenever another member is away.
	Heartbeat, Election, Lease time.Duration
	// Stream is the interval of heartbeats on an idle stream. The default is 1s. A member closes the stream to
	// its leader after five intervals without a message. Between groups, heartbeats slow down to one in 15
	// intervals while nothing happens, but at least three are sent within Silence.
	Stream time.Duration
	// Silence is how long a stream to the parent or to a child may be silent. The default is 45s. It is long
	// because a slow link may queue ten seconds of data, and lose some. A child leaves a silent leader earlier
	// if the parent group has elected another one.
	Silence time.Duration
	// Call limits short calls, and the wait for the first response on a stream. The default is 10s. If no
	// parent answers in that time, the limit for parents doubles, up to Silence.
	Call time.Duration

	// Backoff is the longest pause between attempts to attach to a parent that refuses the group or sends
	// invalid messages. The default is 15s. The first pause is a fiftieth of it.
	Backoff time.Duration
	// Away is the longest pause between attempts to attach to parents that don't answer or have no leader. The
	// default is 1s. It is short because such an attempt costs little: the connection has its own backoff,
	// during which calls fail immediately.
	Away time.Duration
	// Fallback is how long all parents must be unreachable before fallback parents are tried. The default is
	// 30s.
	Fallback time.Duration
	// Probe is the interval at which the parents are tried while the group is attached to a fallback parent.
	// The default is 15s.
	Probe time.Duration

	// Settle is how long changes of the health and of the roster (the leader's list of the connected members)
	// are collected before they are sent. The default is 200ms.
	Settle time.Duration
	// Demand is how long a group's changed demand must be stable before it is sent to the parent, which then
	// has to send older records too. The default is 1s. The demand is what the group and the groups below it
	// subscribe to.
	Demand time.Duration

	// Grace is how long a new leader waits for the reports of sites and groups, before it marks the silent
	// ones as unreachable. The default is 20s. That is longer than a child needs to notice that the former
	// leader hangs (17s) and to attach again.
	Grace time.Duration
	// Gone is how long a group below must be away before its subscriptions may be dropped, to make room for
	// those of another group. The number of their patterns is limited. The default is 24h.
	Gone time.Duration
	// Newcomer is how long the known sites of a child group must be away before an unknown site may represent
	// that group. The default is 10m.
	Newcomer time.Duration

	// Checksum is the interval at which members compare their states. The default is 10m.
	Checksum time.Duration
	// Newest is how long headquarters' signature of its newest revision is valid. The default is 10m.
	// Headquarters signs the revision again after a tenth of that time.
	Newest time.Duration

	// Tombstone is the minimum time for which a tombstone, the record of a deleted ref, is kept. The default
	// is TombstoneAge.
	Tombstone time.Duration
	// Absence is the maximum time for which a tombstone is kept for groups and members that stay away. The
	// default is one year.
	Absence time.Duration
}

// withDefaults returns the timeouts with a default in place of each value that is not positive.
func (t Timeouts) withDefaults() Timeouts {
	defaults := []struct {
		value *time.Duration
		def   time.Duration
	}{
		{&t.Heartbeat, time.Second},
		{&t.Election, time.Second},
		{&t.Lease, time.Second},
		{&t.Stream, time.Second},
		{&t.Silence, liveness.Timeout},
		{&t.Call, 10 * time.Second},
		{&t.Backoff, 15 * time.Second},
		{&t.Away, time.Second},
		{&t.Fallback, 30 * time.Second},
		{&t.Probe, 15 * time.Second},
		{&t.Settle, 200 * time.Millisecond},
		{&t.Demand, time.Second},
		{&t.Grace, 20 * time.Second},
		{&t.Tombstone, TombstoneAge},
		{&t.Gone, 24 * time.Hour},
		{&t.Newcomer, 10 * time.Minute},
		{&t.Checksum, 10 * time.Minute},
		{&t.Newest, 10 * time.Minute},
		{&t.Absence, 365 * 24 * time.Hour},
	}
	for _, d := range defaults {
		if *d.value <= 0 {
			*d.value = d.def
		}
	}

	// Raft does not allow a lease that is longer than its heartbeat timeout.
	t.Lease = min(t.Lease, t.Heartbeat)
	return t
}

// memberSilence returns how long a member's stream to its own leader may be silent. The field Silence is for
// streams between groups.
func (t Timeouts) memberSilence() time.Duration { return 5 * t.Stream }

// isHeadquarters reports whether this member belongs to the top group, whose path has no slash.
func (c *Config) isHeadquarters() bool { return !strings.Contains(c.Group, "/") }

// Check returns the errors that New would return for a configuration. It opens nothing.
func Check(cfg Config) error {
	// validateAndSetDefaults changes the configuration, so give it a copy.
	cfg.Members = maps.Clone(cfg.Members)
	return cfg.validateAndSetDefaults()
}

// validateAndSetDefaults checks the configuration and fills in defaults. Its error lists everything that is wrong.
func (c *Config) validateAndSetDefaults() error {
	err := c.validate()
	c.setDefaults()
	return err
}

// validate returns an error that lists everything that is wrong with the configuration, or nil.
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
		scope := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{subscriptionOf(c.Settings)}}
		if err := catalog.ValidateScope(scope); err != nil {
			addError("subscribe: %w", err)
		}
	}
	return errors.Join(errs...)
}

// setDefaults fills in the fields that are not set.
func (c *Config) setDefaults() {
	if c.RaftAdvertise == "" {
		c.RaftAdvertise = c.defaultRaftAdvertise()
	}
	// The only member of a group may leave out its address. The map is replaced, because it belongs to the caller.
	if c.Members[c.Site] == "" && len(c.Members) == 1 {
		c.Members = map[string]string{c.Site: c.RaftAdvertise}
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
	if c.DialFormer == nil {
		c.DialFormer = c.Dial
	}
	c.Timeouts = c.Timeouts.withDefaults()
}

// defaultRaftAdvertise returns the address to use if RaftAdvertise is empty.
func (c *Config) defaultRaftAdvertise() string {
	if c.RaftListen != "" {
		return c.RaftListen
	}
	if addr := c.Members[c.Site]; addr != "" {
		return addr
	}
	return "none" // no member dials it
}

// subscriptionOf returns the subscription in a group's settings. A group without one subscribes to all
// repositories.
func subscriptionOf(s *catalogv1.GroupSettings) *catalogv1.Subscription {
	if s.GetSubscribe() == nil {
		return &catalogv1.Subscription{Repositories: []string{"**"}}
	}
	return s.GetSubscribe()
}
