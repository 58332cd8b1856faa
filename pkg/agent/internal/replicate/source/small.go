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

// Many provinces ask headquarters for a new blob at the same moment. For a small blob, a request costs the registry far
// more than its bytes do. So the agent reads such a blob once, and serves all of them from memory.

const (
	// smallBlob is the size of the largest blob that is kept in memory, and maxSmallBytes that of all together.
	smallBlob     = 1 << 20
	maxSmallBytes = 16 << 20
	maxSmallBlobs = 1024
	// smallBlobLasts is how long a blob is served without asking whether the registry still has it.
	smallBlobLasts = time.Minute
)

// smallBlobs has the verified content of the small blobs that were read last. The zero value is ready to use.
type smallBlobs struct {
	reading wait.Locks // by key

	mu    sync.Mutex
	blobs lru.Cache[string, keptBlob] // by repository and digest
	bytes int
}

type keptBlob struct {
	content []byte
	readAt  time.Time
}

func (s *smallBlobs) get(key string) ([]byte, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.blobs == nil {
		return nil, false
	}
	blob, found := s.blobs.Peek(key)
	return blob.content, found && time.Since(blob.readAt) < smallBlobLasts
}

func (s *smallBlobs) put(key string, content []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.blobs == nil {
		evicted := func(_ string, blob keptBlob) { s.bytes -= len(blob.content) }
		s.blobs = lru.NewUnlocked(maxSmallBlobs, evicted)
	}
	s.blobs.Remove(key)
	s.blobs.Add(key, keptBlob{content, time.Now()})
	s.bytes += len(content)
	for {
		_, oldest, found := s.blobs.GetOldest()
		if !found || s.bytes <= maxSmallBytes && time.Since(oldest.readAt) < smallBlobLasts {
			return
		}
		s.blobs.RemoveOldest()
	}
}

// ReadSmall returns a whole blob of this site's registry. The error is transfer.ErrSize if the blob is not small, or if the
// registry has other content or another size. The caller must not change the result.
func (srv *Server) ReadSmall(ctx context.Context, repo, digest string, size int64) ([]byte, error) {
	if size <= 0 || size > smallBlob {
		return nil, transfer.ErrSize
	}
	key := fmt.Sprint(repo, "@", digest, " ", size)
	done, err := srv.small.reading.Lock(ctx, key)
	if err != nil {
		return nil, err
	}
	defer done()
	if content, found := srv.small.get(key); found {
		return content, nil
	}
	body, err := srv.OpenBlob(ctx, repo, digest, 0, size)
	if refusal, ok := errors.AsType[*registry.Error](err); ok && refusal.Status == http.StatusRequestedRangeNotSatisfiable {
		return nil, transfer.ErrSize
	}
	if err != nil {
		return nil, err
	}
	defer body.Close()
	content := make([]byte, size)
	if _, err := io.ReadFull(body, content); err != nil || digests.Of(content, digest) != digest {
		return nil, transfer.ErrSize
	}
	srv.small.put(key, content)
	return content, nil
}
