package publish

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// A site reads its registry before it publishes. So when the record comes back through the catalog, the registry need not
// be asked again, unless a referrer was pushed in between. That one did not belong to any record then.

const (
	// publishWait is how long the catalog's follower waits until a publish has stored its result.
	publishWait = 200 * time.Millisecond
	// referrerChangeTTL is longer than a publish takes from its list of referrers until its record is applied.
	referrerChangeTTL = 5 * time.Minute
)

// AwaitPublish waits briefly until a running publish of a ref has stored its result. Its record can reach the catalog
// before that.
func (p *Publisher) AwaitPublish(ref catalog.Ref) {
	ctx, cancel := context.WithTimeout(context.Background(), publishWait)
	defer cancel()
	if unlock, err := p.proposing.Lock(ctx, ref.String()); err == nil {
		unlock()
	}
}

// HasRecentReferrerChange reports whether the registry has recently announced a change of referrers in a repository.
func (p *Publisher) HasRecentReferrerChange(repo string) bool {
	changes := &p.referrerChanges
	changes.mu.Lock()
	defer changes.mu.Unlock()
	return time.Since(changes.changedAt[repo]) < referrerChangeTTL
}

// referrerChanges has the time of the last such announcement for each repository.
type referrerChanges struct {
	mu        sync.Mutex
	changedAt map[string]time.Time
	prunedAt  time.Time
}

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
