package embedded

import (
	"sync"
	"time"
)

const (
	// minPartProtection is how long a part of a push is always protected after its last use.
	minPartProtection = time.Hour
	// maxPushPause is the longest pause between the writes of a push that takes longer than minPartProtection.
	// As long as the writes to a repository continue, its older parts stay protected.
	maxPushPause = 5 * time.Minute
	// maxParts is the largest number of parts that are tracked.
	maxParts = 10_000
)

// pushTracker tracks the parts of clients' unfinished pushes, so that Reclaim spares them. A part is an
// upload, or content to which no manifest or tag refers yet, so it looks like garbage. A regular collection
// protects such parts with its grace period. But Reclaim, the collection for a disk that is short of space,
// has a grace period that may be shorter than a push.
//
// The state is only in memory. After a restart, Reclaim may remove such a part, and the client must then push
// again.
type pushTracker struct {
	mu sync.Mutex
	// parts contains the time at which a client last used each part.
	parts map[pushPart]time.Time
	// lastWrite contains the time at which a client last wrote to each repository.
	lastWrite  map[string]time.Time
	lastPruned time.Time
}

// pushPart identifies a part of a push. name is a digest or the ID of an upload.
type pushPart struct{ repo, name string }

// record records that a client has written a part or, if isWrite is false, has asked whether the registry has
// it. The part is not recorded if too many are tracked already.
func (p *pushTracker) record(repo, name string, isWrite bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.parts == nil {
		p.parts = map[pushPart]time.Time{}
		p.lastWrite = map[string]time.Time{}
	}
	p.prune()

	// Reads may fill only half of the map, so that clients that may only pull cannot displace the parts of a
	// push.
	limit := maxParts / 2
	if isWrite {
		p.lastWrite[repo] = time.Now()
		limit = maxParts
	}
	if len(p.parts) < limit {
		p.parts[pushPart{repo, name}] = time.Now()
	}
}

// prune forgets the pushes that were abandoned. It does its work at most once a second. The caller must hold
// mu.
func (p *pushTracker) prune() {
	if time.Since(p.lastPruned) < time.Second {
		return
	}
	p.lastPruned = time.Now()

	for repo, written := range p.lastWrite {
		if time.Since(written) > minPartProtection {
			delete(p.lastWrite, repo)
		}
	}
	for part, lastUsed := range p.parts {
		if !p.isProtected(part, lastUsed) {
			delete(p.parts, part)
		}
	}
}

// isProtected reports whether a part may still belong to a running push. The caller must hold mu.
func (p *pushTracker) isProtected(part pushPart, lastUsed time.Time) bool {
	unusedFor := time.Since(lastUsed)
	if unusedFor <= minPartProtection {
		return true
	}
	if unusedFor >= abandonedAfter { // even an upload is removed after this time
		return false
	}
	// In between, the part stays while the writes to its repository continue.
	return time.Since(p.lastWrite[part.repo]) < maxPushPause
}

// forget ends the protection of some parts.
func (p *pushTracker) forget(repo string, names ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, name := range names {
		delete(p.parts, pushPart{repo, name})
	}
}

// partsIn returns the names of the protected parts in a repository. The result is empty if no client has
// written to the repository recently, since reads alone are no push.
func (p *pushTracker) partsIn(repo string) map[string]bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.prune()
	names := map[string]bool{}
	if p.lastWrite[repo].IsZero() {
		return names
	}
	for part := range p.parts {
		if part.repo == repo {
			names[part.name] = true
		}
	}
	return names
}
