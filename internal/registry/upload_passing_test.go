package registry_test

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// passing is a source whose data is available only once, 1000 bytes at a time. It records how much was read.
type passing struct {
	content []byte
	breaks  int64 // where the link breaks once; 0: nowhere
	room    int64 // 0: 1000

	mu       sync.Mutex
	begin    int64
	fetched  int64
	waits    int
	off      int64
	location string
}

var errLink = errors.New("the link broke")

func (p *passing) Size() int64 { return int64(len(p.content)) }
func (p *passing) Room() int64 { return cmp.Or(p.room, 1000) }

func (p *passing) Wait(_ context.Context, off int64) (int64, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waits++
	if off < p.begin {
		p.begin = off // fetched again
	}
	if p.breaks > 0 && off >= p.breaks {
		p.breaks = 0
		return 0, errLink
	}
	return min(p.Size(), p.begin+1000) - off, nil
}

func (p *passing) ReadAt(b []byte, off int64) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if off < p.begin || off+int64(len(b)) > p.begin+1000 {
		return 0, io.ErrUnexpectedEOF
	}
	p.fetched += int64(len(b))
	return copy(b, p.content[off:]), nil
}

func (p *passing) Session() (int64, string) { return p.off, p.location }

func (p *passing) Taken(off int64, location string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.off, p.location = off, location
	p.begin = max(p.begin, off)
}

// Data that the registry has received is not fetched again after the link broke, the agent restarted, or the
// registry was down. If the registry lost the session, the blob starts from scratch.
func TestPushBlob_Passing(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(h *harbortest.Harbor) // before the second push
		most   int64                      // bytes that may be fetched
	}{
		"LinkBroke": {func(*harbortest.Harbor) {}, 10_000},
		"SessionLost": {func(h *harbortest.Harbor) {
			h.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
				return r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/uploads/")
			}, Times: 1, Status: 404, Code: "BLOB_UPLOAD_UNKNOWN"})
		}, 15_000},
		"Quota": {func(h *harbortest.Harbor) {
			h.AddFault(harbortest.Fault{Match: func(r *http.Request) bool { return r.Method == http.MethodPut },
				Times: 1, Status: 403, Code: "DENIED", Message: "quota"})
		}, 11_000},
		"RegistryRestart": {func(h *harbortest.Harbor) { h.AddFault(harbortest.Fault{Status: 503, Times: 1}) },
			10_000},
	} {
		t.Run(name, func(t *testing.T) {
			h, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Sessions3: true}})
			h.SetProject("app", harbortest.Project{})
			src := &passing{content: registrytest.Bytes(9, 10_000), breaks: 5000}
			digest := registry.DigestOf(src.content)
			if _, err := c.PushBlob(t.Context(), repo, digest, src); !errors.Is(err, errLink) {
				t.Fatalf("the link broke, and the push says %v", err)
			}
			if src.location == "" || src.off != 5000 {
				t.Fatalf("session %q at %d is left", src.location, src.off)
			}
			tc.change(h)
			_, err := c.PushBlob(t.Context(), repo, digest, src)
			if err != nil {
				_, err = c.PushBlob(t.Context(), repo, digest, src)
			}
			must(t, err)
			if _, ok := h.Content(repo, digest); !ok {
				t.Error("the blob is not there")
			}
			if src.fetched > tc.most {
				t.Errorf("%d bytes were read of %d", src.fetched, src.Size())
			}
		})
	}
}

// Nothing is fetched if the registry refuses to start an upload.
func TestPushBlob_PassingRefused(t *testing.T) {
	h, c := harbor(t, harbortest.Config{})
	h.SetProject("app", harbortest.Project{})
	h.AddFault(harbortest.Fault{Match: func(r *http.Request) bool { return r.Method == http.MethodPost },
		Status: 403, Code: "DENIED"})
	src := &passing{content: registrytest.Bytes(9, 10_000)}
	_, err := c.PushBlob(t.Context(), repo, registry.DigestOf(src.content), src)
	wantIs(t, err, registry.ErrDenied)
	if src.waits > 0 {
		t.Error("bytes were asked for")
	}
}

// A registry that accepts no parts receives the blob in one request while it arrives.
func TestPushBlob_PassingInOneRequest(t *testing.T) {
	h, c := harbor(t, harbortest.Config{})
	h.SetProject("app", harbortest.Project{})
	h.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
		return r.Method == http.MethodPatch && r.Header.Get("Content-Range") != ""
	}, Status: 405, Code: "UNSUPPORTED"})
	src := &passing{content: registrytest.Bytes(9, 10_000)}
	digest := registry.DigestOf(src.content)
	_, err := c.PushBlob(t.Context(), repo, digest, src)
	must(t, err)
	if _, ok := h.Content(repo, digest); !ok {
		t.Error("the blob is not there")
	}
}

// onePiece is a passing source that holds one piece of 2000 bytes. It gets the next one only when all of that is taken.
type onePiece struct{ *passing }

func (p onePiece) Wait(_ context.Context, off int64) (int64, error) {
	end := p.off - p.off%2000 + 2000
	if off >= end {
		return 0, errors.New("this would wait forever")
	}
	return end - off, nil
}

// A request that was cut leaves the session at any offset. The upload must not wait for bytes of two pieces at once.
func TestPushBlob_PassingResumesWithinPiece(t *testing.T) {
	h, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Sessions3: true}})
	h.SetProject("app", harbortest.Project{})
	src := &passing{content: registrytest.Bytes(9, 10_000), breaks: 1400, room: 700}
	digest := registry.DigestOf(src.content)
	_, err := c.PushBlob(t.Context(), repo, digest, src)
	wantIs(t, err, errLink)
	if src.off != 1400 {
		t.Fatalf("the session is at %d", src.off)
	}
	src.room = 1000
	_, err = c.PushBlob(t.Context(), repo, digest, onePiece{src})
	must(t, err)
	if _, ok := h.Content(repo, digest); !ok || src.fetched != src.Size() {
		t.Errorf("stored: %v; %d bytes were read of %d", ok, src.fetched, src.Size())
	}
}
