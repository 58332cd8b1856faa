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
	mu      sync.Mutex
	refusal Error
	at      time.Time
	path    string // of the last request, if it got a 429
}

// note begins a pause if two different paths get a 429 in a row. A limit for one path must not stop the others.
func (l *rateLimit) note(in call, err error) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e, ok := errors.AsType[*Error](err)
	if !ok || !e.Is(ErrTooMany) {
		l.path = ""
		return
	}
	if l.path != "" && l.path != in.path {
		l.refusal = *e
		l.at = time.Now()
	}
	l.path = in.path
}

// check returns the last refusal during its pause. An upload may still be cancelled, since that is not tried again.
func (l *rateLimit) check(in call, registryName string) error {
	if l == nil || in.op == OpPushBlob && in.method == http.MethodDelete {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.refusal
	passed := time.Since(l.at)
	if passed >= min(max(e.RetryAfter, shortestPause), longestPause) {
		return nil
	}
	e.Op = string(in.op)
	e.Repository = in.repo
	e.registryName = registryName
	e.Reference = in.ref
	e.RetryAfter = max(e.RetryAfter-passed.Truncate(time.Second), shortestPause)
	return &e
}
