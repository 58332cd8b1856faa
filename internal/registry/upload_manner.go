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

// mannerFor is how long a successful manner is used before the usual one is tried again, since limits are
// raised and registries replaced.
const mannerFor = time.Hour

// way is how the bytes of a blob are distributed over requests.
type way int

const (
	// inParts sends requests of bounded size, each with its range. A blob that is still arriving is forwarded
	// immediately, and a broken connection costs one part.
	inParts way = iota
	// inOnePut sends the whole blob with the request that closes the upload, for registries that accept no
	// parts.
	inOnePut
	// inOnePatch sends the whole blob in one request without a range, and closes the upload with an empty
	// one, as docker push does.
	inOnePatch
)

// manner is how a registry, with the proxies in front of it, accepts uploads. The zero value is the usual
// one.
type manner struct {
	way way
	// maxPartSize bytes of a part, since a larger one was refused; 0 if no limit is known.
	maxPartSize int64
}

// partSizes are tried one after another when a larger part is refused.
var partSizes = []int64{10 << 20, 5 << 20, 2 << 20, 1 << 20, 512 << 10, 256 << 10, 128 << 10, 64 << 10}

// manners keeps what worked at a registry, so that the next blob costs no failed request.
type manners struct {
	mu    sync.Mutex
	last  manner
	since time.Time
}

func (m *manners) recall(now time.Time) manner {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.since) > mannerFor {
		return manner{}
	}
	return m.last
}

// AgeManner makes the manner that a client remembers older. Only tests call it.
func AgeManner(c *Client, d time.Duration) {
	c.manners.mu.Lock()
	defer c.manners.mu.Unlock()
	c.manners.since = c.manners.since.Add(-d)
}

// keep records how a blob was uploaded. The usual manner proves nothing, since a small blob is sent in the
// same way in all of them.
func (m *manners) keep(now time.Time, worked manner) {
	if worked == (manner{}) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if now.Sub(m.since) > mannerFor {
		m.last = worked
		m.since = now
		return
	}
	m.last.way = max(m.last.way, worked.way)
	if worked.maxPartSize > 0 && (m.last.maxPartSize == 0 || worked.maxPartSize < m.last.maxPartSize) {
		m.last.maxPartSize = worked.maxPartSize
	}
}

// trial is what a push learns about the registry's manner. It is kept for all sessions of the push.
type trial struct {
	manner
	// accepted is the largest successful request.
	accepted int64
	// doubts counts failures that may be caused by the manner, or by chance.
	doubts int
}

// unlikelyChance records a failure that may be chance, and reports whether that has become unlikely.
func (t *trial) unlikelyChance() bool {
	t.doubts++
	return t.doubts > 1
}

// reduceParts reduces the size of parts after one of n bytes was refused; false if no useful size of at least
// least bytes is left.
func (t *trial) reduceParts(n, least int64) bool {
	for _, size := range partSizes {
		if size < n && size >= least && t.way == inParts {
			t.maxPartSize = size
			return true
		}
	}
	return false
}

// nextWay changes the way after a request was refused that had the whole blob or a part of it; false if all
// ways were tried.
func (t *trial) nextWay(whole bool) bool {
	switch {
	case t.way == inOnePatch:
		return false
	case t.way == inParts && !whole:
		t.way = inOnePut
	default:
		t.way = inOnePatch
	}
	return true
}

// refusesManner reports whether a registry's response may mean that it accepts no uploads of this kind.
func refusesManner(e *Error) bool {
	switch e.Status {
	case http.StatusBadRequest, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotAcceptable,
		http.StatusLengthRequired,
		http.StatusUnsupportedMediaType, http.StatusRequestedRangeNotSatisfiable,
		http.StatusUnprocessableEntity, http.StatusNotImplemented:
		return !errors.Is(e, ErrReadOnly) && !errors.Is(e, ErrProxyCache) && !errors.Is(e, errNoProject)
	}
	return false
}

// lostSession reports whether a registry no longer knows the upload, as after its restart.
func lostSession(e *Error) bool {
	return e.Status == http.StatusNotFound && (e.Code == codeBlobUploadInvalid ||
		e.Code == codeBlobUploadUnknown)
}
