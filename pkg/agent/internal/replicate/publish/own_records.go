package publish

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// reconciler.Follower queues the ref of each new record. It can skip a record that this site has published
// itself, because the site has read its registry just before. This file handles the two complications of
// skipping:
//
//   - The record can arrive before Publish has stored that it is delivered: see AwaitPublish.
//   - A referrer can be pushed between the publish and the arrival of the record. Its notification matches no record
//     then, so the ref must be checked again: see HasRecentReferrerChange.

const (
	// publishWait is how long AwaitPublish waits at most.
	publishWait = 200 * time.Millisecond
	// referrerChangeTTL is how long a change of referrers counts as recent. It is longer than the time between
	// the moment when Publish lists the referrers and the arrival of the new record.
	referrerChangeTTL = 5 * time.Minute
)

// AwaitPublish waits briefly until a running publish of a ref has stored its result. The new record can reach
// this site's catalog before that, and would then look undelivered.
func (p *Publisher) AwaitPublish(ref catalog.Ref) {
	ctx, cancel := context.WithTimeout(context.Background(), publishWait)
	defer cancel()
	if unlock, err := p.proposing.Lock(ctx, ref.String()); err == nil {
		unlock()
	}
}

// HasRecentReferrerChange reports whether the registry has recently announced a change of referrers in a
// repository.
func (p *Publisher) HasRecentReferrerChange(repo string) bool {
	changes := &p.referrerChanges
	changes.mu.Lock()
	defer changes.mu.Unlock()
	return time.Since(changes.changedAt[repo]) < referrerChangeTTL
}

// referrerChanges remembers when the registry last announced a change of referrers in each repository.
type referrerChanges struct {
	mu sync.Mutex
	// changedAt has the time of the last change, by repository.
	changedAt map[string]time.Time
	// prunedAt is when expired entries were last removed from changedAt.
	prunedAt time.Time
}

// note notes that referrers in a repository have changed just now.
func (c *referrerChanges) note(repo string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.changedAt == nil {
		c.changedAt = map[string]time.Time{}
	}
	if time.Since(c.prunedAt) > referrerChangeTTL {
		maps.DeleteFunc(c.changedAt, func(_ string, at time.Time) bool { return time.Since(at) >= referrerChangeTTL })
		c.prunedAt = time.Now()
	}
	c.changedAt[repo] = time.Now()
}
