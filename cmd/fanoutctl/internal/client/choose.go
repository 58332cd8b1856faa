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
	// electionTime is how long a call waits for a ready member while some are up.
	electionTime = 10 * time.Second
	// heartbeat is the time between two questions to the current member, and heartbeatTimeout the limit of each.
	heartbeat        = 2 * time.Second
	heartbeatTimeout = 3 * time.Second
	// maxMembers bounds the addresses that are learned.
	maxMembers = 32
)

// probe is a member's answer to the question whether it can answer for its group.
type probe struct {
	member  *member
	version *adminv1.VersionResponse // nil if it sent none
	up      bool                     // an agent of the group has answered
	err     error                    // why it is not ready; nil: it is
}

// choice is the member that gets the calls.
type choice struct {
	probe
	// tenure ends when another member is chosen.
	tenure context.Context
	end    context.CancelFunc
}

// ask asks one member. With confirm, that member checks its leader first.
func (c *Client) ask(ctx context.Context, m *member, confirm bool) probe {
	v, err := adminv1.NewAdminServiceClient(m.conn).Version(ctx, &adminv1.VersionRequest{Members: true, Confirm: confirm})
	switch status.Code(err) {
	case codes.OK:
	case codes.Unauthenticated, codes.PermissionDenied, codes.Unimplemented:
		return probe{member: m, up: true} // no other member would help, and the call itself gets the better error
	default:
		return probe{member: m, up: answered(err), err: m.failed(err)}
	}
	if err := c.checkGroup(m, v.GetGroup()); err != nil {
		return probe{member: m, err: err}
	}
	if why := v.GetUnavailable(); why != "" {
		return probe{member: m, version: v, up: true, err: m.failed(status.Error(codes.Unavailable, why))}
	}
	return probe{member: m, version: v, up: true}
}

// race asks members until one is ready. It returns what is known of each of them by then, in their order. While none
// is ready but some are up, it keeps asking for the time of patience, since they may be electing a leader.
func (c *Client) race(ctx context.Context, members []*member, electionTimeout time.Duration) []probe {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	results := make([]probe, len(members))
	for i, m := range members {
		results[i] = probe{member: m, err: m.failed(errNoResponse)}
	}
	answers := make(chan probe)
	heard := map[*member]bool{}
	next := time.After(0)
	giveUp := time.After(electionTimeout)
	for started, patient := 0, true; ; {
		select {
		case <-ctx.Done():
			return results
		case <-giveUp:
			patient = false
		case <-next:
			if started < len(members) {
				m := members[started]
				asking.Go(func() { c.keepAsking(ctx, m, answers) })
				started++
				next = time.After(headStart)
			}
		case p := <-answers:
			results[slices.Index(members, p.member)] = p
			if p.err == nil {
				return results
			}
			if !heard[p.member] {
				next = time.After(0)
			}
			heard[p.member] = true
		}
		someUp := slices.ContainsFunc(results, func(p probe) bool { return p.up })
		allDown := !someUp && len(heard) == len(members)
		if allDown || someUp && !patient {
			return results
		}
	}
}

// keepAsking sends the answers of a member until ctx ends.
func (c *Client) keepAsking(ctx context.Context, m *member, answers chan<- probe) {
	for {
		// A connection that fails has its own, shorter limit, and a better error.
		limited, cancel := context.WithTimeout(ctx, 2*c.cfg.ConnectTimeout)
		p := c.ask(limited, m, true)
		cancel()
		if status.Code(p.err) == codes.DeadlineExceeded {
			p = probe{member: m, err: m.failed(errNoResponse)}
		}
		select {
		case answers <- p:
		case <-ctx.Done():
		}
		if !wait.Sleep(ctx, headStart) {
			return
		}
	}
}

// chosen returns the current member, and chooses one for the first call.
func (c *Client) chosen(ctx context.Context) (*choice, error) {
	if current := c.current.Load(); current != nil {
		return current, nil
	}
	return c.choose(ctx, nil)
}

// choose replaces a choice that is in doubt, possibly by the same member. If no member is ready, it takes one that is
// up, since that can still tell what it knows itself.
func (c *Client) choose(ctx context.Context, doubted *choice) (*choice, error) {
	if c.choosing.Lock(ctx) != nil {
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	defer c.choosing.Unlock()
	if current := c.current.Load(); current != doubted {
		return current, nil // another call has chosen meanwhile
	}
	if err := c.renewLogin(ctx); err != nil {
		return nil, err
	}

	members := c.candidates()
	electionTimeout := electionTime
	if deadline, ok := ctx.Deadline(); ok {
		electionTimeout = min(electionTimeout, time.Until(deadline)/2)
	}
	if len(members) == 1 {
		electionTimeout = 0
	}
	results := c.race(ctx, members, electionTimeout)
	if ctx.Err() != nil {
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	best := slices.IndexFunc(results, func(p probe) bool { return p.err == nil })
	if best < 0 {
		best = slices.IndexFunc(results, func(p probe) bool { return p.up })
	}
	if best < 0 {
		return nil, c.noMember(results)
	}
	if best > 0 && c.cfg.Note != nil {
		now := results[best]
		c.cfg.Note(fmt.Sprintf("Using %s at %s instead: %v", cmp.Or(now.version.GetSite(), "the agent"), now.member.addr,
			c.Explain(results[0].err)))
	}
	return c.adopt(results[best]), nil
}

// adopt makes a member the current one. The caller holds c.choosing.
func (c *Client) adopt(p probe) *choice {
	c.learn(p)
	old := c.current.Load()
	now := &choice{probe: p}
	if old != nil && old.member == p.member {
		now.tenure = old.tenure
		now.end = old.end
		c.current.Store(now)
		return now
	}
	now.tenure, now.end = context.WithCancel(c.open)
	c.current.Store(now)
	if old == nil {
		c.monitoring.Go(c.monitor)
	} else {
		old.end()
	}
	return now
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
	for wait.Sleep(c.open, heartbeat) {
		if c.renewLogin(c.open) != nil {
			continue // the next call reports it
		}
		current := c.current.Load()
		ctx, cancel := context.WithTimeout(c.open, heartbeatTimeout)
		p := c.ask(ctx, current.member, false)
		cancel()
		c.learn(p)
		if cmp.Or(p.err, current.err) != nil && c.several() {
			_, _ = c.choose(c.open, current) // if none answers, the calls stay where they are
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

// several reports whether there is another member to turn to.
func (c *Client) several() bool { return len(c.candidates()) > 1 }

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

// learn replaces the learned addresses by those that a ready member has named.
func (c *Client) learn(p probe) {
	named := p.version.GetMemberAddresses()
	if c.cfg.Learn == nil || len(named) == 0 {
		return
	}
	// Behind a tunnel, the loopback addresses of another machine would lead to strangers here. Only TLS can tell.
	if c.cfg.plain() && p.member.addr.HostPort != p.version.GetFabricAddress() {
		return
	}
	named = named[:min(len(named), maxMembers)]
	c.setLearned(named)
	c.cfg.Learn(userconf.Members{Group: p.version.GetGroup(), Addresses: named})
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
		if err := c.add(addr); err == nil {
			c.learned = append(c.learned, addr)
		}
	}
}

// noMember returns the error for members of which none is up, with one line for each.
func (c *Client) noMember(results []probe) error {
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
