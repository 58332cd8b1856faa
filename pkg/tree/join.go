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

// This file gets an agent into the raft cluster of its group. There are two ways:
//
//   - A new group is founded. The founding members are the sites in raft.members of the configuration. The first
//     of them by name, the founder, bootstraps raft once all the others have answered that they have no log.
//   - An agent asks the leader of an existing group to add it. membership.go has the leader's side.
//
// To choose between them, the agent asks the other members for their identities. An identity has the member's
// incarnation (the random ID of its data directory), whether it has a log, and the address of its leader. Messages
// and their fields call the leader "root".
//
// joinGroup is the loop, and foundOrJoin is one attempt. While the group has a leader, the loop calls
// checkOtherGroup instead, which looks for a second group with the same path.

// joinGroup makes this agent a member of its group, and keeps it one until ctx ends. While there is no leader,
// or this server is not in the group, it founds the group, waits for the founder, or asks to join.
//
// Invariant: a group is founded only if every member answers that its log is empty. So no acknowledged change
// is lost by founding the group a second time.
func (n *Node) joinGroup(ctx context.Context, r *raft.Raft) {
	pauses := n.backoff(3 * n.cfg.Timeouts.Heartbeat)
	maxElectionWait := 4 * (n.cfg.Timeouts.Heartbeat + n.cfg.Timeouts.Election)
	// lastLeaderAt is the last time at which the group had a leader, or may have had one.
	lastLeaderAt := time.Now()
	reconfigured, stop := n.fsm.reconfigured.Watch()
	defer stop()

	for {
		if n.isMemberWithLeader(r) {
			// Nothing has to be founded or joined, so check again later.
			n.setWaiting("")
			n.storeMemberLists()
			n.checkOtherGroup(ctx)

			pauses.reset()
			lastLeaderAt = time.Now()
			select {
			case <-ctx.Done():
				return
			case <-reconfigured: // the members have changed, so store them at once
			case <-time.After(4 * n.cfg.Timeouts.Heartbeat):
			}
			continue
		}

		if n.canElectItself(r) {
			n.campaign(ctx)
		}

		switch {
		case n.isStalled():
			// The disk does not answer, so this member acts as if it were cut off.
			n.setWaiting("the disk of the agent fails")
			lastLeaderAt = time.Now()
		case time.Since(lastLeaderAt) < maxElectionWait && n.mayGetLeaderByElection(r):
			n.setWaiting(electingReason)
		default:
			// The error says what this member waits for, even after an accepted request to join.
			if err := n.foundOrJoin(ctx, r); err != nil && ctx.Err() == nil {
				n.noteJoinFailure(err)
			}
		}

		delay := n.cfg.Timeouts.Heartbeat/4 + pauses.nextPause()
		if !pause(ctx, delay) {
			return
		}
	}
}

// isMemberWithLeader reports whether this agent sees a leader, and is still a member of that leader's group.
func (n *Node) isMemberWithLeader(r *raft.Raft) bool {
	if leaderSite, _ := n.leader(r); leaderSite == "" {
		return false
	}
	isExcluded := n.isNotInConfiguration(r) || n.Removed()
	return !isExcluded
}

// storeMemberLists updates the two lists of members that this agent keeps on disk beside the raft log: the file
// of servers, which Repair reads, and the file of known addresses.
func (n *Node) storeMemberLists() {
	if err := n.storeServers(); err != nil {
		n.log.Debug("the list of members was not stored", "error", err)
	}
	if stored := n.stored.Load(); n.CaughtUp() && !stored.New {
		n.known.SetMembers(stored.Others)
	}
}

// mayGetLeaderByElection reports whether an election alone may give this member a leader, so that it should
// wait before it asks to join. That requires a log, and does not help a site that was removed or renamed.
func (n *Node) mayGetLeaderByElection(r *raft.Raft) bool {
	return r.LastIndex() > 0 && !n.Removed() && n.FormerName() == ""
}

// noteJoinFailure records an error of foundOrJoin as the reason why this member waits.
func (n *Node) noteJoinFailure(err error) {
	n.removedByPeer.Store(errors.Is(err, ErrRemoved))
	reason := wording.Of(err)
	if n.Removed() {
		reason = fmt.Sprintf("this site was removed from group %s; 'fanoutctl member add %s %s' at a "+
			"member lets it in again", n.cfg.Group, n.cfg.Site, n.cfg.RaftAdvertise)
	}
	n.setWaiting(reason)
}

// founder returns the site that founds the group, which is the first of the founding members by name.
func (n *Node) founder() string { return slices.Min(slices.Collect(maps.Keys(n.cfg.Members))) }

// electingReason is the result of Waiting during an ordinary election.
const electingReason = "an election is in progress"

// Waiting returns the reason why this member sees no leader of its group. It returns "" if there is a leader.
func (n *Node) Waiting() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.waitingReason
}

// setWaiting sets the result of Waiting, and logs a new reason unless it is an ordinary election.
func (n *Node) setWaiting(reason string) {
	n.mu.Lock()
	changed := n.waitingReason != reason
	n.waitingReason = reason
	n.mu.Unlock()

	if !changed || reason == "" || reason == electingReason {
		return
	}
	if n.Removed() {
		n.log.Warn("this site was removed from its group", "reason", reason)
	} else {
		n.log.Warn("the group has no root yet", "reason", reason)
	}
}

// isNotInConfiguration reports whether this server has a log whose raft configuration does not list it. A
// leader may still send it messages for a while, but it is no longer a member.
func (n *Node) isNotInConfiguration(r *raft.Raft) bool {
	isSelf := func(s Server) bool { return s.ID == string(n.id) }
	return r.LastIndex() > 0 && !slices.ContainsFunc(n.Servers(), isSelf)
}

// canElectItself reports whether this member is the only one with a vote, and is a follower. It can then start an
// election immediately.
func (n *Node) canElectItself(r *raft.Raft) bool {
	var voters []string
	for _, s := range n.Servers() {
		if s.Voter {
			voters = append(voters, s.ID)
		}
	}
	isOnlyVoter := len(voters) == 1 && voters[0] == string(n.id)
	return isOnlyVoter && r.State() == raft.Follower
}

// foundOrJoin makes one attempt to get this member into its group. It asks the other members for their
// identities. If no member has a raft log, the group is founded. Otherwise it asks the leader to add this
// member.
//
// It returns nil only if it has founded the group. Otherwise the error describes what this member waits for,
// even after a successful request to join.
func (n *Node) foundOrJoin(ctx context.Context, r *raft.Raft) error {
	answers, askErr := n.askMembers(ctx)
	// Also ask the sites that have called this member's raft although it does not know them. They may be
	// members that it has forgotten together with its data.
	maps.Copy(answers, n.askCallers(ctx))
	n.noteMembers(answers)

	mayFound := r.LastIndex() == 0 && !n.cfg.Standby
	if mayFound && !anyHasLog(answers) {
		if err := n.checkNoMemberMissing(answers, askErr); err != nil {
			return err
		}
		return n.foundGroup(ctx, r, answers)
	}

	// The group exists. Send a request to join to each leader that a member has named, until one accepts. The
	// leader decides how this server is added.
	var joinErrs []error
	for _, site := range slices.Sorted(maps.Keys(answers)) {
		leaderAddr := answers[site].GetRootRaftAddress()
		if leaderAddr == "" {
			continue
		}

		err := n.sendJoinRequest(ctx, r, leaderAddr)
		if err == nil {
			// This is no failure. The text becomes the reason for waiting, until the leader has added this member.
			return errors.New("asked the root to join the group")
		}
		joinErrs = append(joinErrs, fmt.Errorf("asking the root at %s to join the group: %w", leaderAddr, err))
	}

	if len(joinErrs) > 0 {
		return errors.Join(joinErrs...)
	}
	return n.explainNoLeaderNamed(mayFound, askErr)
}

// sendJoinRequest asks the leader at a raft address to add this member.
func (n *Node) sendJoinRequest(ctx context.Context, r *raft.Raft, leaderAddr string) error {
	hello := n.newRaftHello()
	hello.Purpose = &treev1.RaftHello_Join{Join: &treev1.JoinRequest{
		Member:    n.member(),
		LastIndex: r.LastIndex(),
		Servers:   n.ownServerIDs(),
	}}
	const anySite = "" // the leader's site is not known here
	_, err := n.callRaftListener(ctx, leaderAddr, anySite, hello)
	return err
}

// checkNoMemberMissing returns an error if some member has not answered. That member may have a log, so the
// group must not be founded. askErr is the error of askMembers.
func (n *Node) checkNoMemberMissing(answers map[string]*treev1.IdentifyResponse, askErr error) error {
	// This member remembers other voters, so the group has existed before.
	if len(n.formerVoters()) > 0 {
		return errors.Join(errors.New("this member has lost its raft log, and no member that answers has one: start "+
			"the others, or create the group again"), askErr)
	}
	if missing := n.missingLaterMembers(answers); len(missing) > 0 {
		return errors.Join(fmt.Errorf("this member has lost its data, and waits for the other members (%s): start "+
			"them, or if they are gone for good, delete %s and restart this agent",
			strings.Join(missing, ", "), n.known.Path()), askErr)
	}
	if askErr != nil {
		return fmt.Errorf("a group is founded when all its founding members answer: %w", askErr)
	}
	return nil
}

// explainNoLeaderNamed returns the most likely reason why no member has named a leader. mayFound is set if this
// member has no log and is not a standby. askErr is the error of askMembers.
func (n *Node) explainNoLeaderNamed(mayFound bool, askErr error) error {
	formerName := n.FormerName()
	if errors.Is(askErr, ErrRemoved) {
		return errors.Join(askErr)
	}
	if formerName != "" {
		return fmt.Errorf("this agent's dataDir has the data of site %s, which was alone in its group: call this site "+
			"%s again, or stop this agent, move 'raft' and 'store' out of its dataDir, and start it again", formerName, formerName)
	}
	// This member has no log, but remembers exactly one other voter.
	if mayFound && len(n.formerVoters()) == 1 {
		return errors.Join(errors.New("this member lost its raft log while a third member was joining: start all "+
			"members, and if they elect no root, create the group again"), askErr)
	}
	return errors.Join(errors.New("no member that answers knows the root: a majority of members "+
		"must be up, and raft.members must have the addresses of those that have moved"), askErr)
}

// anyHasLog reports whether any of the members that have answered has a raft log.
func anyHasLog(answers map[string]*treev1.IdentifyResponse) bool {
	for _, answer := range answers {
		if !answer.GetEmpty() {
			return true
		}
	}
	return false
}

// missingLaterMembers returns the members that have joined after the founding and have not answered. They may
// have the group's log. The file of known addresses has these members, but the configuration does not.
func (n *Node) missingLaterMembers(answers map[string]*treev1.IdentifyResponse) (missing []string) {
	for _, site := range slices.Sorted(maps.Keys(n.known.Members())) {
		isFoundingMember := n.cfg.Members[site] != ""
		if !isFoundingMember && answers[site] == nil {
			missing = append(missing, site)
		}
	}
	return missing
}

// FormerName returns the old name of a renamed site that was the only member of its group. Such a site is
// stuck, because no other member could admit it under its new name. In all other cases FormerName returns "".
func (n *Node) FormerName() string {
	servers := n.Servers()
	if len(servers) != 1 {
		return ""
	}

	only := servers[0]
	hasThisDataDir := only.ID == string(serverID(only.Site, n.cfg.Incarnation))
	if only.Site == n.cfg.Site || !hasThisDataDir {
		return ""
	}
	return only.Site
}

// noteMembers replaces reportedMembers with the sites that the answers list as members of the group. It
// ignores a list that is too long. It also ignores a member with an empty log, which can't know the current
// members.
func (n *Node) noteMembers(answers map[string]*treev1.IdentifyResponse) {
	sites := map[string]bool{}
	for _, answer := range answers {
		if answer.GetEmpty() || len(answer.GetMembers()) > 2*MaxMembers {
			continue
		}
		for _, site := range answer.GetMembers() {
			sites[site] = true
		}
	}
	n.reportedMembers.Store(&sites)
}

// memberRaftAddresses returns the raft addresses of the other members, by site. It combines several sources,
// of which a later one wins: the two lists of members on disk, the catalog, the configuration, and the
// addresses at which raft's servers were found.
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

// askMembers asks all other members for their identities, and returns the answers by site. The error names the
// members that did not answer. The answers of the others are returned even then.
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
		// The goroutine ends with ctx at the latest, and the loop below waits for its result.
		go func() {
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

	// The errors are sorted, so that the same failures always give the same text.
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return answers, errors.Join(errs...)
}

// foundGroup bootstraps raft with the founding members, if all of them have the same list of members and this
// member is the founder. Otherwise the error describes what prevents that. answers has the identities of the
// other members.
func (n *Node) foundGroup(ctx context.Context, r *raft.Raft, answers map[string]*treev1.IdentifyResponse) error {
	conf, err := n.foundingConfiguration(answers)
	if err != nil {
		return err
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
	if n.canElectItself(r) {
		n.campaign(ctx)
	}
	return nil
}

// foundingConfiguration returns the first raft configuration of the group. It fails if another founding member
// has a different list of members, or an invalid incarnation.
func (n *Node) foundingConfiguration(answers map[string]*treev1.IdentifyResponse) (raft.Configuration, error) {
	var servers []raft.Server
	for _, site := range slices.Sorted(maps.Keys(n.cfg.Members)) {
		addr := raft.ServerAddress(n.cfg.Members[site])
		if site == n.cfg.Site {
			servers = append(servers, raft.Server{ID: serverID(site, n.cfg.Incarnation), Address: addr})
			continue
		}

		identity := answers[site]
		if !maps.Equal(identity.GetFounding(), n.cfg.Members) {
			return raft.Configuration{}, fmt.Errorf("raft.members differs: %s lists %s, %s lists %s: write the same list at "+
				"all members", site, formatMembers(identity.GetFounding()), n.cfg.Site, formatMembers(n.cfg.Members))
		}
		if identity.GetStandby() {
			continue // a standby joins after the founding
		}

		// The incarnation becomes part of the server ID, so it must not contain a separator.
		incarnation := identity.GetIncarnation()
		if incarnation == "" || strings.ContainsAny(incarnation, "/ |") {
			return raft.Configuration{}, fmt.Errorf("%s has incarnation %q", site, incarnation)
		}
		servers = append(servers, raft.Server{ID: serverID(site, incarnation), Address: addr})
	}
	return raft.Configuration{Servers: servers}, nil
}

func formatMembers(members map[string]string) string {
	var out []string
	for _, site := range slices.Sorted(maps.Keys(members)) {
		out = append(out, site+"="+members[site])
	}
	return strings.Join(out, " ")
}

// checkOtherGroup detects that this agent leads an old group from its disk, while the configured group runs
// elsewhere. That happens if the agent was the only member of the old group: it elects itself, and would never
// ask to join.
//
// The leader asks the configured members that are not in its group. If one of them follows another leader, it
// belongs to another group with the same path. The result is stored for Estranged.
func (n *Node) checkOtherGroup(ctx context.Context) {
	reason := ""
	if n.IsRoot() {
		reason = n.findOtherGroup(ctx)
	}

	old := n.otherGroupReason.Swap(&reason)
	hasChanged := old == nil || *old != reason
	if reason != "" && hasChanged {
		n.log.Warn("this agent's disk has another group than the configured one", "reason", reason)
	}
}

// findOtherGroup returns the reason for Estranged if this leader finds another group with the same path, and
// "" otherwise.
func (n *Node) findOtherGroup(ctx context.Context) string {
	// inGroup has both the sites and the raft addresses of this group's servers.
	inGroup := map[string]bool{n.cfg.RaftAdvertise: true}
	for _, s := range n.Servers() {
		inGroup[s.Site] = true
		inGroup[s.Addr] = true
	}

	ctx, cancel := context.WithTimeout(ctx, n.cfg.Timeouts.Call)
	defer cancel()
	reason := ""
	for site, addr := range n.cfg.Members {
		if inGroup[site] || n.Catalog().Member(site).GetRemoved() {
			continue
		}
		answer, err := n.identifyAt(ctx, addr, site)
		leaderAddr := answer.GetRootRaftAddress()
		if err == nil && leaderAddr != "" && !inGroup[leaderAddr] {
			reason = fmt.Sprintf("raft.members lists %s, which belongs to another group %s, led from %s, "+
				"and this agent's dataDir has a group of its own: to join the other one, stop this "+
				"agent, move 'raft' and 'store' out of its dataDir, and start it again",
				site, n.cfg.Group, leaderAddr)
		}
	}

	if reason == "" && len(n.Servers()) == 1 {
		reason = n.findOtherGroupAmongCallers(ctx)
	}
	return reason
}

// findOtherGroupAmongCallers returns the reason for Estranged if another running group counts this site as its member,
// and "" otherwise. That happens when this agent has lost all information about the other members, and has
// founded a second group.
func (n *Node) findOtherGroupAmongCallers(ctx context.Context) string {
	answers := n.askCallers(ctx)
	if len(answers) == 0 {
		return ""
	}

	site := slices.Min(slices.Collect(maps.Keys(answers)))
	wasRestored := n.Catalog().Recovery() != nil
	if wasRestored && n.cfg.isHeadquarters() {
		// The caller is a member of the headquarters from before the restore.
		return formerMemberMessage(site)
	}
	return fmt.Sprintf("this agent has founded a second group %s, although it is a member of that of %s: add that member "+
		"to raft.members, stop this agent, move 'raft' and 'store' out of its dataDir, and start it again",
		n.cfg.Group, site)
}

// Estranged returns an explanation for the operator if this agent leads a group of its own, while its
// configured group runs elsewhere. It returns "" if there is no sign of that, or if this member is not the
// leader.
func (n *Node) Estranged() string {
	if why := n.otherGroupReason.Load(); why != nil {
		return *why
	}
	return ""
}

// ownServerIDs returns the IDs of the servers in the raft configuration of this member's log.
func (n *Node) ownServerIDs() []string {
	var out []string
	for _, s := range n.Servers() {
		out = append(out, s.ID)
	}
	return out
}
