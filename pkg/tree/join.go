package tree

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/internal/text/wording"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// joinGroup makes this agent a member of its group, and keeps it one: it founds the group, waits for the
// founder, or asks to join.
//
// Invariant: a group is founded only while every member's log is empty. Acknowledged changes are in the logs
// of a majority. If one of these members answers, nothing is founded over them, and a member that doesn't
// answer prevents the founding.
func (n *Node) joinGroup(ctx context.Context, r *raft.Raft) {
	pauses := n.backoff(3 * n.cfg.Timeouts.Heartbeat)
	electionTimeout := 4 * (n.cfg.Timeouts.Heartbeat + n.cfg.Timeouts.Election)
	lastLeaderAt := time.Now() // when there was a root last, or may have been
	reconfigured, stop := n.fsm.reconfigured.Watch()
	defer stop()
	for {
		if site, _ := n.leader(r); site != "" && !n.isNotInConfiguration(r) && !n.Removed() {
			n.setWaiting("")
			if err := n.storeServers(); err != nil {
				n.log.Debug("the list of members was not stored", "error", err)
			}
			if stored := n.stored.Load(); n.CaughtUp() && !stored.New {
				n.known.SetMembers(stored.Others)
			}
			n.checkOtherGroup(ctx)
			pauses.reset()
			lastLeaderAt = time.Now()
			select {
			case <-ctx.Done():
				return
			case <-reconfigured: // Repair reads the stored list, so update it at once
			case <-time.After(4 * n.cfg.Timeouts.Heartbeat):
			}
			continue
		}
		if n.isOnlyVoter(r) {
			n.campaign(ctx)
		}
		if n.isStalled() {
			n.setWaiting("the disk of the agent fails")
			lastLeaderAt = time.Now()
		} else if r.LastIndex() > 0 && time.Since(lastLeaderAt) < electionTimeout && !n.Removed() && n.FormerName() == "" {
			n.setWaiting(electingReason)
		} else if err := n.foundOrJoin(ctx, r); err != nil && ctx.Err() == nil {
			n.removedByPeer.Store(errors.Is(err, ErrRemoved))
			reason := wording.Of(err)
			if n.Removed() {
				reason = fmt.Sprintf("this site was removed from group %s; 'fanoutctl member add %s %s' at a "+
					"member lets it in again", n.cfg.Group, n.cfg.Site, n.cfg.RaftAdvertise)
			}
			n.setWaiting(reason)
		}
		if !pause(ctx, n.cfg.Timeouts.Heartbeat/4+pauses.step()) {
			return
		}
	}
}

// founder returns the member that founds the group: the first by name.
func (n *Node) founder() string { return slices.Min(slices.Collect(maps.Keys(n.cfg.Members))) }

const electingReason = "an election is in progress"

// Waiting returns the reason why the group has no root, as far as this member knows; "" if it has one.
func (n *Node) Waiting() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.waiting
}

func (n *Node) setWaiting(reason string) {
	n.mu.Lock()
	changed := n.waiting != reason
	n.waiting = reason
	n.mu.Unlock()
	switch {
	case !changed || reason == "" || reason == electingReason:
	case n.Removed():
		n.log.Warn("this site was removed from its group", "reason", reason)
	default:
		n.log.Warn("the group has no root yet", "reason", reason)
	}
}

// isNotInConfiguration reports whether raft's configuration lacks this server. A leader may still send it
// messages for a while, but it is no longer a member.
func (n *Node) isNotInConfiguration(r *raft.Raft) bool {
	return r.LastIndex() > 0 && !slices.ContainsFunc(n.Servers(),
		func(s Server) bool { return s.ID == string(n.id) })
}

// isOnlyVoter reports whether this member is the only one with a vote, so that it can start an election
// immediately.
func (n *Node) isOnlyVoter(r *raft.Raft) bool {
	voters := 0
	isVoter := false
	for _, s := range n.Servers() {
		if s.Voter {
			voters++
			isVoter = isVoter || s.ID == string(n.id)
		}
	}
	return isVoter && voters == 1 && r.State() == raft.Follower
}

func (n *Node) foundOrJoin(ctx context.Context, r *raft.Raft) error {
	answers, err := n.askMembers(ctx)
	maps.Copy(answers, n.askCallers(ctx))
	n.noteMembers(answers)
	mayFound := r.LastIndex() == 0 && !n.cfg.Standby
	if mayFound {
		anyHasLog := false
		for _, id := range answers {
			anyHasLog = anyHasLog || !id.GetEmpty()
		}
		if !anyHasLog && len(n.formerVoters()) > 0 {
			return errors.Join(errors.New("this member has lost its raft log, and no member that answers has one: start "+
				"the others, or create the group again"), err)
		}
		if missing := n.missingLaterMembers(answers); !anyHasLog && len(missing) > 0 {
			return errors.Join(fmt.Errorf("this member has lost its data, and waits for the other members (%s): start "+
				"them, or if they are gone for good, delete %s and restart this agent",
				strings.Join(missing, ", "), n.known.Path()), err)
		}
		if !anyHasLog {
			if err != nil {
				return fmt.Errorf("a group is founded when all its founding members answer: %w", err)
			}
			return n.foundGroup(ctx, r, answers)
		}
	}
	// The group has state. Ask every known root to be added; the root decides how.
	var errs []error
	for _, site := range slices.Sorted(maps.Keys(answers)) {
		leaderAddr := answers[site].GetRootRaftAddress()
		if leaderAddr == "" {
			continue
		}
		hello := n.hello()
		hello.Purpose = &treev1.RaftHello_Join{Join: &treev1.JoinRequest{
			Member:    n.member(),
			LastIndex: r.LastIndex(),
			Servers:   n.ownServerIDs(),
		}}
		_, err := n.ask(ctx, leaderAddr, "", hello)
		if err == nil {
			return errors.New("asked the root to join the group")
		}
		errs = append(errs, fmt.Errorf("asking the root at %s to join the group: %w", leaderAddr, err))
	}
	if len(errs) == 0 {
		switch formerName := n.FormerName(); {
		case errors.Is(err, ErrRemoved):
		case formerName != "":
			return fmt.Errorf("this agent's dataDir has the data of site %s, which was alone in its group: call this site "+
				"%s again, or stop this agent, move 'raft' and 'store' out of its dataDir, and start it again", formerName, formerName)
		case mayFound && len(n.formerVoters()) == 1:
			errs = append(errs, errors.New("this member lost its raft log while a third member was joining: start all "+
				"members, and if they elect no root, create the group again"))
		default:
			errs = append(errs, errors.New("no member that answers knows the root: a majority of members "+
				"must be up, and raft.members must have the addresses of those that have moved"))
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// missingLaterMembers returns the members that have not answered, and that the configuration does not list. They may
// have the group's log.
func (n *Node) missingLaterMembers(answers map[string]*treev1.IdentifyResponse) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(n.known.Members())), func(site string) bool {
		return answers[site] != nil || n.cfg.Members[site] != ""
	})
}

// FormerName returns the earlier name of this site if it was the only member of its group then. No other member can let it in
// under its new name. Otherwise it is "".
func (n *Node) FormerName() string {
	servers := n.Servers()
	if len(servers) != 1 || servers[0].Site == n.cfg.Site || servers[0].ID != string(serverID(servers[0].Site, n.cfg.Incarnation)) {
		return ""
	}
	return servers[0].Site
}

// noteMembers records the sites that other members report as members. One with an empty log knows none.
func (n *Node) noteMembers(answers map[string]*treev1.IdentifyResponse) {
	sites := map[string]bool{}
	for _, id := range answers {
		if id.GetEmpty() || len(id.GetMembers()) > 2*MaxMembers {
			continue
		}
		for _, site := range id.GetMembers() {
			sites[site] = true
		}
	}
	n.reportedMembers.Store(&sites)
}

// memberRaftAddresses returns the raft addresses of the other members: for servers where they were found, and for the
// others as in the configuration or else in the catalog.
func (n *Node) memberRaftAddresses() map[string]string {
	out := map[string]string{}
	maps.Copy(out, n.known.Members())
	maps.Copy(out, n.formerVoters())
	for _, m := range n.Catalog().Members() {
		if m.RaftAddress != "" {
			out[m.Site] = m.RaftAddress
		}
	}
	maps.Copy(out, n.cfg.Members)
	for _, s := range n.Servers() {
		out[s.Site] = s.Addr
	}
	delete(out, n.cfg.Site)
	return out
}

// askMembers asks all other members for their identities. The error names those that did not answer.
func (n *Node) askMembers(ctx context.Context) (map[string]*treev1.IdentifyResponse, error) {
	type answer struct {
		site string
		id   *treev1.IdentifyResponse
		err  error
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()
	results := make(chan answer)
	members := n.memberRaftAddresses()
	for site, addr := range members {
		go func() { // ends with ctx at the latest; the loop below waits for it
			id, err := n.identifyAt(ctx, addr, site)
			results <- answer{site, id, err}
		}()
	}
	answers := map[string]*treev1.IdentifyResponse{}
	var errs []error
	for range members {
		a := <-results
		if a.err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", a.site, a.err))
			continue
		}
		answers[a.site] = a.id
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return answers, errors.Join(errs...)
}

// foundGroup bootstraps raft if all members agree and this is the founder.
func (n *Node) foundGroup(ctx context.Context, r *raft.Raft,
	answers map[string]*treev1.IdentifyResponse) error {
	conf := raft.Configuration{}
	for _, site := range slices.Sorted(maps.Keys(n.cfg.Members)) {
		incarnation := n.cfg.Incarnation
		if site != n.cfg.Site {
			identity := answers[site]
			if !maps.Equal(identity.GetFounding(), n.cfg.Members) {
				return fmt.Errorf("raft.members differs: %s lists %s, %s lists %s: write the same list at "+
					"all members", site, formatMembers(identity.GetFounding()), n.cfg.Site,
					formatMembers(n.cfg.Members))
			}
			if identity.GetStandby() {
				continue // it joins afterwards
			}
			incarnation = identity.GetIncarnation()
			if incarnation == "" || strings.ContainsAny(incarnation, "/ |") {
				return fmt.Errorf("%s has incarnation %q", site, incarnation)
			}
		}
		conf.Servers = append(conf.Servers, raft.Server{
			ID:      serverID(site, incarnation),
			Address: raft.ServerAddress(n.cfg.Members[site]),
		})
	}
	if n.founder() != n.cfg.Site {
		return fmt.Errorf("waiting for %s to found the group", n.founder())
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err := r.BootstrapCluster(conf).Error(); err != nil {
		return fmt.Errorf("founding the group: %w", err)
	}
	n.log.Info("founded the group", "members", formatMembers(n.cfg.Members))
	if n.isOnlyVoter(r) {
		n.campaign(ctx)
	}
	return nil
}

func formatMembers(members map[string]string) string {
	var out []string
	for _, site := range slices.Sorted(maps.Keys(members)) {
		out = append(out, site+"="+members[site])
	}
	return strings.Join(out, " ")
}

// checkOtherGroup asks, at a root, the configured members that its group doesn't have. If one of them follows
// another root, it belongs to another group with the same path, and this agent's disk has an old one: as that
// group's only member this agent elected itself, and would never ask to join.
func (n *Node) checkOtherGroup(ctx context.Context) {
	reason := ""
	if n.IsRoot() {
		inGroup := map[string]bool{n.cfg.RaftAdvertise: true}
		for _, s := range n.Servers() {
			inGroup[s.Site], inGroup[s.Addr] = true, true
		}
		ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
		defer cancel()
		for site, addr := range n.cfg.Members {
			if inGroup[site] || n.Catalog().Member(site).GetRemoved() {
				continue
			}
			id, err := n.identifyAt(ctx, addr, site)
			if leaderAddr := id.GetRootRaftAddress(); err == nil && leaderAddr != "" && !inGroup[leaderAddr] {
				reason = fmt.Sprintf("raft.members lists %s, which belongs to another group %s, led from %s, "+
					"and this agent's dataDir has a group of its own: to join the other one, stop this "+
					"agent, move 'raft' and 'store' out of its dataDir, and start it again",
					site, n.cfg.Group, leaderAddr)
			}
		}
		if reason == "" && len(n.Servers()) == 1 {
			reason = n.calledByOtherGroup(ctx)
		}
	}
	if old := n.otherGroup.Swap(&reason); reason != "" && (old == nil || *old != reason) {
		n.log.Warn("this agent's disk has another group than the configured one", "reason", reason)
	}
}

// calledByOtherGroup returns the reason for Estranged if a running group counts this site as its member. This agent has
// then lost all that it knew of the others, and has founded a second group.
func (n *Node) calledByOtherGroup(ctx context.Context) string {
	answers := n.askCallers(ctx)
	if len(answers) == 0 {
		return ""
	}
	site := slices.Min(slices.Collect(maps.Keys(answers)))
	if n.Catalog().Recovery() != nil && n.cfg.isHeadquarters() {
		return formerMemberMessage(site)
	}
	return fmt.Sprintf("this agent has founded a second group %s, although it is a member of that of %s: add that member "+
		"to raft.members, stop this agent, move 'raft' and 'store' out of its dataDir, and start it again",
		n.cfg.Group, site)
}

// Estranged returns the reason why the group on this root's disk is not the configured one; "" if it is.
func (n *Node) Estranged() string {
	if why := n.otherGroup.Load(); why != nil {
		return *why
	}
	return ""
}

// ownServerIDs returns the servers in the raft configuration of this member's log.
func (n *Node) ownServerIDs() []string {
	var out []string
	for _, s := range n.Servers() {
		out = append(out, s.ID)
	}
	return out
}
