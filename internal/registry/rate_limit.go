package registry

import (
	"errors"
	"net/http"
	"sync"
	"time"
)

// shortestPause and longestPause limit the pause after a 429. If Retry-After asks for a longer pause, the
// client still tries again after longestPause, because somebody may have raised the registry's limit.
const shortestPause, longestPause = time.Second, time.Minute

// rateLimit holds requests back for a while after the registry has answered with 429 Too Many Requests. A nil
// *rateLimit holds nothing back.
type rateLimit struct {
	mu sync.Mutex
	// refusal is the error that began the last pause, and pausedAt is when that pause began.
	refusal  Error
	pausedAt time.Time
	// lastLimitedPath is the path of the last request if that got a 429, and is empty otherwise.
	lastLimitedPath string
}

// record records the result of a request. It begins a pause if two consecutive requests for different paths
// got a 429. One path is not enough, because a limit for a single path must not stop the other requests.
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

	otherPathWasLimited := l.lastLimitedPath != "" && l.lastLimitedPath != req.path
	if otherPathWasLimited {
		l.refusal = *e
		l.pausedAt = time.Now()
	}
	l.lastLimitedPath = req.path
}

// check returns nil if req may be sent. During a pause, it returns the error that began the pause, adapted to
// req. registryName is only for that error: it is the repository's name in the registry, or "" if the
// repository is not renamed.
func (l *rateLimit) check(req call, registryName string) error {
	// The cancellation of an upload is always sent, because it would not be tried again later.
	cancelsUpload := req.op == OpPushBlob && req.method == http.MethodDelete
	if l == nil || cancelsUpload {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()

	// Before the first pause, pausedAt is the zero time, so that pause counts as long over.
	elapsed := time.Since(l.pausedAt)
	pause := min(max(l.refusal.RetryAfter, shortestPause), longestPause)
	if elapsed >= pause {
		return nil
	}

	// Return a copy of the refusal that names req, and states what is left of the registry's Retry-After.
	e := l.refusal
	e.Op = string(req.op)
	e.Repository = req.repo
	e.registryName = registryName
	e.Reference = req.ref
	e.RetryAfter = max(e.RetryAfter-elapsed.Truncate(time.Second), shortestPause)
	return &e
}
