package registry

import (
	"errors"
	"net/http"
	"sync"
	"time"
)

// Registries, and the proxies in front of them, differ in the uploads that they accept. Some limit the size of a
// request, and some accept no parts at all. A push therefore starts with the strategy in the client's
// strategyCache. When a request is refused, its strategyTrial changes to smaller parts or to another mode. The
// strategy that works is stored in the cache for the next blob.

// PartBytes is the unit for the parts of an upload. The size of a part is a multiple of PartBytes, if the
// registry accepts parts of that size.
//
// This avoids copies in the distribution registry, which stores an upload in S3 in pieces of 10 MiB. If the
// last piece has less than 5 MiB, that registry copies all earlier bytes when the next part arrives.
const PartBytes = 10 << 20

// strategyTTL is how long a strategy that has worked is used before the default strategy is tried again. A
// limit may have been raised in the meantime, or the registry replaced.
const strategyTTL = time.Hour

// uploadMode is how the bytes of a blob are distributed over requests. The modes are declared in the order in
// which they are tried.
type uploadMode int

const (
	// inParts sends the blob in requests of limited size, each with its range. A blob that is still arriving
	// can be forwarded at once, and a broken connection costs only one part.
	inParts uploadMode = iota
	// inOnePut sends the whole blob with the PUT request that closes the upload. It is for registries that
	// accept no parts.
	inOnePut
	// inOnePatch sends the whole blob in one PATCH request without a range, and closes the upload with an
	// empty PUT request, as "docker push" does.
	inOnePatch
)

// uploadStrategy describes how blobs must be sent so that a registry, and the proxies in front of it, accept
// them. The zero value is the default strategy.
type uploadStrategy struct {
	mode uploadMode
	// maxPartSize is the maximum size of a part in bytes, after a larger part was refused. It is 0 if no limit
	// is known.
	maxPartSize int64
}

// partSizes are the sizes that are tried, one after another, when a larger part is refused.
var partSizes = []int64{10 << 20, 5 << 20, 2 << 20, 1 << 20, 512 << 10, 256 << 10, 128 << 10, 64 << 10}

// strategyCache remembers the strategy that has worked at a registry, so that the next blob costs no failed
// request.
type strategyCache struct {
	mu        sync.Mutex
	strategy  uploadStrategy
	learnedAt time.Time
}

// get returns the remembered strategy, or the default strategy if none was learned within strategyTTL.
func (c *strategyCache) get(now time.Time) uploadStrategy {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.learnedAt) > strategyTTL {
		return uploadStrategy{}
	}
	return c.strategy
}

// AgeUploadStrategy makes the strategy that a client remembers older by d. Only tests call it.
func AgeUploadStrategy(c *Client, d time.Duration) {
	c.uploadStrategies.mu.Lock()
	defer c.uploadStrategies.mu.Unlock()
	c.uploadStrategies.learnedAt = c.uploadStrategies.learnedAt.Add(-d)
}

// record remembers the strategy with which a blob was uploaded. It ignores the default strategy, whose success
// proves nothing, because a small blob is sent in the same way under every strategy.
func (c *strategyCache) record(now time.Time, worked uploadStrategy) {
	if worked == (uploadStrategy{}) {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if now.Sub(c.learnedAt) > strategyTTL {
		c.strategy = worked
		c.learnedAt = now
		return
	}

	// A recent strategy is only made more restrictive: it moves to a later mode, or to smaller parts.
	c.strategy.mode = max(c.strategy.mode, worked.mode)
	c.strategy.maxPartSize = stricterPartLimit(c.strategy.maxPartSize, worked.maxPartSize)
}

// stricterPartLimit returns the lower of two values of maxPartSize, in which 0 stands for no limit.
func stricterPartLimit(a, b int64) int64 {
	if a == 0 {
		return b
	}
	if b == 0 {
		return a
	}
	return min(a, b)
}

// strategyTrial is the strategy that one push is trying, together with the evidence for changing it. If the
// push starts over with a new upload session, it keeps the same trial.
type strategyTrial struct {
	uploadStrategy
	// largestAccepted is the size of the largest request that has succeeded.
	largestAccepted int64
	// ambiguousFailures counts the failures that may have been caused by the strategy, or may have been
	// accidents.
	ambiguousFailures int
}

// recordAmbiguousFailure counts a failure that may have been an accident. It reports whether there was such a
// failure before, which makes an accident unlikely.
func (t *strategyTrial) recordAmbiguousFailure() (isRepeated bool) {
	t.ambiguousFailures++
	return t.ambiguousFailures > 1
}

// reduceParts lowers the size of parts after a part of n bytes was refused. minChunk is the minimum size that
// the registry demands. It returns false if no smaller size is left, or if the blob is not sent in parts.
func (t *strategyTrial) reduceParts(n, minChunk int64) (reduced bool) {
	if t.mode != inParts {
		return false
	}
	for _, size := range partSizes {
		if size < n && size >= minChunk {
			t.maxPartSize = size
			return true
		}
	}
	return false
}

// switchMode changes to the next mode after a request was refused, and returns false if no mode is left. If
// the refused request carried the whole blob, inOnePut is skipped, because it would send the same request.
func (t *strategyTrial) switchMode(sentWholeBlob bool) (switched bool) {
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

// mayRefuseStrategy reports whether e may mean that the registry does not accept uploads with the current
// strategy.
func mayRefuseStrategy(e *Error) bool {
	switch e.Status {
	case http.StatusBadRequest, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotAcceptable,
		http.StatusLengthRequired,
		http.StatusUnsupportedMediaType, http.StatusRequestedRangeNotSatisfiable,
		http.StatusUnprocessableEntity, http.StatusNotImplemented:
		// A registry that is read-only, or a project that is a proxy cache or missing, refuses every strategy.
		return !errors.Is(e, ErrReadOnly) && !errors.Is(e, ErrProxyCache) && !errors.Is(e, errProjectNotFound)
	}
	return false
}

// isSessionUnknown reports whether e means that the registry no longer has the upload session, for example
// after a restart.
func isSessionUnknown(e *Error) bool {
	if e.Status != http.StatusNotFound {
		return false
	}
	return e.Code == codeBlobUploadInvalid || e.Code == codeBlobUploadUnknown
}
