// Package member represents this agent as a member of its group. It extends a tree.Node with the operations
// that several parts of the agent need: checking whether the local catalog can be relied on, and changing the
// catalog. It has no state of its own.
package member

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Member is a node of the tree, together with the configuration of its site.
type Member struct {
	*tree.Node
	// Boot provides facts about earlier runs of the agent on this machine. If it is nil, there were none.
	Boot   Boot
	config *config.Config
}

// New returns the member for a node.
func New(node *tree.Node, cfg *config.Config) *Member { return &Member{Node: node, config: cfg} }

// replayPollInterval is how often WaitForCatalog checks its condition. It polls instead of watching the
// catalog, because the replay of the log may end without a change of the catalog.
const replayPollInterval = 50 * time.Millisecond

// Replayed reports whether this member has replayed the raft log of its group, which is possible only while
// the group has a leader. Until then its catalog is empty or out of date, including the settings and roles in
// it, and nothing may act or report on them.
func (m *Member) Replayed() bool { return m.LogRead() && m.CaughtUp() }

// CheckReplayed returns nil if Replayed is true. Otherwise it returns the gRPC error for a request that must
// wait for the replay.
func (m *Member) CheckReplayed() error {
	if m.Replayed() {
		return nil
	}
	return status.Errorf(codes.Unavailable, "the agent of %s has just started, and a root of %s must confirm its "+
		"log first: try again, or run 'fanoutctl doctor --server unix:%s' on its machine",
		m.config.Site, m.config.Group, m.config.Fabric.Socket)
}

// CheckRoles returns the gRPC error for a user's request while this agent does not have the roles and
// revocations yet. It returns nil once it has them, or if it needs none.
func (m *Member) CheckRoles() error {
	if err := m.CheckReplayed(); err != nil {
		return err
	}
	// Headquarters defines the roles itself, and without TLS there are no users.
	if m.config.Headquarters() || !m.config.TLS.Enabled() {
		return nil
	}

	// The roles have arrived if the catalog has an access table. A parent sends the roles before the first
	// record, so they have also arrived if the catalog has an epoch, or if a resync (the transfer of all
	// records) has begun.
	snap := m.Catalog()
	if snap.Access() != nil || snap.Position().GetEpoch() != "" || snap.Resyncing() != "" {
		return nil
	}

	return status.Errorf(codes.Unavailable, "the agent of %s has not received the roles of users from its parent yet: "+
		"try again, or run 'fanoutctl doctor --server unix:%s' on its machine", m.config.Site, m.config.Fabric.Socket)
}

// HasCatalog reports whether the agent can start to work with its catalog. That requires Replayed. At
// headquarters it also requires the group's settings, because they determine what may be published. Once the
// result is true, it stays true.
func (m *Member) HasCatalog() bool {
	if !m.Replayed() {
		return false
	}
	return !m.config.Headquarters() || m.Catalog().Settings() != nil
}

// WaitForCatalog waits until HasCatalog is true. It returns false if ctx ends first.
func (m *Member) WaitForCatalog(ctx context.Context) (hasCatalog bool) {
	for !m.HasCatalog() {
		if !wait.Sleep(ctx, replayPollInterval) {
			return false
		}
	}
	return true
}

// levelTimeout is how long a new leader may take to learn the versions of all members.
const levelTimeout = 10 * time.Second

// WaitForLevel waits until the group has a feature level, and reports whether it does. It
// gives up after levelTimeout, or when ctx ends.
func (m *Member) WaitForLevel(ctx context.Context, level uint32) (isSupported bool) {
	ctx, cancel := context.WithTimeout(ctx, levelTimeout)
	defer cancel()

	changed, stop := m.Watch()
	defer stop()
	for m.Catalog().Level() < level {
		select {
		case <-ctx.Done():
			return false
		case <-changed:
		}
	}
	return true
}

// HasOtherHistory reports whether the catalog of a group below is not a part of this catalog's history, for
// example after a restore of headquarters. The revisions of that group then stand for other changes, so they
// do not show what its sites serve. g is the group's report, whose position has the epoch and the revision of
// its catalog.
//
// The function reads the catalog itself, so that the catalog is newer than the report. Compared with an older
// catalog, a healthy group could seem to be ahead.
func (m *Member) HasOtherHistory(g *treev1.GroupHealth) bool {
	position := g.GetPosition()
	hasCatalog := position.GetEpoch() != "" // This is false for a nil report, too.
	if !hasCatalog || g.GetGroup() == m.config.Group {
		return false
	}

	snap := m.Catalog()
	own := snap.Position()

	// The leader of headquarters has each revision first. So a group that is ahead of that leader has changes
	// that headquarters has lost.
	isHeadquarters := snap.Founded()
	leadsHeadquarters := isHeadquarters && m.Roster().IsRoot
	isAhead := position.GetEpoch() == own.GetEpoch() && position.GetRevision() > own.GetRevision()
	if leadsHeadquarters && isAhead {
		return true
	}
	return snap.Foreign(position)
}

// OtherAddresses returns the fabric addresses of the other members.
func (m *Member) OtherAddresses() (out []string) {
	for _, other := range m.Catalog().Members() {
		if other.GetSite() != m.config.Site && other.GetFabricAddress() != "" {
			out = append(out, other.GetFabricAddress())
		}
	}
	return out
}

// RemovedReason returns the text that explains the state of a site which was removed from its group.
func (m *Member) RemovedReason() string {
	return fmt.Sprintf("this site was removed from group %s, and only its registry still serves; "+
		"'fanoutctl member add %s %s' at a member lets it in again", m.config.Group, m.config.Site, m.config.Raft.Advertise)
}
