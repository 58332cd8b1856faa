package sim

import (
	"net/http"
	"sync"
	"time"
)

// maxSameRequests is how often a registry may get the same request within a second. Work that wakes itself exceeds that,
// since only the delay of the network slows it down.
const maxSameRequests = 200

// pace counts the requests for each path of a registry in the current second.
type pace struct {
	mu     sync.Mutex
	second int64
	counts map[string]int
}

// checkPace checks that nobody asks the site's registry about one tag, manifest or blob in a loop.
func (t *site) checkPace(p *pace, req *http.Request) {
	if req.Method != http.MethodHead {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now().Unix(); now != p.second {
		p.second, p.counts = now, map[string]int{}
	}
	p.counts[req.URL.Path]++
	if p.counts[req.URL.Path] > maxSameRequests {
		t.s.violated("bounded: the registry of %s is asked for %s more than %d times a second", t.name, req.URL.Path, maxSameRequests)
	}
}
