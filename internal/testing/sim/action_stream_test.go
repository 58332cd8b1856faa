package sim

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// actionStream draws workloads and faults second by second, for a part of a run whose length and machines are not known in
// advance.
type actionStream struct {
	// clients is the handle of the actions that need headquarters.
	clients     *sim
	interrupted chan struct{}

	paused, stopped atomic.Bool

	// mu keeps an action from beginning during interrupt.
	mu            sync.Mutex
	isInterrupted bool
	// ordering has the actions that need headquarters. running has the others, and the drawing itself.
	ordering, running sync.WaitGroup
}

// streamPatience is how long an action of a stream waits for its locks and its image.
const streamPatience = 3 * time.Second

// startStream draws about half of the kinds of actions, at their usual rates. It draws all those of a verifier.
func (s *sim) startStream(r *rand.Rand) *actionStream {
	x := &actionStream{interrupted: make(chan struct{})}
	x.clients = &sim{runState: s.runState, interrupted: x.interrupted}
	kinds := filter(actions, func(kind) bool { return r.IntN(2) == 0 })

	number := len(s.schedule)
	drawSecond := func(r *rand.Rand, kinds []kind) {
		for _, row := range kinds {
			if r.IntN(3600) >= row.perHour {
				continue
			}

			// The length of a pause depends on the earlier actions. So an action takes its number and its generator
			// during a pause, too. Otherwise -sim.skip would change all later ones.
			details := rand.New(rand.NewPCG(r.Uint64(), 0))
			if !x.paused.Load() {
				x.begin(s, number, row, details)
			}
			number++
		}
	}

	x.running.Go(func() {
		for ; !x.stopped.Load(); s.sleep(time.Second) {
			drawSecond(r, kinds)
			if s.verifier != nil {
				drawSecond(s.verifier.badDayDraws, verifierWorkloads)
			}
		}
	})
	s.background.Go(func() {
		x.running.Wait()
		x.ordering.Wait()
	})
	return x
}

func (x *actionStream) begin(s *sim, number int, row kind, r *rand.Rand) {
	x.mu.Lock()
	defer x.mu.Unlock()
	group := &x.running
	if row.needs == needsHeadquarters {
		if x.isInterrupted {
			return
		}
		s, group = x.clients, &x.ordering
	}
	var a action
	s.locked(func() { a = row.draw(s, r) })
	a.kind = row.name
	group.Go(func() { s.perform(number, a, time.Now().Add(streamPatience)) })
}

// interrupt ends the actions that need headquarters, wherever they are. The others continue, and more of them begin.
func (x *actionStream) interrupt() {
	x.mu.Lock()
	x.isInterrupted = true
	x.mu.Unlock()
	close(x.interrupted)
	x.ordering.Wait()
}

// stop returns when the last action has ended.
func (x *actionStream) stop() {
	x.stopped.Store(true)
	x.running.Wait()
}
