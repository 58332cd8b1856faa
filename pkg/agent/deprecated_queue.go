package agent

import (
	"context"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// releasedQueue is the type of the deprecated field Agent.Queue. It adds the methods and fields that the work
// queue had in earlier releases, so that programs which use them still compile. The agent itself does not use
// it.
type releasedQueue struct {
	*queue.Queue
	InLine func() int
}

func (q *releasedQueue) Done(k queue.Key, wait time.Duration)     { q.end(k, queue.Recovery, wait) }
func (q *releasedQueue) Postpone(k queue.Key, wait time.Duration) { q.end(k, queue.Timeout, wait) }
func (q *releasedQueue) AwaitPlace(k queue.Key)                   { q.Finish(k, queue.Result{Wait: queue.Permit}) }
func (q *releasedQueue) Unpark()                                  { q.Wake(queue.Link) }

func (q *releasedQueue) Working(ctx context.Context, _ queue.Key) context.Context { return ctx }

func (q *releasedQueue) Waiting() int { return q.Queue.Waiting(^queue.OlderTags) }

func (q *releasedQueue) Park(k queue.Key, until, imported time.Time) {
	q.Finish(k, queue.Result{Wait: queue.Link, After: 24 * time.Hour, Reopens: until, Imported: imported})
}

func (q *releasedQueue) end(k queue.Key, event queue.Event, wait time.Duration) {
	var r queue.Result
	if wait > 0 {
		r = queue.Result{Wait: event, After: wait, Failed: true}
	}
	q.Finish(k, r)
}
