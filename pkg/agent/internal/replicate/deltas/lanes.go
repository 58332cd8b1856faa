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

// lanes schedules the jobs that make or apply deltas. It has one lane for short jobs and one for long jobs.
// Each lane runs one job at a time, which may use all cores. Waiting jobs with a higher priority go first.
//
// The cost of a job is nominal: it is the time that one ordinary core would need. lanes learns this machine's
// slowness, which is the real time that it takes for one second of nominal time.
type lanes struct {
	mu       sync.Mutex
	queues   [2][]*job // the first of each is running
	slowness float64   // 0: not known
}

// job is one computation that runs in a lane.
type job struct {
	priority   transferv1.Priority
	cost       time.Duration // nominal
	actualCost time.Duration // likewise, if the job knows better once it has run
	began      time.Time
	ready      chan struct{}
}

// queueFor returns the queue of the job's lane. The caller must hold l.mu.
func (l *lanes) queueFor(j *job) *[]*job { return &l.queues[min(j.cost/longJob, 1)] }

// positionOf returns the index of a job in a queue. For a job that is not in the queue, it returns the index
// at which the job would be inserted: before the waiting jobs of a lower priority, but never before the
// running job.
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

// run queues a job, waits for its turn, and then calls fn. It returns the error of fn, or an error if ctx ends
// while the job waits.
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

// updateQueue replaces the queue of the job's lane by the result of edit, which it calls with l.mu held. It
// then starts the first job of that queue, unless that is already running.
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

// currentSlowness returns the slowness, or 1 if it has not been measured. The caller must hold l.mu.
func (l *lanes) currentSlowness() float64 { return cmp.Or(l.slowness, 1) }

// timeUntilDone estimates the time until a job ends, including the jobs before it. The job need not be queued
// yet. A running job is expected to need at least another quarter of the time that it has run so far.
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

// decay moves a measured slowness above 1 back towards 1. Without that, no delta would seem worthwhile after a
// busy hour, so no job would run that could correct the measurement. It decays quickly, because each layer
// that is fetched whole in the meantime costs bytes on the link.
func (l *lanes) decay() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.slowness > 1 {
		l.slowness = math.Sqrt(l.slowness)
	}
}
