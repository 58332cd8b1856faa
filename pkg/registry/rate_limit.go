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
}

// note begins a pause if an error is a 429.
func (l *rateLimit) note(err error) {
	if e, ok := errors.AsType[*Error](err); l != nil && ok && e.Is(ErrTooMany) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.refusal, l.at = *e, time.Now()
	}
}

// check returns the last refusal during its pause. An upload may still be cancelled, since that is not tried again.
func (l *rateLimit) check(in call, registryName string) error {
	if l == nil || in.op == OpPushBlob && in.method == http.MethodDelete {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e, passed := l.refusal, time.Since(l.at)
	if passed >= min(max(e.RetryAfter, shortestPause), longestPause) {
		return nil
	}
	e.Op, e.Repository, e.registryName, e.Reference = string(in.op), in.repo, registryName, in.ref
	e.RetryAfter = max(e.RetryAfter-passed.Truncate(time.Second), shortestPause)
	return &e
}
