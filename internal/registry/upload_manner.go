package registry

import (
	"errors"
	"net/http"
	"sync"
	"time"
)

// PartBytes is the unit of an upload's parts, if the registry accepts parts of that size. The distribution
// registry stores parts in S3 in pieces of 10 MiB, and copies everything before if the last piece has less
// than 5 MiB.
const PartBytes = 10 << 20

// strategyTTL is how long a successful manner is used before the usual one is tried again, since limits are
// raised and registries replaced.
const strategyTTL = time.Hour

// uploadMode is how the bytes of a blob are distributed over requests.
type uploadMode int

const (
	// inParts sends requests of bounded size, each with its range. A blob that is still arriving is forwarded
	// immediately, and a broken connection costs one part.
	inParts uploadMode = iota
	// inOnePut sends the whole blob with the request that closes the upload, for registries that accept no
	// parts.
	inOnePut
	// inOnePatch sends the whole blob in one request without a range, and closes the upload with an empty
	// one, as docker push does.
	inOnePatch
)

// uploadStrategy is how a registry, with the proxies in front of it, accepts uploads. The zero value is the usual
// one.
type uploadStrategy struct {
	mode uploadMode
	// maxPartSize bytes of a part, since a larger one was refused; 0 if no limit is known.
	maxPartSize int64
}

// partSizes are tried one after another when a larger part is refused.
var partSizes = []int64{10 << 20, 5 << 20, 2 << 20, 1 << 20, 512 << 10, 256 << 10, 128 << 10, 64 << 10}

// strategyCache keeps what worked at a registry, so that the next blob costs no failed request.
type strategyCache struct {
	mu        sync.Mutex
	strategy  uploadStrategy
	learnedAt time.Time
}

func (m *strategyCache) get(now time.Time) uploadStrategy {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.learnedAt) > strategyTTL {
		return uploadStrategy{}
	}
	return m.strategy
}

// AgeUploadStrategy makes the manner that a client remembers older. Only tests call it.
func AgeUploadStrategy(c *Client, d time.Duration) {
	c.uploadStrategies.mu.Lock()
	defer c.uploadStrategies.mu.Unlock()
	c.uploadStrategies.learnedAt = c.uploadStrategies.learnedAt.Add(-d)
}

// record records how a blob was uploaded. The usual manner proves nothing, since a small blob is sent in the
// same way in all of them.
func (m *strategyCache) record(now time.Time, worked uploadStrategy) {
	if worked == (uploadStrategy{}) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.learnedAt) > strategyTTL {
		m.strategy = worked
		m.learnedAt = now
		return
	}
	m.strategy.mode = max(m.strategy.mode, worked.mode)
	if worked.maxPartSize > 0 && (m.strategy.maxPartSize == 0 || worked.maxPartSize < m.strategy.maxPartSize) {
		m.strategy.maxPartSize = worked.maxPartSize
	}
}

// strategyTrial is what a push learns about the registry's manner. It is kept for all sessions of the push.
type strategyTrial struct {
	uploadStrategy
	// largestAccepted is the largest successful request.
	largestAccepted int64
	// ambiguousFailures counts failures that may be caused by the manner, or by chance.
	ambiguousFailures int
}

// recordAmbiguousFailure records a failure that may be chance, and reports whether that has become unlikely.
func (t *strategyTrial) recordAmbiguousFailure() bool {
	t.ambiguousFailures++
	return t.ambiguousFailures > 1
}

// reduceParts reduces the size of parts after one of n bytes was refused; false if no useful size of at least
// least bytes is left.
func (t *strategyTrial) reduceParts(n, minChunk int64) bool {
	for _, size := range partSizes {
		if size < n && size >= minChunk && t.mode == inParts {
			t.maxPartSize = size
			return true
		}
	}
	return false
}

// switchMode changes the way after a request was refused that had the whole blob or a part of it; false if all
// ways were tried.
func (t *strategyTrial) switchMode(sentWholeBlob bool) bool {
	switch {
	case t.mode == inOnePatch:
		return false
	case t.mode == inParts && !sentWholeBlob:
		t.mode = inOnePut
	default:
		t.mode = inOnePatch
	}
	return true
}

// mayRefuseStrategy reports whether a registry's response may mean that it accepts no uploads of this kind.
func mayRefuseStrategy(e *Error) bool {
	switch e.Status {
	case http.StatusBadRequest, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotAcceptable,
		http.StatusLengthRequired,
		http.StatusUnsupportedMediaType, http.StatusRequestedRangeNotSatisfiable,
		http.StatusUnprocessableEntity, http.StatusNotImplemented:
		return !errors.Is(e, ErrReadOnly) && !errors.Is(e, ErrProxyCache) && !errors.Is(e, errNoProject)
	}
	return false
}

// isSessionUnknown reports whether a registry no longer knows the upload, as after its restart.
func isSessionUnknown(e *Error) bool {
	return e.Status == http.StatusNotFound && (e.Code == codeBlobUploadInvalid ||
		e.Code == codeBlobUploadUnknown)
}
