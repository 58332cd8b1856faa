package queue

import (
	"context"
	"math/bits"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// places is how many deliveries of one priority fetch at once, by their missing bytes: up to 1 MiB, 8 MiB, 64 MiB,
// 512 MiB, 4 GiB, and more. It takes many small images to fill a link, and few large ones.
var places = [...]int{32, 16, 8, 8, 8, 8}

// sizeOf returns the size of the line for so many missing bytes.
func sizeOf(bytes int64) int {
	mebibytes := uint64(max(bytes-1, 0) >> 20)
	return min(1+(bits.Len64(mebibytes)+2)/3, len(places))
}

// claimKey has the function in a context that answers ClaimPlace.
type claimKey struct{}

type claim func(transferv1.Priority, int64) bool

// ClaimPlace reports whether the caller may wait for the link, to fetch so many bytes. A worker exchanges itself for a
// place among the fetching deliveries. If none is free, its work must end, and continues after AwaitPlace.
func ClaimPlace(ctx context.Context, p transferv1.Priority, bytes int64) bool {
	c, ok := ctx.Value(claimKey{}).(claim)
	return !ok || c(p, bytes)
}

// WithoutLink returns a context in which ClaimPlace fails.
func WithoutLink(ctx context.Context) context.Context {
	return context.WithValue(ctx, claimKey{}, claim(func(transferv1.Priority, int64) bool { return false }))
}

// Working returns the context for the worker that has k.
func (q *Queue) Working(ctx context.Context, k Key) context.Context {
	return context.WithValue(ctx, claimKey{}, claim(func(p transferv1.Priority, bytes int64) bool {
		return q.claim(k, line{priority: p, size: sizeOf(bytes)})
	}))
}

func (q *Queue) claim(k Key, l line) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	e, active := q.active[k]
	if !active || e.line.size >= l.size {
		return true
	}
	free := q.lines.hasRoom(l) && q.lines.hasRoomFor(l, k.Repository)
	if e.wants = l; free {
		q.lines.leave(e)
		e.line = l
		q.lines.count(e, 1)
		q.signal()
	}
	q.active[k] = e
	return free
}

// AwaitPlace returns k after ClaimPlace has failed. It is processed again when a place is free, and then has that
// place. This is neither a failure nor a success.
func (q *Queue) AwaitPlace(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	e := q.release(k)
	again, added := q.again[k]
	delete(q.again, k)
	if q.stopped {
		return
	}
	e.why = Prompted
	q.enqueue(e, e.wants)
	if added {
		q.addLocked(k, again)
	}
}
