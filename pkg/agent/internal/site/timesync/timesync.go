// Package timesync checks the clock of this machine against other agents. It stores the time for the next
// start. While package clock doubts the machine's clock, for example after a jump, this package asks other
// agents for their time. It chooses the agents whose readings count, and package clock evaluates those
// readings. A clock that is not in doubt causes no network traffic.
package timesync

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/clock"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// saveEvery is how often the time is stored. It is well below clock.Tolerance, so that a quick restart
	// after a crash does not put the clock in doubt.
	saveEvery = time.Minute
	// The pause between two rounds of requests doubles up to a limit. The limit is unansweredPause while no agent
	// answers, and answeredPause otherwise.
	unansweredPause = 10 * time.Second
	answeredPause   = 10 * time.Minute
	// askTimeout is the timeout for one round of requests.
	askTimeout = 20 * time.Second
	// A "learned" address of a parent is one that is not in this agent's configuration. It may be a private
	// address that can't be reached from here. So once a parent has answered at a configured address, a round
	// waits only learnedGrace for the learned ones.
	learnedGrace = time.Second
	// maxGroupsBelow is the maximum number of child groups that are asked.
	maxGroupsBelow = 5
)

// Checker stores and checks the time of one agent.
type Checker struct {
	Config *config.Config
	Clock  *clock.Clock
	Node   *member.Member
	Router *route.Router
	// Changed is called when a doubt about the clock has begun, changed or ended.
	Changed func()
	Logger  *slog.Logger
}

// Run stores the time regularly, and asks other agents for their time while the clock is in doubt. It returns
// when ctx ends.
func (c *Checker) Run(ctx context.Context) {
	defer c.save()

	var lastDoubt *clock.Doubt
	var savedAt, askedAt time.Time
	var pause time.Duration
	for {
		if c.Clock.Doubt() != nil && time.Since(askedAt) >= pause {
			readings := c.collectReadings(ctx)
			c.Clock.Compare(readings...)
			askedAt = time.Now()
			pause = nextPause(pause, len(readings) > 0)
		}

		// If the doubt has begun, changed or ended, store the time now, and ask again without a pause.
		if doubt := c.Clock.Doubt(); doubt != lastDoubt {
			lastDoubt = doubt
			pause = 0
			savedAt = time.Time{}
			c.logDoubt(doubt)
			c.Changed()
		}

		if time.Since(savedAt) >= saveEvery {
			savedAt = time.Now()
			c.save()
		}
		if !wait.Sleep(ctx, time.Second) {
			return
		}
	}
}

// nextPause returns the pause before the next round of requests, given the pause before the last round.
func nextPause(last time.Duration, wasAnswered bool) time.Duration {
	limit := unansweredPause
	if wasAnswered {
		limit = answeredPause
	}
	return min(2*last+time.Second, limit)
}

func (c *Checker) save() {
	// Other parts of the agent report a failing disk, so a debug message is enough.
	if err := c.Clock.Save(); err != nil {
		c.Logger.Debug("the time was not stored", "error", err)
	}
}

func (c *Checker) logDoubt(doubt *clock.Doubt) {
	if doubt == nil {
		c.Logger.Info("the clock of this machine is believed again")
		return
	}
	condition := causes.Clock(c.Config.Site, doubt)
	c.Logger.Warn("the clock of this machine is not believed, so nothing expires here",
		"reason", condition.GetSummary(), "to_do", condition.GetMend())
}

// relation describes how another agent is related to this one.
type relation int

const (
	learnedParent relation = iota
	configuredParent
	otherMember
	childGroup
)

// request asks one agent for its time.
type request struct {
	agent    adminv1.AdminServiceClient
	relation relation
	// reading is the agent's answer. It stays empty if the agent does not answer.
	reading clock.Reading
}

// collectReadings asks the parents, the other members and some child groups for their time. It returns the
// readings that count, at most one for each site.
func (c *Checker) collectReadings(ctx context.Context) []clock.Reading {
	requests := c.requestsToParentsAndMembers(ctx)
	toChildren, hasNoGroupsBelow := c.requestsToChildren()
	requests = append(requests, toChildren...)
	sendAll(ctx, requests)

	var readings []clock.Reading
	for _, req := range requests {
		readings = append(readings, req.reading)
	}
	return slices.DeleteFunc(oncePerSite(readings), func(r clock.Reading) bool {
		return !c.isEvidence(r, hasNoGroupsBelow)
	})
}

// requestsToParentsAndMembers returns a request for each address of a parent or of another member.
func (c *Checker) requestsToParentsAndMembers(ctx context.Context) []*request {
	parents := c.Node.Above()
	members := c.Node.OtherAddresses()

	var requests []*request
	for _, addr := range parents.Learned() {
		requests = append(requests, &request{agent: c.Router.Member(ctx, addr), relation: learnedParent})
	}
	for _, addr := range parents.Configured() {
		requests = append(requests, &request{agent: c.Router.Member(ctx, addr), relation: configuredParent})
	}
	for _, addr := range members {
		requests = append(requests, &request{agent: c.Router.Member(ctx, addr), relation: otherMember})
	}
	return requests
}

// requestsToChildren returns requests for up to maxGroupsBelow groups that are attached directly to this agent.
// It also reports whether it is certain that there are no groups below this one, attached or not.
func (c *Checker) requestsToChildren() (requests []*request, hasNoGroupsBelow bool) {
	// The catalog may lack some groups until the raft log has been replayed. Until then, assume that there are
	// groups below.
	hasNoGroupsBelow = c.Node.Replayed()
	for g := range c.Node.Catalog().Groups() {
		if g.GetPath() != c.Config.Group {
			hasNoGroupsBelow = false
		}

		nextHop, ok := c.Node.Toward(g.GetPath())
		isChild := ok && nextHop.Group == g.GetPath()
		if isChild && len(requests) < maxGroupsBelow {
			requests = append(requests, &request{agent: c.Router.Child(nextHop.Group), relation: childGroup})
		}
	}
	return requests, hasNoGroupsBelow
}

// sendAll sends the requests concurrently, and waits until all have ended.
func sendAll(ctx context.Context, requests []*request) {
	ctx, cancel := context.WithTimeout(peers.Forward(ctx), askTimeout)
	defer cancel()

	var learned, others sync.WaitGroup
	for _, req := range requests {
		if req.relation == learnedParent {
			learned.Go(func() { req.send(ctx) })
		} else {
			others.Go(func() { req.send(ctx) })
		}
	}
	others.Wait()

	// If a configured parent has answered, wait only briefly for the learned addresses.
	isAnsweredByConfigured := func(req *request) bool { return req.relation == configuredParent && req.reading.Site != "" }
	if slices.ContainsFunc(requests, isAnsweredByConfigured) {
		grace := time.AfterFunc(learnedGrace, cancel)
		defer grace.Stop()
	}
	learned.Wait()
}

// send asks the agent for its time, and stores the answer in r.reading.
func (r *request) send(ctx context.Context) {
	response, err := r.agent.Version(ctx, &adminv1.VersionRequest{})
	if err != nil || !response.GetNow().IsValid() {
		return
	}

	// An agent sets MachineTime only if it doubts its own clock, and has not learned the time from another agent.
	r.reading = clock.Reading{
		Site:    response.GetSite(),
		Time:    cmp.Or(response.GetMachineTime(), response.GetNow()).AsTime(),
		Doubted: response.GetMachineTime() != nil,
		Below:   r.relation == childGroup,
	}
}

// isEvidence reports whether a reading is evidence of the true time.
func (c *Checker) isEvidence(r clock.Reading, hasNoGroupsBelow bool) bool {
	if r.Site == "" {
		return false // the agent did not answer
	}
	if !r.Doubted {
		return true
	}

	// The other clock is in doubt, too. Machines at one location, or in one province, often have the same wrong
	// time, so only headquarters uses such readings.
	if !c.Config.Headquarters() {
		return false
	}
	// Headquarters relies on the groups below it. Its other members count only if there are no such groups.
	return r.Below || hasNoGroupsBelow
}

// oncePerSite keeps only the first reading of each site, since a site may answer at two addresses.
func oncePerSite(readings []clock.Reading) (out []clock.Reading) {
	for _, r := range readings {
		if !slices.ContainsFunc(out, func(other clock.Reading) bool { return other.Site == r.Site }) {
			out = append(out, r)
		}
	}
	return out
}
