package integration

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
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
				if got, _ := s.glance(ctx, ref); got == digest {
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

// in waits until the rollout is in a phase, with so many waves completed.
func (p *promotion) in(phase string, wave uint32) (got *catalogv1.Rollout) {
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
