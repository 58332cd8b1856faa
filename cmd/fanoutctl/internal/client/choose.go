package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/wait"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// This file decides which member of the group gets the calls: the current member. A probe is a Version call,
// which finds a member in one of three states:
//
//   - ready: it can answer for the group.
//   - up but not ready: it answers, but only for itself, for example while the group elects a leader.
//   - down: it can't be reached, or belongs to another group.
//
// choose probes the members, and makes the first ready one current. From then on, monitor probes the current
// member in the background, and calls choose again if that member is no longer ready.
//
// The client has two kinds of addresses. The configured ones are in Config.Servers. The learned ones come from
// the answers to probes, which list the members of the group.

const (
	// headStart is how long a member may be silent before the next member is probed, too. It is also the pause
	// between two probes of the same member.
	headStart = 500 * time.Millisecond
	// maxElectionWait is how long a call waits for a ready member while some members are up but none is ready.
	maxElectionWait = 10 * time.Second

	// heartbeatInterval is the time between two probes of the current member.
	heartbeatInterval = 2 * time.Second
	// heartbeatTimeout is the time limit of each probe of the current member.
	heartbeatTimeout = 3 * time.Second

	// maxMembers limits the number of addresses that the client learns from the group.
	maxMembers = 32
)

// probeResult is the result of asking a member whether it is ready to answer for its group. A member can be up
// without being ready, for example while its group elects a leader.
type probeResult struct {
	member *member
	// version is the member's response. It is nil if the member sent none.
	version *adminv1.VersionResponse
	// isUp is true if an agent of the group has answered, whether it is ready or not.
	isUp bool
	// err is why the member is not ready. It is nil if the member is ready.
	err error
}

// isReady reports whether the member can answer for its group.
func (p probeResult) isReady() bool { return p.err == nil }

// choice is the member that was chosen to get the calls, with the result of the probe that led to the choice.
type choice struct {
	probeResult
	// tenure is a context that lasts as long as this member is current. It is canceled when a different member
	// is chosen, or the client is closed. Calls that are safe to repeat are canceled with it, so that they move
	// to the new member.
	tenure    context.Context
	endTenure context.CancelFunc
}

// isLastResort reports whether the member was chosen only because no member was ready.
func (c *choice) isLastResort() bool { return !c.isReady() }

// probe asks one member whether it is ready to answer for its group. If confirmLeader is true, the member
// first checks that it still reaches its leader.
func (c *Client) probe(ctx context.Context, m *member, confirmLeader bool) probeResult {
	req := &adminv1.VersionRequest{Members: true, Confirm: confirmLeader}
	version, err := adminv1.NewAdminServiceClient(m.conn).Version(ctx, req)
	switch status.Code(err) {
	case codes.OK:
		// The response is examined below.
	case codes.Unauthenticated, codes.PermissionDenied, codes.Unimplemented:
		// Count the member as ready, because any other member would refuse too. The actual call then fails
		// with a better error.
		return probeResult{member: m, isUp: true}
	default:
		return probeResult{member: m, isUp: isAgentAnswer(err), err: m.wrapError(err)}
	}

	if err := c.checkGroup(m, version.GetGroup()); err != nil {
		return probeResult{member: m, err: err}
	}
	if reason := version.GetUnavailable(); reason != "" {
		notReady := m.wrapError(status.Error(codes.Unavailable, reason))
		return probeResult{member: m, version: version, isUp: true, err: notReady}
	}
	return probeResult{member: m, version: version, isUp: true}
}

// probeUntilReady probes the members until one is ready, or until it gives up. It returns the latest result of
// each, in the order of members.
//
// It starts with the first member, and adds the next whenever headStart has passed or a member has failed for
// the first time. So an earlier member is preferred, but a silent one causes little delay.
func (c *Client) probeUntilReady(ctx context.Context, members []*member, electionTimeout time.Duration) []probeResult {
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	search := newMemberSearch(members)
	notStarted := members
	answers := make(chan probeResult)
	startNext := time.After(0)
	electionDeadline := time.After(electionTimeout)
	for {
		select {
		case <-ctx.Done():
			return search.results
		case <-electionDeadline:
			search.hasElectionTimedOut = true
		case <-startNext:
			if len(notStarted) > 0 {
				m := notStarted[0]
				notStarted = notStarted[1:]
				probing.Go(func() { c.keepProbing(ctx, m, answers) })
				startNext = time.After(headStart)
			}
		case result := <-answers:
			isFirstResult := !search.hasResult[result.member]
			search.record(result)
			if result.isReady() {
				return search.results
			}
			if isFirstResult {
				startNext = time.After(0) // A member that has failed needs no head start.
			}
		}

		if search.shouldGiveUp() {
			return search.results
		}
	}
}

// memberSearch holds what probeUntilReady has found out so far.
type memberSearch struct {
	members []*member
	// results has the latest result of each member, at the member's index.
	results []probeResult
	// hasResult has the members whose first probe has ended.
	hasResult           map[*member]bool
	hasElectionTimedOut bool
}

// newMemberSearch returns a search in which each member counts as silent until its first probe has ended.
func newMemberSearch(members []*member) *memberSearch {
	s := &memberSearch{members: members, results: make([]probeResult, len(members)), hasResult: map[*member]bool{}}
	for i, m := range members {
		s.results[i] = probeResult{member: m, err: m.wrapError(errNoResponse)}
	}
	return s
}

// record stores result as the latest one of its member.
func (s *memberSearch) record(result probeResult) {
	s.results[slices.Index(s.members, result.member)] = result
	s.hasResult[result.member] = true
}

// shouldGiveUp reports whether it is useless to wait any longer for a ready member.
func (s *memberSearch) shouldGiveUp() bool {
	if slices.ContainsFunc(s.results, func(p probeResult) bool { return p.isUp }) {
		// The members that are up may be electing a leader, and then become ready.
		return s.hasElectionTimedOut
	}
	// No member is up so far. Once each has a result, all are known to be down.
	return len(s.hasResult) == len(s.members)
}

// keepProbing probes a member repeatedly and sends each result to answers, until ctx ends.
func (c *Client) keepProbing(ctx context.Context, m *member, answers chan<- probeResult) {
	for {
		// The limit is longer than ConnectTimeout, so that a failing connection reports its own, better error
		// first.
		probeCtx, cancel := context.WithTimeout(ctx, 2*c.cfg.ConnectTimeout)
		result := c.probe(probeCtx, m, true /* confirmLeader */)
		cancel()
		if status.Code(result.err) == codes.DeadlineExceeded {
			result = probeResult{member: m, err: m.wrapError(errNoResponse)}
		}

		select {
		case answers <- result:
		case <-ctx.Done():
		}
		if !wait.Sleep(ctx, headStart) {
			return
		}
	}
}

// currentChoice returns the choice of the current member. If there is none yet, it chooses a member.
func (c *Client) currentChoice(ctx context.Context) (*choice, error) {
	if current := c.current.Load(); current != nil {
		return current, nil
	}
	return c.choose(ctx, nil /* previous */)
}

// choose probes the members and makes the first ready member current. previous is the choice that the caller
// wants to replace, or nil for the first choice. The same member may be chosen again.
//
// If no member is ready, choose takes a member that is up, since that member can still report its own state.
// If all are down, it returns an error, and the current member stays.
func (c *Client) choose(ctx context.Context, previous *choice) (*choice, error) {
	if c.choosing.Lock(ctx) != nil {
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	defer c.choosing.Unlock()

	if current := c.current.Load(); current != previous {
		return current, nil // another call has chosen meanwhile
	}
	if err := c.renewLogin(ctx); err != nil {
		return nil, err
	}

	members := c.candidates()
	results := c.probeUntilReady(ctx, members, electionTimeoutFor(ctx, len(members)))
	if ctx.Err() != nil {
		return nil, status.FromContextError(ctx.Err()).Err()
	}

	// Prefer a ready member to one that is only up.
	best := slices.IndexFunc(results, func(p probeResult) bool { return p.isReady() })
	if best < 0 {
		best = slices.IndexFunc(results, func(p probeResult) bool { return p.isUp })
	}
	if best < 0 {
		return nil, c.allDownError(results)
	}

	// Notify the user if the preferred member, the first in results, was not chosen.
	if best > 0 && c.cfg.Note != nil {
		chosen := results[best]
		site := cmp.Or(chosen.version.GetSite(), "the agent")
		c.cfg.Note(fmt.Sprintf("Using %s at %s instead: %v", site, chosen.member.addr, c.Explain(results[0].err)))
	}
	return c.setCurrent(results[best]), nil
}

// electionTimeoutFor returns how long a choice among memberCount members may wait for an election.
func electionTimeoutFor(ctx context.Context, memberCount int) time.Duration {
	if memberCount == 1 {
		return 0 // The only member is chosen whether it is ready or not.
	}
	if deadline, ok := ctx.Deadline(); ok {
		// Leave half of the caller's time for the call itself.
		return min(maxElectionWait, time.Until(deadline)/2)
	}
	return maxElectionWait
}

// setCurrent makes the member of a probe's result current, and returns the new choice. The first choice starts
// the monitor. The caller must hold c.choosing.
func (c *Client) setCurrent(result probeResult) *choice {
	c.learnMembers(result)

	old := c.current.Load()
	next := &choice{probeResult: result}
	// If the member stays the same, its tenure continues, so that its calls are not canceled.
	if old != nil && old.member == result.member {
		next.tenure = old.tenure
		next.endTenure = old.endTenure
		c.current.Store(next)
		return next
	}

	next.tenure, next.endTenure = context.WithCancel(c.lifetime)
	c.current.Store(next)
	if old == nil {
		c.monitoring.Go(c.monitor)
	} else {
		old.endTenure()
	}
	return next
}

// renewLogin renews the user's token, if necessary. Call it before probing members, so that no probe has to
// renew the token. A probe may be canceled at any time, and a canceled renewal would lose the refresh token,
// which works only once.
func (c *Client) renewLogin(ctx context.Context) error {
	if c.cfg.Login == nil {
		return nil
	}
	_, err := c.cfg.Login.GetRequestMetadata(ctx) // renews the token as a side effect
	return err
}

// monitor probes the current member regularly, and chooses again if that member is not ready. It runs until
// the client is closed.
func (c *Client) monitor() {
	for wait.Sleep(c.lifetime, heartbeatInterval) {
		if c.renewLogin(c.lifetime) != nil {
			continue // the next call will report the error
		}

		current := c.current.Load()
		ctx, cancel := context.WithTimeout(c.lifetime, heartbeatTimeout)
		result := c.probe(ctx, current.member, false /* confirmLeader */)
		cancel()
		c.learnMembers(result)

		// A last resort is reconsidered each time, because a better member may have become available.
		shouldReconsider := !result.isReady() || current.isLastResort()
		if shouldReconsider && c.hasSeveralMembers() {
			_, _ = c.choose(c.lifetime, current) // if no member answers, the current member keeps getting the calls
		}
	}
}

// candidates returns the members in the order in which they are probed. The current member comes first, so
// that a command does not switch back and forth between members.
func (c *Client) candidates() (members []*member) {
	if current := c.current.Load(); current != nil {
		members = append(members, current.member)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, addr := range slices.Concat(c.cfg.Servers, c.learned) {
		if m := c.members[addr]; !slices.Contains(members, m) {
			members = append(members, m)
		}
	}
	return members
}

// hasSeveralMembers reports whether the client has more than one member, so that it can fail over.
func (c *Client) hasSeveralMembers() bool { return len(c.candidates()) > 1 }

// checkGroup returns an error if the agent at m has reported a group other than the client's. A command such
// as "freeze" would mean something else in another group.
//
// Until a member is chosen, the agent at the first configured address may belong to any group: that address
// decides which group the user means.
func (c *Client) checkGroup(m *member, reportedGroup string) error {
	current := c.current.Load()
	if current == nil && m == c.first {
		return nil
	}

	// The client's group is that of the current member, or else the one that earlier commands have learned.
	// If neither is known, any group is accepted.
	want := c.cfg.Known.Group
	if current != nil {
		want = cmp.Or(current.version.GetGroup(), want)
	}

	if want != "" && reportedGroup != want {
		return &otherGroupError{m.addr, reportedGroup, want}
	}
	return nil
}

// otherGroupError means that the agent at an address is not a member of the client's group.
type otherGroupError struct {
	addr        Address
	group, want string
}

func (e *otherGroupError) Error() string {
	return fmt.Sprintf("the agent at %s belongs to group %s, not to %s", e.addr, e.group, e.want)
}

// learnMembers takes the members' addresses from the result of a probe, stores them as the learned addresses,
// and passes them to Config.Learn. It does nothing if Config.Learn is nil, or if the result has no addresses.
func (c *Client) learnMembers(result probeResult) {
	addresses := result.version.GetMemberAddresses()
	if c.cfg.Learn == nil || len(addresses) == 0 {
		return
	}

	// Without TLS, learn nothing from a member that was reached at an address other than its own. The agent may
	// then run on another machine, behind a forwarded port. The loopback addresses that it reports would lead to
	// unrelated programs on this machine, and only TLS could detect that.
	if c.cfg.isPlaintext() && result.member.addr.HostPort != result.version.GetFabricAddress() {
		return
	}

	addresses = addresses[:min(len(addresses), maxMembers)]
	c.setLearned(addresses)
	c.cfg.Learn(userconf.Members{Group: result.version.GetGroup(), Addresses: addresses})
}

// setLearned replaces the learned addresses. It skips addresses that this client can't use.
func (c *Client) setLearned(addresses []string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.learned = nil
	for _, text := range addresses {
		addr, err := ParseAddress(text)
		if err != nil || addr.Socket != "" {
			continue
		}
		if err := c.addMember(addr); err == nil {
			c.learned = append(c.learned, addr)
		}
	}
}

// allDownError returns the error for the case that no member is up. It has one line for each member, and the
// hint of the first member's error.
func (c *Client) allDownError(results []probeResult) error {
	if len(results) == 1 {
		return results[0].err
	}

	var lines []error
	for _, p := range results {
		lines = append(lines, c.Explain(p.err))
	}
	all := errors.Join(lines...)
	adviceErr := &advice.Error{What: all.Error(), Err: status.Error(codes.Unavailable, all.Error())}
	if first, ok := errors.AsType[*advice.Error](all); ok {
		adviceErr.Hint = first.Hint
	}
	return adviceErr
}
