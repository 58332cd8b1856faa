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

const (
	// longJob is the nominal processor time from which a job counts as long.
	longJob = 20 * time.Second

	// minMeasuredJob is the nominal processor time that a job must exceed to be used for measuring the slowness.
	minMeasuredJob = 200 * time.Millisecond
	// One measurement counts as at least minSlowness, and as at most maxSlownessJump times the current slowness.
	minSlowness     = 0.1
	maxSlownessJump = 8
)

// lanes schedules the jobs that make or apply deltas. It has one lane for short jobs and one for long jobs.
// Each lane runs one job at a time, which may use all cores. Waiting jobs with a higher priority go first.
//
// The cost of a job is nominal: it is the time that one ordinary core would need. lanes learns this machine's
// slowness: the real time of a job divided by its nominal time. For example, with a slowness of 2, a job that
// costs 10 seconds takes 20.
type lanes struct {
	mu       sync.Mutex
	queues   [2][]*job // the short jobs and the long jobs; the first job of each queue is running
	slowness float64   // 0 until it has been measured
}

// job is one computation that runs in a lane.
type job struct {
	priority transferv1.Priority
	cost     time.Duration // the estimated nominal processor time
	// actualCost is a better value for cost, which the job may set when it has run. Otherwise it is 0.
	actualCost time.Duration

	began time.Time     // zero while the job waits
	ready chan struct{} // closed when the job may start
}

// queueFor returns the queue of the job's lane. The caller must hold l.mu.
func (l *lanes) queueFor(j *job) *[]*job {
	if j.cost < longJob {
		return &l.queues[0]
	}
	return &l.queues[1]
}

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
	l.enqueue(j)
	defer func() { l.dequeue(j, err) }()

	select {
	case <-j.ready:
		return fn()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// measure updates the slowness from a job that has ended with the error err. The caller must hold l.mu.
func (l *lanes) measure(j *job, err error) {
	if j.began.IsZero() || j.cost <= minMeasuredJob {
		return
	}

	measured := time.Since(j.began).Seconds() / cmp.Or(j.actualCost, j.cost).Seconds()
	current := l.currentSlowness()
	if err != nil && measured <= current {
		return // a failed job has not done all its work, so it can't show that the machine is faster than assumed
	}

	// Limit the new value, and average it with the old one, so that one job has only a limited effect.
	measured = min(max(measured, minSlowness), maxSlownessJump*current)
	l.slowness = (current + measured) / 2
}

// enqueue adds a job to its lane, and starts it if the lane is free.
func (l *lanes) enqueue(j *job) {
	l.mu.Lock()
	defer l.mu.Unlock()

	queue := l.queueFor(j)
	*queue = slices.Insert(*queue, positionOf(*queue, j), j)
	startFirst(*queue)
}

// dequeue removes a job that has ended with the error err, and starts the next job of its lane.
func (l *lanes) dequeue(j *job, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.measure(j, err)
	queue := l.queueFor(j)
	*queue = slices.DeleteFunc(*queue, func(other *job) bool { return other == j })
	startFirst(*queue)
}

// startFirst starts the first job of a queue, unless it is already running. The caller must hold lanes.mu.
func startFirst(queue []*job) {
	if len(queue) > 0 && queue[0].began.IsZero() {
		queue[0].began = time.Now()
		close(queue[0].ready)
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
	ahead := slices.Clone(queue[:positionOf(queue, j)])
	for _, queued := range append(ahead, j) {
		remaining := time.Duration(float64(queued.cost) * l.currentSlowness())
		if !queued.began.IsZero() {
			remaining = max(remaining-time.Since(queued.began), time.Since(queued.began)/4)
		}
		sum += remaining
	}
	return sum
}

// decay moves a measured slowness above 1 back towards 1. Without it, no delta would seem worthwhile after a
// busy hour. No job would then run, so nothing would correct the measurement. The square root makes the decay
// quick, because each layer that is fetched whole in the meantime costs bytes on the link.
func (l *lanes) decay() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.slowness > 1 {
		l.slowness = math.Sqrt(l.slowness)
	}
}
