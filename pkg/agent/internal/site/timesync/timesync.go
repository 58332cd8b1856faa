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
			maxPause := unansweredPause
			if len(readings) > 0 {
				maxPause = answeredPause
			}
			askedAt = time.Now()
			pause = min(2*pause+time.Second, maxPause)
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

// collectReadings asks the parents, the other members and some child groups for their time. It returns the
// readings that count, at most one for each site.
func (c *Checker) collectReadings(ctx context.Context) []clock.Reading {
	// The code below identifies an agent by its index in agents. The order is: parents at learned addresses,
	// parents at configured addresses, other members, and child groups.
	var agents []adminv1.AdminServiceClient
	above := c.Node.Above()
	for _, addr := range slices.Concat(above.Learned(), above.Configured(), c.Node.OtherAddresses()) {
		agents = append(agents, c.Router.Member(ctx, addr))
	}

	firstChildIndex := len(agents)
	// The catalog may lack some groups until the raft log has been replayed. Until then, assume that there are
	// groups below.
	hasNoGroupsBelow := c.Node.Replayed()
	for g := range c.Node.Catalog().Groups() {
		hasNoGroupsBelow = hasNoGroupsBelow && g.GetPath() == c.Config.Group
		next, ok := c.Node.Toward(g.GetPath())
		isChild := ok && next.Group == g.GetPath()
		if isChild && len(agents) < firstChildIndex+maxGroupsBelow {
			agents = append(agents, c.Router.Child(next.Group))
		}
	}

	// Ask all agents concurrently. An agent that does not answer leaves its reading empty.
	ctx, cancel := context.WithTimeout(peers.Forward(ctx), askTimeout)
	defer cancel()
	readings := make([]clock.Reading, len(agents))
	learnedCount := len(above.Learned())
	var askingLearned, askingOthers sync.WaitGroup
	for i, agent := range agents {
		asking := &askingOthers
		if i < learnedCount {
			asking = &askingLearned
		}
		asking.Go(func() {
			response, err := agent.Version(ctx, &adminv1.VersionRequest{})
			if err != nil || !response.GetNow().IsValid() {
				return
			}
			// An agent sets MachineTime only if it doubts its own clock, and has not learned the time from
			// another agent.
			readings[i] = clock.Reading{
				Site:    response.GetSite(),
				Time:    cmp.Or(response.GetMachineTime(), response.GetNow()).AsTime(),
				Doubted: response.GetMachineTime() != nil,
				Below:   i >= firstChildIndex,
			}
		})
	}

	// If a configured parent has answered, wait only briefly for the learned addresses.
	askingOthers.Wait()
	configuredReadings := readings[learnedCount : learnedCount+len(above.Configured())]
	if slices.ContainsFunc(configuredReadings, func(r clock.Reading) bool { return r.Site != "" }) {
		grace := time.AfterFunc(learnedGrace, cancel)
		defer grace.Stop()
	}
	askingLearned.Wait()

	return slices.DeleteFunc(oncePerSite(readings), func(r clock.Reading) bool {
		return !c.isEvidence(r, hasNoGroupsBelow)
	})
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
