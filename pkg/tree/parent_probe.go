package tree

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// prober probes the addresses of the parent, or of the fallback parent: a group higher up, which is used while
// the parent is down. A probe asks the agent at one address for its group and its leader. The probes run in the
// background, so that a silent address does not delay the others. Only one goroutine may use a prober.
//
// An address is either configured (it is in the configuration file) or learned (another agent has reported it).
// Configured addresses are preferred.
type prober struct {
	client *attachClient
	// role selects the group that is probed: the parent or the fallback parent.
	role known.Role

	// ctx ends when stop is called.
	ctx    context.Context
	cancel context.CancelFunc
	probes sync.WaitGroup

	// pending has the addresses whose result has not been received yet. The code that receives from results
	// must delete the address.
	pending map[string]bool
	results chan probeResult
}

// probeResult is the result of probing one address.
type probeResult struct {
	addr string
	// answered is set if an agent of the expected group has answered.
	answered bool
	// leaderAddr is the fabric address of that agent's leader. It is empty if the agent has no leader.
	leaderAddr string
}

// namesLeader reports whether an agent of the expected group has answered, and has a leader.
func (r probeResult) namesLeader() bool { return r.leaderAddr != "" }

// newProber returns a prober for the group with a role. The caller must call stop.
func (a *attachClient) newProber(ctx context.Context, role known.Role) *prober {
	p := &prober{
		client:  a,
		role:    role,
		pending: map[string]bool{},
		results: make(chan probeResult),
	}
	p.ctx, p.cancel = context.WithCancel(ctx)
	return p
}

// stop cancels the probes and waits until they have ended.
func (p *prober) stop() {
	p.cancel()
	p.probes.Wait()
}

// discardResults drops the results that are ready. It is called when a stream has ended, because results from
// before that stream are out of date.
func (p *prober) discardResults() {
	for {
		select {
		case r := <-p.results:
			delete(p.pending, r.addr)
		default:
			return
		}
	}
}

// startProbes starts a probe of each address that has no pending probe. It skips the address except, which may be
// empty.
func (p *prober) startProbes(addrs known.Addresses, except string) {
	for _, addr := range slices.Concat(addrs.Configured, addrs.Learned) {
		if p.pending[addr] || addr == except {
			continue
		}

		p.pending[addr] = true
		p.probes.Go(func() {
			result := p.probe(addr, addrs)
			select {
			case p.results <- result:
			case <-p.ctx.Done():
			}
		})
	}
}

// probe asks the agent at addr, which is one of addrs, for its group and its leader.
func (p *prober) probe(addr string, addrs known.Addresses) probeResult {
	cfg := &p.client.leader.node.cfg
	answer := p.client.identify(p.ctx, addr, cfg.Timeouts.Silence)

	// Only a group above this one can be its parent. A missing answer has no group, so it fails this test too.
	if !grouppath.Below(cfg.Group, answer.GetGroup()) {
		return probeResult{addr: addr}
	}
	// A learned address may belong to a machine of another group by now.
	isLearned := !slices.Contains(addrs.Configured, addr)
	if isLearned && answer.GetGroup() != addrs.Group {
		return probeResult{addr: addr}
	}
	return probeResult{addr: addr, answered: true, leaderAddr: answer.GetRoot()}
}

// attach makes one attempt to attach to the probed group, and returns when the stream has ended or the attempt
// has failed. If there are no learned addresses, it tries the configured ones in turn, beginning at the index
// first. Otherwise it first probes all addresses to choose among them.
func (p *prober) attach(first int) attachAttempt {
	addrs := p.client.leader.node.known.Addresses(p.role)
	fallback := p.role == known.Fallback

	// Go straight to the group's own headquarters if it has just answered, while the group was attached to
	// another one. Swap clears the address, so it is used at most once.
	if own := p.client.preferredAddr.Swap(nil); own != nil && !fallback {
		return p.client.attachToAny(p.ctx, []string{*own}, 0 /* first */, false /* fallback */)
	}

	if len(addrs.Learned) == 0 {
		return p.client.attachToAny(p.ctx, addrs.Configured, first, fallback)
	}
	return p.client.attachToAny(p.ctx, p.probeForCandidates(addrs), 0 /* first */, fallback)
}

// probeForCandidates probes all addresses, and returns the addresses to try in one attempt. addrs must have a
// learned address.
func (p *prober) probeForCandidates(addrs known.Addresses) []string {
	p.startProbes(addrs, "" /* except */)
	answered := p.collectAnswers(addrs.Configured)

	if len(answered) > 0 {
		// There may still be no candidate, if the answer is from an earlier probe of an address that is no
		// longer listed.
		if candidates := p.responsiveAddresses(addrs, answered); len(candidates) > 0 {
			return candidates
		}
	}

	// The probes have found nothing. Try an address anyway, so that the attempt's error explains what is wrong.
	if len(addrs.Configured) > 0 {
		return addrs.Configured
	}
	return addrs.Learned[:1]
}

// responsiveAddresses returns the configured addresses whose probe has ended, even with a failure, followed by
// the learned addresses that have answered.
func (p *prober) responsiveAddresses(addrs known.Addresses, answered map[string]bool) []string {
	var out []string
	for _, addr := range addrs.Configured {
		if !p.pending[addr] {
			out = append(out, addr)
		}
	}
	for _, addr := range addrs.Learned {
		if answered[addr] {
			out = append(out, addr)
		}
	}
	return out
}

// collectAnswers waits up to Timeouts.Stream for the results of the probes, and returns the addresses that
// have answered. It returns earlier when no better route to a leader can be expected. A result that arrives
// later counts for the next attempt.
func (p *prober) collectAnswers(configured []string) map[string]bool {
	answered := map[string]bool{}
	learnedNamesLeader := false
	timeout := time.After(p.client.leader.node.cfg.Timeouts.Stream)

	for len(p.pending) > 0 {
		select {
		case <-p.ctx.Done():
			return answered
		case <-timeout:
			return answered
		case r := <-p.results:
			delete(p.pending, r.addr)
			if r.answered {
				answered[r.addr] = true
			}

			if r.namesLeader() {
				// A configured address that names a leader is the best route.
				if slices.Contains(configured, r.addr) {
					return answered
				}
				learnedNamesLeader = true
			}
			// A learned address is good enough once no configured address can still answer.
			if learnedNamesLeader && !p.isAnyPending(configured) {
				return answered
			}
		}
	}
	return answered
}

// isAnyPending reports whether the probe of one of addrs has no result yet.
func (p *prober) isAnyPending(addrs []string) bool {
	return slices.ContainsFunc(addrs, func(addr string) bool { return p.pending[addr] })
}

// watchForParent runs beside a stream to a fallback parent. It probes the real parent at intervals, and ends
// the stream when a member there names a leader again.
func (a *attachClient) watchForParent(stream *liveStream) {
	p := a.newProber(stream.ctx, known.Parent)
	defer p.stop()
	tick := time.NewTicker(a.leader.node.cfg.Timeouts.Probe)
	defer tick.Stop()

	for {
		select {
		case <-stream.ctx.Done():
			return
		case <-tick.C:
			p.startProbes(a.leader.node.known.Addresses(known.Parent), "" /* except */)
		case r := <-p.results:
			delete(p.pending, r.addr)
			if r.namesLeader() {
				stream.cancel(fmt.Errorf("%w: a parent is back", errAttachAgain))
			}
		}
	}
}

// watchForNextLeader ends a silent stream as soon as another member of the parent group names a new leader.
// leader is the site that serves the stream. Silence alone ends a stream only much later, because it may come
// from a slow link.
func (a *attachClient) watchForNextLeader(stream *liveStream, routes *parentRoutes, leader string) {
	timeouts := a.leader.node.cfg.Timeouts
	p := a.newProber(stream.ctx, known.Parent)
	defer p.stop()
	tick := time.NewTicker(timeouts.Stream)
	defer tick.Stop()

	for {
		select {
		case <-stream.ctx.Done():
			return
		case <-tick.C:
			maxSilence := max(timeouts.memberSilence(), a.overdueAfter())
			if stream.silentFor() >= maxSilence {
				// Ask all members except the one at the other end of the silent stream.
				p.startProbes(a.leader.node.known.Addresses(known.Parent), routes.gateway.Addr)
			}
		case r := <-p.results:
			delete(p.pending, r.addr)
			if r.namesLeader() && r.leaderAddr != routes.advertisedAddr(leader) {
				stream.cancel(fmt.Errorf("%s is silent, and the root is at %s now", leader,
					message.Shorten(r.leaderAddr)))
			}
		}
	}
}
