package agent

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// caughtUpFile is the name of a file in registry.data. It records the version and the configuration with
	// which the registry last caught up with its group.
	caughtUpFile = "caught-up"
	// rejoinTime is how long an agent may look for its group after a start. Only after that time can its
	// registry become ready without the group. The delay prevents a rolling restart of all members from losing
	// the majority.
	rejoinTime = 30 * time.Second
	// compareInterval is the time between two comparisons with the other members.
	compareInterval = 3 * time.Second
	// fastCompareInterval replaces compareInterval during rejoinTime. A comparison needs a leader, so the
	// member tries to catch up quickly, before the group can lose its leader.
	fastCompareInterval = 100 * time.Millisecond
)

// registryReadiness decides whether Kubernetes should send clients to the embedded registry. It provides the
// answer to /readyz?for=registry.
//
// The only member of a group is always ready. In a group of several members, a member becomes ready when it
// has rejoined its group and caught up with the others. It then stays ready for as long as its process runs.
// During a rolling update, Kubernetes restarts the next pod when this pod is ready.
//
// A member that can't rejoin its group still becomes ready after rejoinTime, if it had caught up earlier with
// the same version and configuration. As a result:
//
//   - The last member that is left after a power cut serves clients.
//   - An empty member does not serve clients.
//   - A rolling update stops at the first member that it breaks.
type registryReadiness struct {
	isOnlyMember bool
	file         string // the path of caughtUpFile
	stamp        string // identifies the current version and configuration
	startedAt    time.Time

	// caughtUpBefore is true if the file contained the current stamp at the start.
	caughtUpBefore bool
	// caughtUp is true if the registry has caught up since the start.
	caughtUp atomic.Bool
	// aheadSite is a member that was ahead of this site at the last comparison. It is nil if no member was
	// ahead, or if that comparison had no result.
	aheadSite atomic.Pointer[string]
}

func newRegistryReadiness(cfg *config.Config, version string) *registryReadiness {
	// Marshal can't fail, because the configuration contains only plain values.
	settings, _ := json.Marshal(cfg)
	r := &registryReadiness{
		isOnlyMember: len(cfg.Raft.Members) <= 1,
		file:         filepath.Join(cfg.Registry.Data, caughtUpFile),
		stamp:        fmt.Sprintf("%s %x\n", version, sha256.Sum256(settings)),
		startedAt:    time.Now(),
	}

	stored, _ := os.ReadFile(r.file) // without a readable file, the registry counts as never caught up
	r.caughtUpBefore = string(stored) == r.stamp
	return r
}

// check returns why clients should use another member. It returns nil if the registry is ready.
func (r *registryReadiness) check() error {
	ahead := r.aheadSite.Load()
	switch {
	case r.isOnlyMember || r.caughtUp.Load():
		return nil
	case ahead != nil:
		return fmt.Errorf("the registry has not caught up with that of %s yet", *ahead)
	case !r.caughtUpBefore:
		return errors.New("the registry has not yet caught up with its group with this version and configuration")
	case time.Since(r.startedAt) < rejoinTime:
		return errors.New("the agent has just started, and has not rejoined its group yet")
	}

	// The member had caught up before this start, and has waited long enough for its group. So it is ready.
	return nil
}

// awaitCatchUp compares the site with the other members until it has caught up with them, or ctx ends.
func (a *Agent) awaitCatchUp(ctx context.Context) {
	readiness := a.embedded.readiness
	defer readiness.aheadSite.Store(nil)

	pause := fastCompareInterval
	for !readiness.caughtUp.Load() {
		if !wait.Sleep(ctx, pause) {
			return
		}

		ahead, known := a.compareWithMembers(ctx)
		switch {
		case !known:
			readiness.aheadSite.Store(nil)
		case ahead != "":
			readiness.aheadSite.Store(&ahead)
		default:
			// No member is ahead, so the registry has caught up. Record that in the file for the next start.
			if err := atomicfile.Replace(readiness.file, []byte(readiness.stamp), 0o600); err != nil {
				a.Logger.Warn("after a restart, the registry will be ready only with a majority of its group", "error", err)
			}
			readiness.caughtUp.Store(true)
		}

		if time.Since(readiness.startedAt) > rejoinTime {
			pause = compareInterval
		}
	}
}

// compareWithMembers asks the leader for a member whose registry is ahead of this site's registry (see
// memberAhead). ahead is empty if there is no such member. known is false if no comparison is possible, for
// example before the site has its vote in the group and has compared its registry with the catalog.
func (a *Agent) compareWithMembers(ctx context.Context) (ahead string, known bool) {
	checks := a.readinessChecks()
	// The certificate is needed here only to reach the leader, and the check "raft" already covers that.
	delete(checks, "certificate")
	if !isReady(checks) || !a.Node.CaughtUp() {
		return "", false
	}

	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	return memberAhead(a.membersAtLeader(ctx), a.Config.Site)
}

// membersAtLeader returns the members of this site's group, or nil if no leader answers. It asks the leader,
// because only the leader has the reports of all members.
func (a *Agent) membersAtLeader(ctx context.Context) []*adminv1.TreeMember {
	tree, err := a.treeAtLeader(ctx)
	if err != nil {
		a.Logger.Debug("the leader did not list the members", "error", err)
		return nil
	}

	// NoRoot is the reason why the group has no leader, and is empty if it has one.
	if tree.GetNoRoot() != "" || len(tree.GetGroups()) == 0 {
		return nil
	}
	return tree.GetGroups()[0].GetMembers()
}

// treeAtLeader returns the leader's view of the tree of groups. The first group in the result is this site's
// group.
func (a *Agent) treeAtLeader(ctx context.Context) (*adminv1.TreeResponse, error) {
	leader, err := a.router.Leader(ctx, route.Call{})
	if err != nil {
		return nil, err
	}
	if leader == nil {
		return a.overview.Members(), nil // This member is the leader.
	}

	req := &adminv1.TreeRequest{Group: a.Config.Group, MembersOnly: true}
	stream, err := leader.Tree(peers.OnBehalf(ctx, access.Local), req)
	if err != nil {
		return nil, err
	}
	return stream.Recv()
}

// canServe reports whether a member has a registry that responds, according to the leader.
func canServe(m *adminv1.TreeMember) bool {
	isWitness := states.OfSite(m) == states.Witness || m.GetRegistryType() == "none"
	return !isWitness && !states.OfSite(m).IsSilent() && !m.GetRegistryFails()
}

// memberAhead returns a member whose registry is ahead of the registry of site, or "" if there is none. known
// is false if site is not among the members that can serve.
//
// A member is ahead if it has a higher revision, or the same revision with fewer pending refs. Two members
// can't be ahead of each other, so at least one member can always become ready.
func memberAhead(members []*adminv1.TreeMember, site string) (ahead string, known bool) {
	var own *adminv1.TreeMember
	var others []*adminv1.TreeMember
	for _, m := range members {
		if !canServe(m) {
			continue
		}
		if m.GetSite() == site {
			own = m
		} else {
			others = append(others, m)
		}
	}

	if own == nil {
		return "", false
	}

	for _, m := range others {
		if isAhead(m, own) {
			return m.GetSite(), true
		}
	}
	return "", true
}

// isAhead reports whether the registry of member is ahead of the registry of other.
func isAhead(member, other *adminv1.TreeMember) bool {
	if member.GetRevision() != other.GetRevision() {
		return member.GetRevision() > other.GetRevision()
	}
	return member.GetPending() < other.GetPending()
}
