package source

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// Many groups ask headquarters for a new blob at the same time. For a small blob, the request costs the
// registry far more than the bytes do. So the agent reads such a blob once, and serves all groups from memory.
// Before an image is published, that one read also serves as the check that the registry has the blob.

const (
	// maxSmallBlobSize is the size in bytes of the largest blob that is kept in memory.
	maxSmallBlobSize = 1 << 20
	// maxSmallBytes limits the total size of the blobs in memory.
	maxSmallBytes = 16 << 20
	// maxSmallBlobs limits the number of blobs in memory.
	maxSmallBlobs = 1024
	// smallBlobLifetime is how long a blob is served without asking whether the registry still has it.
	smallBlobLifetime = time.Minute
)

// smallBlobs caches the verified content of the small blobs that were read most recently. The zero value is
// ready to use.
type smallBlobs struct {
	readLocks wait.Locks // one lock for each key, held while that blob is read from the registry

	mu       sync.Mutex
	blobs    lru.Cache[string, *cachedBlob] // the keys come from smallKey
	bytes    int                            // the total size of the content in blobs
	reserved int                            // the bytes that reserve has set aside for reads in progress
}

type cachedBlob struct {
	content      []byte
	readAt       time.Time
	wasRequested bool // true if another site has asked for the blob
}

func (b *cachedBlob) isFresh() bool { return time.Since(b.readAt) < smallBlobLifetime }

func smallKey(repo, digest string, size int64) string {
	return fmt.Sprint(repo, "@", digest, " ", size)
}

func isSmall(size int64) bool { return size > 0 && size <= maxSmallBlobSize }

// get returns the content of a blob, and marks the blob as requested. It returns false if the blob is not
// cached or has expired.
func (s *smallBlobs) get(key string) ([]byte, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.blobs == nil {
		return nil, false
	}
	blob, found := s.blobs.Peek(key)
	if !found || !blob.isFresh() {
		return nil, false
	}

	blob.wasRequested = true
	return blob.content, true
}

// reserve sets aside room for a blob that no site has asked for yet, and reports whether there was room. If
// so, the caller must call release after the read.
//
// Blobs that no site has asked for may fill only half of the cache. If that half is full, the sites are slower
// than the pushes. A further blob would be evicted before its first request, so reserve refuses it.
func (s *smallBlobs) reserve(size int) (hadRoom bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var cached []*cachedBlob
	if s.blobs != nil {
		cached = s.blobs.Values()
	}

	count := 1 // the new blob
	bytes := s.reserved + size
	for _, blob := range cached {
		if !blob.wasRequested && blob.isFresh() {
			count++
			bytes += len(blob.content)
		}
	}
	if count > maxSmallBlobs/2 || bytes > maxSmallBytes/2 {
		return false
	}

	s.reserved += size
	return true
}

// release returns the room that reserve has set aside.
func (s *smallBlobs) release(size int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reserved -= size
}

// put adds a blob to the cache. wasRequested is true if another site has asked for it.
func (s *smallBlobs) put(key string, content []byte, wasRequested bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.blobs == nil {
		evicted := func(_ string, blob *cachedBlob) { s.bytes -= len(blob.content) }
		s.blobs = lru.NewUnlocked(maxSmallBlobs, evicted)
	}

	s.blobs.Remove(key)
	s.blobs.Add(key, &cachedBlob{content: content, readAt: time.Now(), wasRequested: wasRequested})
	s.bytes += len(content)

	// Evict the oldest blobs while the cache is too large, or while they have expired.
	for {
		_, oldest, found := s.blobs.GetOldest()
		if !found {
			return
		}
		if s.bytes <= maxSmallBytes && oldest.isFresh() {
			return
		}
		s.blobs.RemoveOldest()
	}
}

// errReadNormally tells the caller of ReadSmall to read the blob in the ordinary way. Package transfer expects
// ErrSize as that signal.
var errReadNormally = transfer.ErrSize

// ReadSmall returns the content of a small blob in this site's registry, from memory if possible. The caller
// must not modify the result.
//
// It returns errReadNormally if the blob is not small, if the registry's copy differs or may be damaged, or if the
// read breaks off.
func (srv *Server) ReadSmall(ctx context.Context, repo, digest string, size int64) ([]byte, error) {
	if !isSmall(size) {
		return nil, errReadNormally
	}

	small := &srv.Local.small
	key := smallKey(repo, digest, size)
	unlock, err := small.readLocks.Lock(ctx, key)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if content, found := small.get(key); found {
		return content, nil
	}

	body, err := srv.OpenBlob(ctx, repo, digest, 0, size)
	refusal, isRefusal := errors.AsType[*registry.Error](err)
	isRangeRefused := isRefusal && refusal.Status == http.StatusRequestedRangeNotSatisfiable
	if isRangeRefused || registry.MayBeDamage(err) {
		return nil, errReadNormally
	}
	if err != nil {
		return nil, err
	}
	defer body.Close()

	content := make([]byte, size)
	if _, err := io.ReadFull(body, content); err != nil {
		return nil, errReadNormally
	}
	// Of hashes the content with the algorithm of the expected digest.
	if digests.Of(content, digest) != digest {
		return nil, errors.Join(errReadNormally, srv.Local.Registry.MarkSuspect(digest))
	}
	small.put(key, content, true /* wasRequested */)
	return content, nil
}

// checkByReading is like Registry.CheckBlob, for a blob that other sites are about to fetch. It checks a small
// blob by reading it, and caches it for those sites.
func (l *Local) checkByReading(ctx context.Context, repo, digest string, size int64) (int64, error) {
	// A suspect blob is one whose copy in the registry may be damaged.
	isCacheable := isSmall(size) && !l.Registry.IsSuspect(digest)
	if !isCacheable || !l.small.reserve(int(size)) {
		return l.Registry.CheckBlob(ctx, repo, digest, size)
	}
	defer l.small.release(int(size))

	if content, hasExpectedSize := l.readWhole(ctx, repo, digest, size); hasExpectedSize {
		if digests.Of(content, digest) == digest {
			l.small.put(smallKey(repo, digest, size), content, false /* wasRequested */)
			return size, nil
		}
		// The size is right, but the digest is wrong.
		if err := l.Registry.MarkSuspect(digest); err != nil {
			return 0, err
		}
	}

	// The read has failed, and CheckBlob finds out what is wrong.
	return l.Registry.CheckBlob(ctx, repo, digest, size)
}

// readWhole reads a blob from the registry, and reports whether it has the expected size. It returns false if
// the read fails.
func (l *Local) readWhole(ctx context.Context, repo, digest string, size int64) (content []byte, hasExpectedSize bool) {
	const fromStart, toEnd = 0, -1
	body, err := l.Registry.OpenBlob(ctx, repo, digest, fromStart, toEnd)
	if err != nil {
		return nil, false
	}
	defer body.Close()

	// One extra byte reveals a file that is too long.
	content = make([]byte, size+1)
	n, _ := io.ReadFull(body, content)
	return content[:n], int64(n) == size
}
