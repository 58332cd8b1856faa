package agent

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// releasedQueue is the type of the deprecated field Agent.Queue. It adds the methods and fields that the work
// queue had in older versions, so that programs which use them still compile. The agent itself does not use
// it. A key in the queue names one ref.
type releasedQueue struct {
	*queue.Queue

	// InLine returns the number of keys that wait for older tags of their repository.
	InLine func() int
}

// Done ends the work on a key. If wait is positive, the attempt has failed, and the key is retried after that
// time, or sooner if Hurry is called.
func (q *releasedQueue) Done(k queue.Key, wait time.Duration) { q.end(k, queue.Recovery, wait) }

// Postpone is like Done, but hurrying the queue does not shorten the wait.
func (q *releasedQueue) Postpone(k queue.Key, wait time.Duration) { q.end(k, queue.Timeout, wait) }

// AwaitPlace ends the work on a key, which then waits for a permit to fetch content.
func (q *releasedQueue) AwaitPlace(k queue.Key) { q.Finish(k, queue.Result{Wait: queue.Permit}) }

// Unpark wakes the keys that wait for a link.
func (q *releasedQueue) Unpark() { q.Wake(queue.Link) }

// Working returns ctx unchanged.
func (q *releasedQueue) Working(ctx context.Context, _ queue.Key) context.Context { return ctx }

// Waiting returns the number of waiting keys, without the keys that InLine counts.
func (q *releasedQueue) Waiting() int { return q.Queue.Waiting(^queue.OlderTags) }

// Park ends the work on a key, which then waits up to a day for a link that a budget has stopped.
func (q *releasedQueue) Park(k queue.Key, until, imported time.Time) {
	q.Finish(k, queue.Result{Wait: queue.Link, After: 24 * time.Hour, Reopens: until, Imported: imported})
}

// end finishes an attempt. If wait is positive, the attempt counts as failed, and the key waits at most that
// long for event.
func (q *releasedQueue) end(k queue.Key, event queue.Event, wait time.Duration) {
	var result queue.Result
	if wait > 0 {
		result = queue.Result{Wait: event, After: wait, Failed: true}
	}
	q.Finish(k, result)
}
