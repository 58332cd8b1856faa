package deltas

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// longJob is the nominal processor time from which a job is long.
const longJob = 20 * time.Second

// lanes lets one short and one long job compute at a time, each on all cores. Higher priorities go first. It learns how
// long this machine takes for a second of nominal processor time.
type lanes struct {
	mu       sync.Mutex
	queues   [2][]*job // the first of each is running
	slowness float64   // 0: not known
}

type job struct {
	priority   transferv1.Priority
	cost       time.Duration // nominal
	actualCost time.Duration // likewise, if the job knows better once it has run
	began      time.Time
	ready      chan struct{}
}

func (l *lanes) queueFor(j *job) *[]*job { return &l.queues[min(j.cost/longJob, 1)] }

// positionOf returns where a job is in its queue, or where it would go.
func positionOf(queue []*job, j *job) int {
	if i := slices.Index(queue, j); i >= 0 {
		return i
	}
	i := len(queue)
	for i > 1 && queue[i-1].priority < j.priority {
		i--
	}
	return i
}

// run calls fn when it is the turn of a job.
func (l *lanes) run(ctx context.Context, j *job, fn func() error) (err error) {
	j.ready = make(chan struct{})
	l.updateQueue(j, func(queue []*job) []*job { return slices.Insert(queue, positionOf(queue, j), j) })
	defer l.updateQueue(j, func(queue []*job) []*job {
		took := time.Since(j.began).Seconds() / cmp.Or(j.actualCost, j.cost).Seconds()
		if !j.began.IsZero() && j.cost > 200*time.Millisecond && (err == nil || took > l.currentSlowness()) {
			l.slowness = (l.currentSlowness() + min(max(took, 0.1), 8*l.currentSlowness())) / 2
		}
		return slices.DeleteFunc(queue, func(other *job) bool { return other == j })
	})
	select {
	case <-j.ready:
		return fn()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// updateQueue edits the queue of a job, and starts the first one in it.
func (l *lanes) updateQueue(j *job, edit func([]*job) []*job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	queue := l.queueFor(j)
	*queue = edit(*queue)
	if len(*queue) > 0 && (*queue)[0].began.IsZero() {
		(*queue)[0].began = time.Now()
		close((*queue)[0].ready)
	}
}

func (l *lanes) currentSlowness() float64 { return cmp.Or(l.slowness, 1) }

// timeUntilDone estimates the time until a job ends, including the jobs before it. A running job is expected to need at
// least another quarter of the time that it has run.
func (l *lanes) timeUntilDone(j *job) (sum time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	queue := *l.queueFor(j)
	for _, queued := range append(slices.Clone(queue[:positionOf(queue, j)]), j) {
		remaining := time.Duration(float64(queued.cost) * l.currentSlowness())
		if !queued.began.IsZero() {
			remaining = max(remaining-time.Since(queued.began), time.Since(queued.began)/4)
		}
		sum += remaining
	}
	return sum
}

// decay moves the measured slowness back towards 1. Otherwise, after a busy hour, no delta would seem to pay,
// and no job would run that could correct the measurement. It does so quickly, since each layer costs bytes meanwhile.
func (l *lanes) decay() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.slowness > 1 {
		l.slowness = math.Sqrt(l.slowness)
	}
}
