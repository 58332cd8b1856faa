// This file has helpers that start, steer and watch rollouts.

package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// promotion observes a rollout from outside: it polls the registries, and asks any member of headquarters
// that answers.
type promotion struct {
	t       *testing.T
	hq      []*site
	clients []adminv1.AdminServiceClient // of hq, once ask has needed them
	id      string
	mu      sync.Mutex
	first   map[string]time.Time // by site: when the release was first seen there
}

// watch polls the registries of sites until the test ends.
func (p *promotion) watch(ref, digest string, sites map[string]*site) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for name, s := range sites {
		wg.Go(func() {
			for ctx.Err() == nil {
				if got, _ := s.servedDigest(ctx, ref); got == digest {
					p.mu.Lock()
					if p.first[name].IsZero() {
						p.first[name] = time.Now()
					}
					p.mu.Unlock()
				}
				select {
				case <-ctx.Done():
				case <-time.After(50 * time.Millisecond):
				}
			}
		})
	}
	p.t.Cleanup(func() { cancel(); wg.Wait() })
}

func (p *promotion) released() map[string]bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := map[string]bool{}
	for name := range p.first {
		out[name] = true
	}
	return out
}

// ask sends a request to one member after the other until one answers.
func (p *promotion) ask(what string, question func(context.Context, adminv1.AdminServiceClient) error) {
	p.t.Helper()
	if p.clients == nil {
		for _, s := range p.hq {
			p.clients = append(p.clients, s.admin())
		}
	}
	within(p.t, 90*time.Second, what, func() error {
		var all error
		for _, c := range p.clients {
			ctx, cancel := context.WithTimeout(p.t.Context(), 10*time.Second)
			err := question(ctx, c)
			cancel()
			if err == nil {
				return nil
			}
			all = errors.Join(all, err)
		}
		return all
	})
}

// waitPhase waits until the rollout is in a phase, with so many waves completed.
func (p *promotion) waitPhase(phase string, wave uint32) (got *catalogv1.Rollout) {
	p.t.Helper()
	p.ask(fmt.Sprintf("wave %d: %s", wave, phase), func(ctx context.Context, c adminv1.AdminServiceClient) error {
		r, _ := rollout(ctx, c, p.id)
		if r.GetPhase() != phase || r.GetWave() != wave {
			return fmt.Errorf("it is %s in wave %d: %s %v", r.GetPhase(), r.GetWave(), r.GetReason(), r.GetGroups())
		}
		got = r
		return nil
	})
	return got
}

// killRoot kills headquarters' root and starts it again.
func (p *promotion) killRoot() {
	p.t.Helper()
	var root string
	p.ask("a root", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		stream, err := c.Tree(ctx, &adminv1.TreeRequest{Group: "hq"})
		if err != nil {
			return err
		}
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, g := range m.GetGroups() {
			if g.GetGroup() == "hq" && g.GetRoot() != "" {
				root = g.GetRoot()
				return nil
			}
		}
		return errors.New("none is told")
	})
	for _, s := range p.hq {
		if s.name == root {
			s.kill()
			s.start()
		}
	}
}

// setStagedPolicy sets a policy that delivers new pushes below prod/ as content without tags.
func (p *promotion) setStagedPolicy(more ...*catalogv1.Policy) {
	p.t.Helper()
	p.ask("policies", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		_, err := c.SetPolicies(ctx, &adminv1.SetPoliciesRequest{Policies: append([]*catalogv1.Policy{{Name: "releases", Repositories: []string{"prod/**"}, Delivery: "staged"}}, more...)})
		return err
	})
}

// begin starts a rollout. It tries again if it gets no response. It also does so if a ref names a digest that
// was just pushed and is not published yet.
func (p *promotion) begin(plan, as string, refs ...string) {
	p.t.Helper()
	p.ask("the start", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		got, err := c.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: refs, As: as, Plan: []byte(plan), PlanName: "plan.yaml"})
		if p.id = got.GetRollout().GetId(); status.Code(err) != codes.FailedPrecondition {
			return err
		}
		stream, lerr := c.Rollouts(ctx, &adminv1.RolloutsRequest{})
		if lerr != nil {
			return lerr
		}
		list, lerr := stream.Recv()
		if lerr != nil {
			return lerr
		}
		for _, r := range list.GetRollouts() {
			if it := r.GetItems()[0]; strings.HasPrefix(refs[0]+"@", it.GetRepository()+":"+it.GetTag()+"@") && r.GetEnded() == nil {
				p.id = r.GetId()
				return nil
			}
		}
		return err
	})
}

// steer sends a user's command, until it gets a response. A command that was already carried out is not an
// error.
func (p *promotion) steer(verb string) {
	p.t.Helper()
	p.ask(verb, func(ctx context.Context, c adminv1.AdminServiceClient) error {
		_, err := c.SteerRollout(ctx, &adminv1.SteerRolloutRequest{Id: p.id, Verb: verb, Reason: "by the test"})
		if verb == "approve" && status.Code(err) == codes.InvalidArgument && strings.Contains(err.Error(), "waits for no approval") {
			return nil // an earlier request did it
		}
		return err
	})
}

// waitGroupPhase waits until a group is in a phase, for a reason that contains the given words.
func (p *promotion) waitGroupPhase(group, phase string, words ...string) {
	p.t.Helper()
	p.ask(group+" is "+phase, func(ctx context.Context, c adminv1.AdminServiceClient) error {
		r, _ := rollout(ctx, c, p.id)
		for _, g := range r.GetGroups() {
			if g.GetGroup() == group {
				if g.GetPhase() != phase {
					return fmt.Errorf("%v; the rollout is %s: %s", g, r.GetPhase(), r.GetReason())
				}
				return checkContains(g.GetReason(), words...)
			}
		}
		return fmt.Errorf("it is not in %v", r.GetGroups())
	})
}

// requireNeverServed fails the test if one of these sites was seen to show the release. Their waves have not started.
func (p *promotion) requireNeverServed(names ...string) {
	p.t.Helper()
	released := p.released()
	for _, n := range names {
		if released[n] {
			p.t.Errorf("%s has shown the release", n)
		}
	}
}

// watchOrder asks all members of headquarters for the rollout until the test ends. It fails the test if a member
// ever reports two open waves, or a released group in a wave that is not open.
func (p *promotion) watchOrder() {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	asked := make([]int, len(p.hq))
	for i, s := range p.hq {
		c, id := s.admin(), p.id
		wg.Go(func() {
			for ctx.Err() == nil {
				r, _ := rollout(ctx, c, id)
				if r != nil {
					asked[i]++
					if err := wavesInOrder(r); err != nil {
						p.t.Errorf("%s says: %v", s.name, err)
						return
					}
				}
				select {
				case <-ctx.Done():
				case <-time.After(50 * time.Millisecond):
				}
			}
		})
	}
	p.t.Cleanup(func() {
		cancel()
		wg.Wait()
		if slices.Max(asked) < 20 {
			p.t.Errorf("the members answered %v times: too seldom to have seen anything", asked)
		}
	})
}

// waitGroupJoined waits until a rollout has taken in a group.
func (p *promotion) waitGroupJoined(group string) {
	p.t.Helper()
	p.ask(group+" is taken in", func(ctx context.Context, c adminv1.AdminServiceClient) error {
		r, _ := rollout(ctx, c, p.id)
		for _, g := range r.GetGroups() {
			if g.GetGroup() == group {
				return nil
			}
		}
		return fmt.Errorf("it is not in %v", r.GetGroups())
	})
}

func promotionAt(t *testing.T, hq ...*site) *promotion {
	return &promotion{t: t, hq: hq, first: map[string]time.Time{}}
}

// planOf returns a plan with these waves, each a line of YAML.
func planOf(waves ...string) string {
	return "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: plan}\nspec:\n  waves:\n  - " + strings.Join(waves, "\n  - ") + "\n"
}

// shownRollout has those parts of the document of `rollout show` that tests read.
type shownRollout struct {
	Phase, Reason string
	Waves         []struct {
		Name, Phase, Reason string
		Groups              []struct{ Group, Phase, Reason string }
		Gates               []struct {
			When, Kind, Result, URL, Detail string
			Attempts                        int
			TookSeconds, WaitedSeconds      float64
		}
		SoakedSeconds float64
	}
	Sites []struct{ Site, Ref, State, Digest string }
	Steps []struct{ Actor, Text string }
}

// tally counts what is written to one end of a trunk.
type tally struct {
	io.Writer
	n *atomic.Int64
}

func (t tally) Write(b []byte) (int, error) {
	n, err := t.Writer.Write(b)
	t.n.Add(int64(n))
	return n, err
}

// rollout returns one rollout; nil: it can't be read now.
func rollout(ctx context.Context, c adminv1.AdminServiceClient, id string) (*catalogv1.Rollout, []*adminv1.RolloutSite) {
	stream, err := c.Rollouts(ctx, &adminv1.RolloutsRequest{Id: id})
	if err != nil {
		return nil, nil
	}
	m, err := stream.Recv()
	if err != nil || len(m.GetRollouts()) != 1 {
		return nil, nil
	}
	return m.GetRollouts()[0], m.GetSites()
}

// wavesInOrder returns an error if a rollout's waves or groups are out of order.
func wavesInOrder(r *catalogv1.Rollout) error {
	var open []string
	for _, w := range r.GetWaves() {
		if w.GetOpened() != nil && w.GetClosed() == nil {
			open = append(open, w.GetName())
		}
	}
	if len(open) > 1 {
		return fmt.Errorf("open are %v", open)
	}
	for _, g := range r.GetGroups() {
		w := r.GetWaves()[g.GetWave()]
		switch {
		case g.GetReleased() == nil:
		case w.GetOpened() == nil:
			return fmt.Errorf("%s was released, and wave %s has not opened", g.GetGroup(), w.GetName())
		case g.GetReleased().AsTime().Before(w.GetOpened().AsTime()):
			return fmt.Errorf("%s was released at %v, and wave %s opened at %v", g.GetGroup(), g.GetReleased().AsTime(), w.GetName(), w.GetOpened().AsTime())
		}
	}
	return nil
}
