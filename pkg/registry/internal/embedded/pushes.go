package embedded

import (
	"maps"
	"sync"
	"time"
)

const (
	// pushLasts is how long a part of a push is spared in any case.
	pushLasts = time.Hour
	// pushPause is the longest pause of a push that takes longer than that.
	pushPause = 5 * time.Minute
	// maxParts bounds the parts that are remembered.
	maxParts = 10_000
)

// pushes remembers the parts of clients' unfinished pushes, which Reclaim spares. A part is an upload, or content that no
// manifest or tag names yet. After a restart Reclaim may remove such a part, and the client must then push again.
type pushes struct {
	mu     sync.Mutex
	parts  map[part]time.Time   // when a client last used each
	wrote  map[string]time.Time // when a client last wrote to each repository
	pruned time.Time
}

// part is a digest or the ID of an upload, in a repository.
type part struct{ repo, name string }

// note records that a client has written a part, or has asked whether the registry has it.
func (p *pushes) note(repo, name string, write bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.parts == nil {
		p.parts = map[part]time.Time{}
		p.wrote = map[string]time.Time{}
	}
	p.prune()
	limit := maxParts / 2 // those who may only pull must not displace the parts of a push
	if write {
		p.wrote[repo] = time.Now()
		limit = maxParts
	}
	if len(p.parts) < limit {
		p.parts[part{repo, name}] = time.Now()
	}
}

// prune forgets the pushes that were abandoned. The caller holds mu.
func (p *pushes) prune() {
	if time.Since(p.pruned) < time.Second {
		return
	}
	p.pruned = time.Now()
	maps.DeleteFunc(p.wrote, func(_ string, at time.Time) bool { return time.Since(at) > pushLasts })
	maps.DeleteFunc(p.parts, func(x part, at time.Time) bool {
		continues := time.Since(p.wrote[x.repo]) < pushPause && time.Since(at) < abandonedAfter
		return time.Since(at) > pushLasts && !continues
	})
}

// forget ends the protection of some parts.
func (p *pushes) forget(repo string, names ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, name := range names {
		delete(p.parts, part{repo, name})
	}
}

// in returns the names of the parts in a repository. It has none if clients have only asked.
func (p *pushes) in(repo string) map[string]bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.prune()
	names := map[string]bool{}
	if p.wrote[repo].IsZero() {
		return names
	}
	for x := range p.parts {
		if x.repo == repo {
			names[x.name] = true
		}
	}
	return names
}
