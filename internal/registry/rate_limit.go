package registry

import (
	"errors"
	"net/http"
	"sync"
	"time"
)

// The bounds of the pause after a 429. A longer Retry-After is checked again, since somebody may raise the limit.
const shortestPause, longestPause = time.Second, time.Minute

// rateLimit keeps requests from a registry that has said to wait. nil keeps none.
type rateLimit struct {
	mu              sync.Mutex
	refusal         Error
	pausedAt        time.Time
	lastLimitedPath string // of the last request, if it got a 429
}

// record begins a pause if two different paths get a 429 in a row. A limit for one path must not stop the others.
func (l *rateLimit) record(req call, err error) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e, ok := errors.AsType[*Error](err)
	if !ok || !e.Is(ErrTooMany) {
		l.lastLimitedPath = ""
		return
	}
	if l.lastLimitedPath != "" && l.lastLimitedPath != req.path {
		l.refusal = *e
		l.pausedAt = time.Now()
	}
	l.lastLimitedPath = req.path
}

// check returns the last refusal during its pause. An upload may still be cancelled, since that is not tried again.
func (l *rateLimit) check(req call, registryName string) error {
	if l == nil || req.op == OpPushBlob && req.method == http.MethodDelete {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.refusal
	elapsed := time.Since(l.pausedAt)
	if elapsed >= min(max(e.RetryAfter, shortestPause), longestPause) {
		return nil
	}
	e.Op = string(req.op)
	e.Repository = req.repo
	e.registryName = registryName
	e.Reference = req.ref
	e.RetryAfter = max(e.RetryAfter-elapsed.Truncate(time.Second), shortestPause)
	return &e
}
