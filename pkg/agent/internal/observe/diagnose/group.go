package diagnose

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/clock"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/tree"
)

// This file checks the site's group. Its texts, and the field Roster.Root, call the leader of a group its root.

// lostMajoritySection names the section of the manual for a group that can't elect a leader any more.
const lostMajoritySection = `"A group that lost its majority for good" in docs/operate/members.md`

// checkSettings checks whether the group's settings are known at this site, which requires that it has
// replayed the raft log. It does not compare them with the site's configuration. If they differ, the site
// reports a condition, and withConditions later replaces the passed check with a failed one.
func (d *Doctor) checkSettings() Check {
	const name = "group's settings"
	if !d.Node.Replayed() || d.Node.Catalog().Settings() == nil {
		return Warn(name, "the group's settings are not known here yet",
			"wait until the group has a root, then check again")
	}
	return pass(name, "this site's configuration matches them")
}

// checkMembership fails if the replicated states of the members differ, and no majority agrees on the correct
// one. It warns if this site could not find its group again after the loss of its dataDir.
func (d *Doctor) checkMembership() Check {
	const name = "membership"
	if why := d.Node.Roster().Split; why != "" {
		return Fail(name, why, "run 'fanoutctl images --local' at each member to find the wrong one; remove it "+
			"with fanoutctl member remove, "+
			"move 'raft' and 'store' out of its dataDir, and add it again with fanoutctl member add")
	}

	// Warn if raft.members lacks the other members, because an agent loses their addresses with its dataDir.
	// An agent that renews its certificate gets no warning, since it also stores the addresses next to the
	// certificate.
	if members := d.suggestRaftMembers(); members != "" && !d.Config.TLS.Renew {
		return Warn(name, "raft.members lists no other member, so a new machine with this file would not find "+
			"its group, and could create a second one", "set raft.members to "+members+", and restart the agent")
	}
	return pass(name, "a member of "+d.Config.Group)
}

// suggestRaftMembers suggests a value for raft.members if the group has other members, but raft.members lists
// none of them. That happens on the first machine of a group that has grown. Otherwise it returns "".
func (d *Doctor) suggestRaftMembers() string {
	var entries []string
	for _, m := range d.Node.Catalog().Members() {
		// A new machine can't join through a standby.
		if m.GetStandby() {
			continue
		}
		if _, listed := d.Config.Raft.Members[m.GetSite()]; listed && m.GetSite() != d.Config.Site {
			return "" // one other member is enough to find the group
		}
		if m.GetRaftAddress() != "" {
			entries = append(entries, fmt.Sprintf("%s: %q", m.GetSite(), m.GetRaftAddress()))
		}
	}

	if len(entries) < 2 { // One entry is this site itself.
		return ""
	}
	return "{" + strings.Join(entries, ", ") + "}"
}

// checkClones returns a failed check for each cloned machine in this group or below it. A machine counts as
// cloned if two agents claim to be the same site.
func (d *Doctor) checkClones() (checks []Check) {
	// Each reason is a text that describes one cloned site. The roster and a report may have the same one.
	reasons := map[string]bool{}
	if reason := d.Node.Roster().Cloned; reason != "" {
		reasons[reason] = true
	}
	for _, h := range d.Node.Health().Sites {
		if h.GetCloned() && h.GetReason() != "" {
			reasons[h.GetReason()] = true
		}
	}

	for _, reason := range slices.Sorted(maps.Keys(reasons)) {
		t := causes.Cloned(reason)
		checks = append(checks, Fail("cloned machine", reason+"; nothing counts as delivered there", t.GetMend()).
			withCause(causes.Exact(t)))
	}
	return checks
}

// checkEpoch checks whether the catalog of this group continues the history of its parent's catalog, and
// whether the catalogs of the groups below continue this group's. Only the leader has that information.
func (d *Doctor) checkEpoch() Check {
	const name = "epoch"
	if problem, fix := d.Node.EpochProblem(); problem != "" {
		const parentsCurrentEpoch = ""
		if loses := d.Node.EpochLoss(parentsCurrentEpoch); loses != "" {
			problem += "; if it is accepted, the group loses " + loses
		}
		return Fail(name, problem, fix)
	}

	// No group is listed while this headquarters is suspended: it has lost its data, is being restored, or was
	// replaced. The site's own condition reports that.
	var divergedGroups []string
	for _, g := range d.Node.Health().Groups {
		if d.Node.HasOtherHistory(g) && !d.Node.Suspended() {
			divergedGroups = append(divergedGroups, g.GetGroup())
		}
	}
	if len(divergedGroups) == 0 {
		return pass(name, "no other history of the catalog is known here")
	}

	trouble := causes.OtherHistory(divergedGroups[0])
	if len(divergedGroups) > 1 {
		trouble.Summary += "; so have " + phrase.Count(len(divergedGroups)-1, "other group")
	}
	return Warn(name, trouble.GetSummary(), trouble.GetMend())
}

// checkQuorum checks how many voting members the group can lose while keeping its majority, and which of them
// are down now.
func (d *Doctor) checkQuorum(ctx context.Context) Check {
	const name = "quorum"
	voters := map[string]bool{}
	for _, s := range d.Node.Servers() {
		if s.Voter {
			voters[s.Site] = true
		}
	}

	numVoters := len(voters)
	hasNoLeader := d.Node.Roster().Root == ""
	if hasNoLeader || numVoters == 0 {
		return d.checkWithoutLeader(ctx, numVoters)
	}

	consequence := "no new records arrive"
	if d.Config.Headquarters() {
		consequence = "nothing is published"
	}
	switch numVoters {
	case 1:
		if !d.Config.Headquarters() {
			return pass(name, "one member: while it is down, "+consequence+"; it catches up afterwards")
		}
		// A single member passes even at headquarters, because checkBackup warns if there is no backup.
		return pass(name, "one member: while it is down, "+consequence+", and only a backup replaces its disk; "+
			"docs/operate/members.md shows how to add two members")
	case 2:
		return Warn(name, "two members with a vote: while either is down, "+consequence,
			"let a third site join this group, such as a witness (docs/operate/members.md)")
	}

	return d.checkSpareVoters(voters, consequence)
}

// checkSpareVoters returns the quorum check of a group that has a leader and at least three voters. It warns if
// any voter is down. consequence says what happens while the group has no majority.
func (d *Doctor) checkSpareVoters(voters map[string]bool, consequence string) Check {
	const name = "quorum"

	// Find the voters that are down. The list is empty except at the leader, since any other member has only
	// its own report.
	var downVoters []string
	for _, h := range d.Node.Health().Sites {
		if voters[h.GetSite()] && states.OfSite(h) == states.Unreachable {
			downVoters = append(downVoters, h.GetSite())
		}
	}

	// The group keeps its majority while fewer than half of its voters are down.
	maxDown := (len(voters) - 1) / 2
	text := phrase.Count(len(voters), "member") + " with a vote"
	if len(downVoters) > 0 {
		text += fmt.Sprintf(", of which %s can't be reached now", strings.Join(downVoters, ", "))
		if spare := maxDown - len(downVoters); spare > 0 {
			text += fmt.Sprintf("; %d more may fail", spare)
		} else {
			text += "; while one more is down, " + consequence
		}
		return Warn(name, text, d.FixUnreachable(downVoters[0]))
	}

	text += fmt.Sprintf(", of which %d may be down", maxDown)
	if isLeader := d.Node.Roster().Root == d.Config.Site; !isLeader {
		text += ", including those that are down now"
	}
	return pass(name, text)
}

// checkWithoutLeader returns the failed quorum check of a group that has no leader.
func (d *Doctor) checkWithoutLeader(ctx context.Context, numVoters int) Check {
	const name = "quorum"
	const meanwhile = "; registries keep serving meanwhile"
	majority := numVoters/2 + 1
	text := fmt.Sprintf("the group has no root: of its %s with a vote, %d must be up",
		phrase.Count(numVoters, "member"), majority)
	if why := d.Node.Waiting(); why != "" {
		text += "; " + wording.OneLine(why)
	}

	// The site was the only member of its group and has been renamed, so nobody can admit it under the new
	// name.
	if d.Node.FormerName() != "" {
		return Fail(name, text, "give this site its earlier name, or an empty dataDir"+meanwhile)
	}

	// If the voters that still have their disks are no majority, the group must be created again.
	lostDisks := d.Node.Replaced(ctx)
	if numVoters > 0 && numVoters-len(lostDisks) < majority {
		text += fmt.Sprintf("; the disk of %s was lost, so the other members can never elect a root",
			strings.Join(lostDisks, ", "))
		return Fail(name, text, "create the group again, see "+lostMajoritySection+meanwhile)
	}
	return Fail(name, text, "start the members that are down, or fix the network between them"+meanwhile)
}

// MemberUnreachable returns a failed check with the given name, for a member whose request failed with err.
func (d *Doctor) MemberUnreachable(name, site string, err error) Check {
	// An excluded site is one that the other agents refuse.
	if t := d.Overview.ExclusionProblem(site); t != nil {
		return Fail(name, "it can't be asked: "+t.GetSummary(), t.GetMend())
	}
	if detail, fix := peers.ExplainHandshake(err); detail != "" {
		return Fail(name, "it can't be asked: "+detail, fix)
	}
	return Fail(name, "it can't be asked ("+wording.Of(err)+")", d.FixUnreachable(site))
}

// FixUnreachable returns what a person should do about a member that does not answer.
func (d *Doctor) FixUnreachable(site string) string {
	if t := d.Overview.ExclusionProblem(site); t != nil {
		return t.GetMend()
	}
	// The member's state may differ from that of the others, which has a fix of its own. Only the leader has
	// the report that reveals this.
	if h := d.Node.SiteHealth(site); h != nil && tree.Diverged(h) {
		return overview.UnreachableSite(h).GetMend()
	}
	if slices.ContainsFunc(d.Node.Roster().Members, func(p tree.Peer) bool { return p.Site == site }) {
		return "the agent of " + site + " reports to its group, so check the firewall and the network from here to it"
	}

	fix := "start the agent of " + site +
		", or fix the network to it; its log and fanoutctl doctor show there why it does not answer. "
	// Without a leader, no member can be removed.
	if d.Node.Roster().Root == "" {
		return fix + "Only if its disk is lost for good: see " + lostMajoritySection
	}
	return fix + "Only if it never comes back: run fanoutctl member remove " + site
}

// checkClocks compares this site's clock with the clocks of its parent and of the other members. It returns
// nil if this site already doubts its clock, since a condition reports that.
func (d *Doctor) checkClocks(ctx context.Context) []Check {
	if d.Env.ClockDoubt() != nil {
		return nil
	}

	var sites []string
	for _, m := range d.Node.Catalog().Members() {
		if m.GetSite() != d.Config.Site {
			sites = append(sites, m.GetSite())
		}
	}

	checks := d.checkParentClock(ctx)
	memberChecks := inParallel(len(sites), func(i int) Check {
		name := "clock of " + sites[i]
		minDiff, maxDiff, err := d.clockDifference(ctx, sites[i])
		if err != nil {
			return d.MemberUnreachable(name, sites[i], err)
		}
		return evaluateClock(name, minDiff, maxDiff)
	})
	return append(checks, memberChecks...)
}

// checkParentClock returns a failed check if this site and its parent both trust their clocks, but the clocks
// differ. Since neither agent has noticed a jump, one of the clocks must have been wrong from the start. It
// returns nil if the clocks agree, or can't be compared.
func (d *Doctor) checkParentClock(ctx context.Context) []Check {
	parents := d.Node.Roster().Parents
	if len(parents) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()
	resp, err := d.Router.Member(ctx, parents[0].Addr).Version(peers.Forward(ctx), &adminv1.VersionRequest{})
	if err != nil || resp.GetNow() == nil {
		return nil
	}

	ahead := d.Env.Since(resp.GetNow().AsTime())
	parentDoubtsClock := resp.GetMachineTime() != nil
	if parentDoubtsClock || ahead.Abs() <= clock.Tolerance {
		return nil
	}

	detail := fmt.Sprintf("it differs by %s from that of %s", ahead.Round(time.Minute), resp.GetSite())
	return []Check{Fail("clock", detail, "synchronise the clocks of both machines with NTP")}
}

// evaluateClock returns the check of a clock whose difference from this site's clock is between minDiff and
// maxDiff. The check fails only if the difference is certain to be too large.
func evaluateClock(name string, minDiff, maxDiff time.Duration) Check {
	text := fmt.Sprintf("it differs by %s to %s from the clock here", minDiff.Round(time.Millisecond),
		maxDiff.Round(time.Millisecond))
	if minDiff > causes.MaxClockDifference || maxDiff < -causes.MaxClockDifference {
		detail := fmt.Sprintf("%s; more than %s can put pushes of one tag at two members in the wrong order",
			text, causes.MaxClockDifference)
		return Fail(name, detail, "synchronise the clocks of both machines with NTP")
	}
	return pass(name, text)
}

// clockDifference asks a member for its time, and returns the bounds of how far its clock is ahead of this
// site's. The member read its clock at some point between the request and the arrival of the response, so the
// bounds are one round trip apart.
func (d *Doctor) clockDifference(ctx context.Context, site string) (minDiff, maxDiff time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
	defer cancel()

	begin := d.Env.Now()
	resp, err := d.Router.Site(ctx, site).Version(peers.Forward(ctx), &adminv1.VersionRequest{})
	if err != nil {
		return 0, 0, err
	}

	end := d.Env.Now()
	memberTime := resp.GetNow().AsTime()
	if resp.GetNow() == nil {
		return 0, 0, errors.New("its agent has a version that does not report its time")
	}
	return memberTime.Sub(end), memberTime.Sub(begin), nil
}
