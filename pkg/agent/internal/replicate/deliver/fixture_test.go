package deliver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// mapSource is a source.Source that reads from a map.
type mapSource struct {
	content map[string][]byte // by digest
	// open, if set, may change a layer that is opened, or return an error instead.
	open func(*mapBlob) (source.Blob, error)

	mu    sync.Mutex
	blobs []*mapBlob // all that were handed out
}

func (s *mapSource) Manifest(_ context.Context, req transfer.Request) (source.Manifest, error) {
	content, ok := s.content[req.Digest]
	if !ok {
		return source.Manifest{}, transfer.ErrNotFound
	}
	m := registry.Manifest{MediaType: registry.MediaTypeOCIManifest, Digest: req.Digest, Content: content}
	return source.Manifest{Manifest: m, Fetched: true}, nil
}

func (s *mapSource) Has(_ context.Context, req transfer.Request) (bool, error) {
	return s.content[req.Digest] != nil, nil
}

func (s *mapSource) Open(_ context.Context, req transfer.Request, _ func() error) (source.Blob, error) {
	content, ok := s.content[req.Digest]
	if !ok {
		return nil, transfer.ErrNotFound
	}
	b := s.newBlob(content)
	if s.open != nil && len(content) == layerSize {
		return s.open(b)
	}
	return b, nil
}

func (s *mapSource) newBlob(content []byte) *mapBlob {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := &mapBlob{content: content, room: int64(len(content))}
	s.blobs = append(s.blobs, b)
	return b
}

// mapBlob is a source.Window. It has only the room bytes after those that were freed.
type mapBlob struct {
	content []byte
	room    int64
	err     error // of Wait

	freed, closed atomic.Int64
}

func (b *mapBlob) Wait(_ context.Context, off int64) (int64, error) {
	from := b.freed.Load()
	switch {
	case b.err != nil:
		return 0, b.err
	case off < from || off >= from+b.room:
		return 0, fmt.Errorf("offset %d is outside of the window at %d", off, from)
	}
	return min(from+b.room, int64(len(b.content))) - off, nil
}

func (b *mapBlob) ReadAt(p []byte, off int64) (int, error) {
	if b.closed.Load() > 0 {
		return 0, errors.New("the blob is closed")
	}
	return bytes.NewReader(b.content).ReadAt(p, off)
}

func (b *mapBlob) Room() int64    { return b.room }
func (b *mapBlob) Free(off int64) { b.freed.Store(off) }

func (b *mapBlob) Close(context.Context, error) (map[string]int64, int64) {
	b.closed.Add(1)
	return map[string]int64{"map": int64(len(b.content))}, 0
}

// site is a Deliverer with a registry and a source in memory. All its tags are in the repository "app".
type site struct {
	*Deliverer
	t        *testing.T
	registry *world.Registry
	source   *mapSource
	images   uint64
}

// atSite runs a test in virtual time. Afterwards it checks that each blob was closed once.
func atSite(t *testing.T, test func(*testing.T, *site)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		state := parttest.New(t, agenttest.City())
		reg := world.New(t, 1).Host("sz-a", "sz").Registry(harbortest.Config{Knobs: world.Plain})
		src := &mapSource{content: map[string][]byte{}}
		test(t, &site{t: t, registry: reg, source: src, Deliverer: &Deliverer{
			Config: state.Config, Store: state.Store, Desired: state.Desired, Refs: state.Refs, Queue: state.Queue,
			Registry: &local.Registry{
				Client: reg.Client(), Store: state.Store, Stored: state.Refs.Stored, Logger: state.Logger,
			},
			Source: src, ManifestLimiter: source.NewManifestLimiter(), Underway: new(Underway),
			Counts: telemetry.NewCounts(), Events: state.Events, Logger: state.Logger,
		}})
		for _, b := range src.blobs {
			if n := b.closed.Load(); n != 1 {
				t.Errorf("a blob of %d bytes was closed %d times", len(b.content), n)
			}
		}
	})
}

const layerSize = 1 << 20

// publish puts a new image with one layer into the source, and returns its record.
func (s *site) publish(tag string) (*catalogv1.Record, registrytest.Image) {
	s.images++
	img := registrytest.NewImage(s.images, registrytest.Bytes(s.images, layerSize))
	m := img.Manifest
	s.source.content[m.Digest] = m.Content
	for _, b := range img.Blobs {
		s.source.content[registry.DigestOf(b)] = b
	}
	return &catalogv1.Record{
		Repository: "app", Tag: tag, Revision: s.images,
		Target: &catalogv1.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: int64(len(m.Content))},
	}, img
}

// show delivers a new image under a new tag, and returns its digest.
func (s *site) show(tag string) string {
	s.t.Helper()
	wanted, _ := s.publish(tag)
	s.wantError(s.Deliver(s.t.Context(), wanted, ""), nil)
	return wanted.GetTarget().GetDigest()
}

// deleted returns the record of a tag that was deleted just now.
func deleted(tag string) *catalogv1.Record {
	return &catalogv1.Record{Repository: "app", Tag: tag, Revision: 100, Deleted: true, PublishedAt: timestamppb.Now()}
}

func (s *site) stored(tag string) refs.Stored {
	st, err := s.Refs.Stored(catalog.Ref{Repository: "app", Tag: tag})
	if err != nil {
		s.t.Error(err)
	}
	return st
}

func (s *site) wantError(err, want error) {
	s.t.Helper()
	if !errors.Is(err, want) {
		s.t.Fatalf("the error is %v, want %v", err, want)
	}
}

// wantTags checks the digests of all tags except holds.
func (s *site) wantTags(want map[string]string) {
	s.t.Helper()
	got := map[string]string{}
	for ref, digest := range s.registry.Tags() {
		if tag := ref[len("app:"):]; !registry.IsHoldTag(tag) {
			got[tag] = digest
		}
	}
	if !maps.Equal(got, want) {
		s.t.Errorf("the registry shows %v, want %v", got, want)
	}
}
