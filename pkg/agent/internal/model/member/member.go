// Package member is this agent as a member of its group. It adds to a tree.Node what several parts of the agent
// ask of it: whether its catalog can be relied on, and changes of the catalog. It has no state of its own.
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

// Member is a node of the tree, with its site's configuration.
type Member struct {
	*tree.Node
	Boot   Boot // nil: the machine has no past
	config *config.Config
}

// New returns the member for a node.
func New(node *tree.Node, cfg *config.Config) *Member { return &Member{Node: node, config: cfg} }

// replayPollInterval is how often WaitForCatalog asks. The replay may end without a change of the catalog.
const replayPollInterval = 50 * time.Millisecond

// Replayed reports whether this member has read the log of its group. Until then its catalog is empty or out of
// date, and so are the settings, roles and takeovers in it: nothing may act or report on them. It needs a root.
func (m *Member) Replayed() bool { return m.LogRead() && m.CaughtUp() }

// CheckReplayed returns the error for a request that must wait for Replayed; nil: it need not.
func (m *Member) CheckReplayed() error {
	if m.Replayed() {
		return nil
	}
	return status.Errorf(codes.Unavailable, "the agent of %s has just started, and a root of %s must confirm its "+
		"log first: try again, or run 'fanoutctl doctor --server unix:%s' on its machine",
		m.config.Site, m.config.Group, m.config.Fabric.Socket)
}

// CheckRoles returns the error for a user's request while the roles and revocations are not known. A group without data
// gets them from its parent, before the first record.
func (m *Member) CheckRoles() error {
	if err := m.CheckReplayed(); err != nil || m.config.Headquarters() || !m.config.TLS.Enabled() {
		return err
	}
	if snap := m.Catalog(); snap.Access() != nil || snap.Position().GetEpoch() != "" || snap.Resyncing() != "" {
		return nil
	}
	return status.Errorf(codes.Unavailable, "the agent of %s has not received the roles of users from its parent yet: "+
		"try again, or run 'fanoutctl doctor --server unix:%s' on its machine", m.config.Site, m.config.Fabric.Socket)
}

// HasCatalog is Replayed, but headquarters also needs its settings: they say what may be published. Once true, it
// stays true.
func (m *Member) HasCatalog() bool {
	return m.Replayed() && (!m.config.Headquarters() || m.Catalog().Settings() != nil)
}

// WaitForCatalog waits for HasCatalog. It returns false if ctx ended first.
func (m *Member) WaitForCatalog(ctx context.Context) bool {
	for !m.HasCatalog() {
		if !wait.Sleep(ctx, replayPollInterval) {
			return false
		}
	}
	return true
}

// levelTimeout is how long a new root may take to learn the versions of all members.
const levelTimeout = 10 * time.Second

// WaitForLevel waits until all members of the group support a feature level, and reports whether they do.
func (m *Member) WaitForLevel(ctx context.Context, level uint32) bool {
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

// OtherHistory reports whether the catalog of a group below is not in the history of the one here. Then its
// revisions mean other changes, and say nothing about what its sites show. Headquarters has each revision first, so a
// group that is ahead of it has changes that headquarters lost. The health must be older than this call.
func (m *Member) OtherHistory(g *treev1.GroupHealth) bool {
	position := g.GetPosition()
	if g == nil || g.GetGroup() == m.config.Group || position.GetEpoch() == "" {
		return false
	}
	snap := m.Catalog()
	own := snap.Position()
	hasLostChanges := snap.Founded() && m.Roster().IsRoot && position.GetEpoch() == own.GetEpoch() &&
		position.GetRevision() > own.GetRevision()
	return hasLostChanges || snap.Foreign(position)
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

// RemovedReason describes the state of a site that was removed from its group.
func (m *Member) RemovedReason() string {
	return fmt.Sprintf("this site was removed from group %s, and only its registry still serves; "+
		"'fanoutctl member add %s %s' at a member lets it in again", m.config.Group, m.config.Site, m.config.Raft.Advertise)
}
