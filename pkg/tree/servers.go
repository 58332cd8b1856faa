package tree

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
)

// Server is one member of the group, as raft's configuration lists it.
type Server struct {
	// ID is the raft server ID, of the form SITE/INCARNATION. The incarnation is the random ID of the agent's
	// data directory. Site is the first part of the ID, and Addr is the raft address.
	ID, Site, Addr string
	// Voter and Leader report whether the server has a vote, and whether it is the leader.
	Voter, Leader bool
}

// Servers returns the servers in this member's raft configuration, ordered by ID. It returns nil if the node
// is not running.
func (n *Node) Servers() []Server {
	r := n.raft.Load()
	if r == nil {
		return nil
	}
	future := r.GetConfiguration()
	if future.Error() != nil {
		return nil
	}

	_, leaderID := r.LeaderWithID()
	var out []Server
	for _, s := range future.Configuration().Servers {
		site, _ := splitID(s.ID)
		out = append(out, Server{
			ID:     string(s.ID),
			Site:   site,
			Addr:   n.addressOf(s),
			Voter:  s.Suffrage == raft.Voter,
			Leader: s.ID == leaderID,
		})
	}

	slices.SortFunc(out, func(a, b Server) int { return strings.Compare(a.ID, b.ID) })
	return out
}

// Replaced asks the other voters for their identities. It returns the sites, sorted, that answer with another
// data directory than raft's configuration expects, which means that they have lost their disks. It waits at
// most Timeouts.Call, or until ctx ends.
func (n *Node) Replaced(ctx context.Context) (out []string) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()

	var voters []raft.Server
	for _, s := range n.Servers() {
		if s.Voter {
			voters = append(voters, raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Addr)})
		}
	}

	for id, reported := range n.askIncarnations(ctx, voters) {
		site, expected := splitID(id)
		hasAnswered := reported != ""
		if hasAnswered && reported != expected {
			out = append(out, site)
		}
	}
	slices.Sort(out)
	return out
}

// Term returns the current raft term, or 0 if the node is not running.
func (n *Node) Term() uint64 {
	if r := n.raft.Load(); r != nil {
		return r.CurrentTerm()
	}
	return 0
}

// unreachableServers returns the sites, sorted, of the other servers that don't answer in time, or that answer
// with a new data directory.
func (n *Node) unreachableServers(ctx context.Context, servers []raft.Server) (out []string) {
	timeout := min(n.cfg.Timeouts.Call, 2*n.cfg.Timeouts.memberSilence())
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	for id, reported := range n.askIncarnations(ctx, servers) {
		// A server that has not answered has reported "", which differs too.
		if site, expected := splitID(id); reported != expected {
			out = append(out, site)
		}
	}
	slices.Sort(out)
	return out
}

// askIncarnations asks all servers except this one for their current incarnations, the random IDs of their
// data directories. The incarnation of a server that does not answer is empty.
func (n *Node) askIncarnations(ctx context.Context, servers []raft.Server) map[raft.ServerID]string {
	var mu sync.Mutex
	var wg sync.WaitGroup
	out := map[raft.ServerID]string{}

	for _, s := range servers {
		if s.ID == n.id {
			continue
		}
		wg.Go(func() {
			site, _ := splitID(s.ID)
			answer, _ := n.identifyAt(ctx, n.addressOf(s), site) // the answer is nil after an error

			mu.Lock()
			defer mu.Unlock()
			out[s.ID] = answer.GetIncarnation()
		})
	}

	wg.Wait()
	return out
}

// servers returns the servers in raft's configuration.
func (l *leadership) servers() ([]raft.Server, error) {
	future := l.raft.GetConfiguration()
	if err := future.Error(); err != nil {
		return nil, l.raftError(err)
	}
	return future.Configuration().Servers, nil
}

// raftError translates an error of raft into an error of this package. It returns an unknown error as it is.
func (l *leadership) raftError(err error) error {
	switch {
	case errors.Is(err, raft.ErrRaftShutdown):
		return ErrStopped
	case wasNeverLogged(err):
		return fmt.Errorf("%w: %w", ErrNotRoot, err)
	case errors.Is(err, raft.ErrLeadershipLost):
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	}
	return err
}

// isServerOf reports whether a raft server belongs to a site.
func isServerOf(s raft.Server, site string) bool {
	name, _ := splitID(s.ID)
	return name == site
}

// countServers returns the number of servers in raft's configuration, and how many of them have a vote.
func (l *leadership) countServers() (servers, voters int, err error) {
	all, err := l.servers()
	if err != nil {
		return 0, 0, err
	}
	for _, s := range all {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	return len(all), voters, nil
}

// serverID returns the raft server ID of a site. incarnation is the random ID of the site's data directory, so
// an agent that has lost its disk is a new server.
func serverID(site, incarnation string) raft.ServerID {
	return raft.ServerID(site + "/" + incarnation)
}

// splitID is the reverse of serverID.
func splitID(id raft.ServerID) (site, incarnation string) {
	site, incarnation, _ = strings.Cut(string(id), "/")
	return site, incarnation
}

// leader returns the site and the raft address of the leader, according to r. Both are empty if there is no
// leader, or while this member acts as cut off because its disk does not answer.
func (n *Node) leader(r *raft.Raft) (site, addr string) {
	a, id := r.LeaderWithID()
	if a == "" || id == "" || n.isStalled() {
		return "", ""
	}
	site, _ = splitID(id)
	return site, string(a)
}

// wasNeverLogged reports whether a failed raft.Apply certainly left nothing in the log.
func wasNeverLogged(err error) bool {
	return errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrEnqueueTimeout) ||
		errors.Is(err, raft.ErrLeadershipTransferInProgress)
}
