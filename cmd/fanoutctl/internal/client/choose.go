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

const (
	// headStart is how long a member may be silent before the next one is asked, too.
	headStart = 500 * time.Millisecond
	// maxElectionWait is how long a call waits for a ready member while some are up.
	maxElectionWait = 10 * time.Second
	// heartbeatInterval is the time between two questions to the current member, and heartbeatTimeout the limit of each.
	heartbeatInterval = 2 * time.Second
	heartbeatTimeout  = 3 * time.Second
	// maxMembers bounds the addresses that are learned.
	maxMembers = 32
)

// probeResult is a member's answer to the question whether it can answer for its group.
type probeResult struct {
	member  *member
	version *adminv1.VersionResponse // nil if it sent none
	isUp    bool                     // an agent of the group has answered
	err     error                    // why it is not ready; nil: it is
}

// choice is the member that gets the calls.
type choice struct {
	probeResult
	// tenure ends when another member is chosen.
	tenure    context.Context
	endTenure context.CancelFunc
}

// probe asks one member. With confirm, that member checks its leader first.
func (c *Client) probe(ctx context.Context, m *member, confirm bool) probeResult {
	version, err := adminv1.NewAdminServiceClient(m.conn).Version(ctx, &adminv1.VersionRequest{Members: true, Confirm: confirm})
	switch status.Code(err) {
	case codes.OK:
	case codes.Unauthenticated, codes.PermissionDenied, codes.Unimplemented:
		return probeResult{member: m, isUp: true} // no other member would help, and the call itself gets the better error
	default:
		return probeResult{member: m, isUp: isAgentAnswer(err), err: m.wrapError(err)}
	}
	if err := c.checkGroup(m, version.GetGroup()); err != nil {
		return probeResult{member: m, err: err}
	}
	if why := version.GetUnavailable(); why != "" {
		return probeResult{member: m, version: version, isUp: true, err: m.wrapError(status.Error(codes.Unavailable, why))}
	}
	return probeResult{member: m, version: version, isUp: true}
}

// probeUntilReady asks members until one is ready. It returns what is known of each of them by then, in their order. While none
// is ready but some are up, it keeps asking for the time of patience, since they may be electing a leader.
func (c *Client) probeUntilReady(ctx context.Context, members []*member, electionTimeout time.Duration) []probeResult {
	var probing sync.WaitGroup
	defer probing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	results := make([]probeResult, len(members))
	for i, m := range members {
		results[i] = probeResult{member: m, err: m.wrapError(errNoResponse)}
	}
	answers := make(chan probeResult)
	hasAnswered := map[*member]bool{}
	startNext := time.After(0)
	electionDeadline := time.After(electionTimeout)
	for started, patient := 0, true; ; {
		select {
		case <-ctx.Done():
			return results
		case <-electionDeadline:
			patient = false
		case <-startNext:
			if started < len(members) {
				m := members[started]
				probing.Go(func() { c.keepProbing(ctx, m, answers) })
				started++
				startNext = time.After(headStart)
			}
		case p := <-answers:
			results[slices.Index(members, p.member)] = p
			if p.err == nil {
				return results
			}
			if !hasAnswered[p.member] {
				startNext = time.After(0)
			}
			hasAnswered[p.member] = true
		}
		someUp := slices.ContainsFunc(results, func(p probeResult) bool { return p.isUp })
		allDown := !someUp && len(hasAnswered) == len(members)
		if allDown || someUp && !patient {
			return results
		}
	}
}

// keepProbing sends the answers of a member until ctx ends.
func (c *Client) keepProbing(ctx context.Context, m *member, answers chan<- probeResult) {
	for {
		// A connection that fails has its own, shorter limit, and a better error.
		probeCtx, cancel := context.WithTimeout(ctx, 2*c.cfg.ConnectTimeout)
		result := c.probe(probeCtx, m, true)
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

// currentChoice returns the current member, and chooses one for the first call.
func (c *Client) currentChoice(ctx context.Context) (*choice, error) {
	if current := c.current.Load(); current != nil {
		return current, nil
	}
	return c.choose(ctx, nil)
}

// choose replaces a choice that is in doubt, possibly by the same member. If no member is ready, it takes one that is
// up, since that can still tell what it knows itself.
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
	electionTimeout := maxElectionWait
	if deadline, ok := ctx.Deadline(); ok {
		electionTimeout = min(electionTimeout, time.Until(deadline)/2)
	}
	if len(members) == 1 {
		electionTimeout = 0
	}
	results := c.probeUntilReady(ctx, members, electionTimeout)
	if ctx.Err() != nil {
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	best := slices.IndexFunc(results, func(p probeResult) bool { return p.err == nil })
	if best < 0 {
		best = slices.IndexFunc(results, func(p probeResult) bool { return p.isUp })
	}
	if best < 0 {
		return nil, c.allDownError(results)
	}
	if best > 0 && c.cfg.Note != nil {
		now := results[best]
		c.cfg.Note(fmt.Sprintf("Using %s at %s instead: %v", cmp.Or(now.version.GetSite(), "the agent"), now.member.addr,
			c.Explain(results[0].err)))
	}
	return c.setCurrent(results[best]), nil
}

// setCurrent makes a member the current one. The caller holds c.choosing.
func (c *Client) setCurrent(result probeResult) *choice {
	c.learnMembers(result)
	old := c.current.Load()
	next := &choice{probeResult: result}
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

// renewLogin renews the user's token before members are asked. Those questions are canceled at any moment, and a
// canceled renewal would lose the refresh token, which works only once.
func (c *Client) renewLogin(ctx context.Context) error {
	if c.cfg.Login == nil {
		return nil
	}
	_, err := c.cfg.Login.GetRequestMetadata(ctx)
	return err
}

// monitor replaces the current member if it stops being ready, until the client is closed.
func (c *Client) monitor() {
	for wait.Sleep(c.lifetime, heartbeatInterval) {
		if c.renewLogin(c.lifetime) != nil {
			continue // the next call reports it
		}
		current := c.current.Load()
		ctx, cancel := context.WithTimeout(c.lifetime, heartbeatTimeout)
		result := c.probe(ctx, current.member, false)
		cancel()
		c.learnMembers(result)
		if cmp.Or(result.err, current.err) != nil && c.hasSeveralMembers() {
			_, _ = c.choose(c.lifetime, current) // if none answers, the calls stay where they are
		}
	}
}

// candidates returns the members in the order in which they are asked. The current one comes first, so that a command
// does not move back and forth.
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

// hasSeveralMembers reports whether there is another member to turn to.
func (c *Client) hasSeveralMembers() bool { return len(c.candidates()) > 1 }

// checkGroup refuses an agent of another group, where a command such as "freeze" would mean something else. At the
// start of a command, the first address decides which group is meant.
func (c *Client) checkGroup(m *member, group string) error {
	want := c.cfg.Known.Group
	if current := c.current.Load(); current != nil {
		want = cmp.Or(current.version.GetGroup(), want)
	} else if m == c.first {
		return nil
	}
	if want != "" && group != want {
		return &otherGroupError{m.addr, group, want}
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

// learnMembers replaces the learned addresses by those that a ready member has named.
func (c *Client) learnMembers(result probeResult) {
	addresses := result.version.GetMemberAddresses()
	if c.cfg.Learn == nil || len(addresses) == 0 {
		return
	}
	// Behind a tunnel, the loopback addresses of another machine would lead to strangers here. Only TLS can tell.
	if c.cfg.isPlaintext() && result.member.addr.HostPort != result.version.GetFabricAddress() {
		return
	}
	addresses = addresses[:min(len(addresses), maxMembers)]
	c.setLearned(addresses)
	c.cfg.Learn(userconf.Members{Group: result.version.GetGroup(), Addresses: addresses})
}

// setLearned keeps those of some addresses that this client can use.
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

// allDownError returns the error for members of which none is up, with one line for each.
func (c *Client) allDownError(results []probeResult) error {
	if len(results) == 1 {
		return results[0].err
	}
	var lines []error
	for _, p := range results {
		lines = append(lines, c.Explain(p.err))
	}
	all := errors.Join(lines...)
	problem := &advice.Problem{What: all.Error(), Err: status.Error(codes.Unavailable, all.Error())}
	if first, ok := errors.AsType[*advice.Problem](all); ok {
		problem.Hint = first.Hint
	}
	return problem
}
