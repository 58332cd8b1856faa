// Package deltas sends a layer as its difference from a similar one. DESIGN.md has the model.
package deltas

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/transfer"
)

const (
	// maxWorkers bounds the threads for one delta, and with them its memory.
	maxWorkers = 4
	// maxCached bounds each of the maps of a Site.
	maxCached = 4096
)

// Deps are the parts that a Site needs.
type Deps struct {
	Config  *config.Config
	Content *source.Server
	// DiskFull reports whether temporary files must stop growing. It may be nil.
	DiskFull func() bool
	// Saved is called with the bytes that a delta has saved on this site's link.
	Saved   func(int64)
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Site makes, forwards and applies the deltas of one site. It stores only sketches: deltas are in the spool like other
// content, and all else is found again after a restart.
type Site struct {
	Deps
	scratch  layerdelta.Scratch
	lanes    lanes
	sketches sketchCache
	// These limit concurrent work. A sketch takes much longer than an estimate.
	estimateSlots, sketchSlots chan struct{}
	earlyUnpackSlot            chan struct{}
	layersMetric               *prometheus.CounterVec
	madeMetric                 *prometheus.CounterVec

	ctx  context.Context // of the jobs
	stop context.CancelFunc
	wg   sync.WaitGroup

	mu              sync.Mutex
	offers          map[offerKey]*offer
	rebuildFailures map[string]time.Time // when the rebuild of a layer last failed, by its digest
	// attempts are those that are running, by the digest of their layer.
	attempts       map[string]*attempt
	costs          map[string][]layerCost // of recent layers, by repository
	groupLibraries map[string]uint64      // the libraries of the groups below that have asked for deltas
	pendingImages  []transfer.Request     // images whose deltas are to be made; the first is being worked on
}

// New returns the deltas of a site. Close must follow.
func New(deps Deps) (*Site, error) {
	newCounter := func(name, help string, results ...string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{"result"})
		for _, r := range results {
			c.WithLabelValues(r)
		}
		return c
	}
	s := &Site{
		Deps:            deps,
		estimateSlots:   make(chan struct{}, 2),
		sketchSlots:     make(chan struct{}, 2),
		earlyUnpackSlot: make(chan struct{}, 1),
		offers:          map[offerKey]*offer{},
		rebuildFailures: map[string]time.Time{},
		attempts:        map[string]*attempt{},
		costs:           map[string][]layerCost{},
		groupLibraries:  map[string]uint64{},
		sketches:        sketchCache{store: deps.Content.Local.Store.Store, logger: deps.Logger},
		layersMetric: newCounter("fanout_delta_layers_total", "Layers for which this site considered a delta, by result.",
			resultRebuilt, resultFailed, resultNoBase, resultNoOffer, resultNoGain),
		madeMetric: newCounter("fanout_delta_made_total", "Deltas that this site has begun to make, by result.",
			resultMade, resultFailed, resultUnwanted),
	}
	s.scratch.Dir = deps.Config.DataDir
	s.scratch.Limit = int64(cmp.Or(deps.Config.Limits.DeltaScratch, config.DefaultDeltaScratch))
	s.scratch.Full = deps.DiskFull
	s.ctx, s.stop = context.WithCancel(context.Background())
	return s, errors.Join(deps.Metrics.Register(s.layersMetric), deps.Metrics.Register(s.madeMetric))
}

// Values of the label "result".
const (
	resultRebuilt  = "rebuilt"
	resultFailed   = "failed"
	resultNoBase   = "no_base"
	resultNoOffer  = "no_offer"
	resultNoGain   = "no_gain"
	resultMade     = "made"
	resultUnwanted = "unwanted"
)

// Close ends the deltas that are being made, and waits for that.
func (s *Site) Close() {
	s.mu.Lock()
	s.stop()
	s.mu.Unlock()
	s.wg.Wait()
}

func workerCount() int { return min(runtime.GOMAXPROCS(0), maxWorkers) }

// makeRoom makes room in a map that is full, and returns it.
func makeRoom[K comparable, V any](m map[K]V) map[K]V {
	for k := range m {
		if len(m) < maxCached {
			break
		}
		delete(m, k)
	}
	return m
}

// withSlot calls fn when a semaphore has room.
func withSlot(ctx context.Context, slots chan struct{}, fn func() error) error {
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
		return fn()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// layer is a blob, and an image that has it. It is stored as JSON.
type layer struct {
	layerdelta.Blob
	Repository, Root string
	Sketch           layerdelta.Sketch
}

func layerOf(req transfer.Request) layer {
	return layer{Blob: layerdelta.Blob{Digest: req.Digest, Size: req.Size}, Repository: req.Repository, Root: req.Root}
}

// usableBaseSize returns the size of a layer if this site's registry has it for its repository, and its image is not purged.
// Otherwise it returns 0. The registry itself may still have purged blobs, so the store or an image must name the layer.
func (s *Site) usableBaseSize(ctx context.Context, l layer) int64 {
	local := s.Content.Local
	if local.Registry == nil || s.Content.Desired.Catalog().Purged(l.Repository, l.Root) {
		return 0
	}
	if has, _ := local.Store.HasBlob(l.Repository, l.Digest); !has && (l.Root == "" || !s.Content.IsPartOf(ctx, l.Repository, l.Root, l.Digest)) {
		return 0
	}
	return s.sizeInRegistry(ctx, l)
}

// sizeInRegistry returns the size of a layer in this site's registry, or 0.
func (s *Site) sizeInRegistry(ctx context.Context, l layer) int64 {
	if s.Content.Local.Registry != nil {
		if size, err := s.Content.StatBlob(ctx, l.Repository, l.Digest); err == nil {
			return size
		}
	}
	return 0
}

// opener reads a layer from the spool, or else from the registry.
func (s *Site) opener(ctx context.Context, l layer) layerdelta.Opener {
	return func() (io.ReadCloser, error) {
		if s.inSpool(l.Digest) {
			if r, err := s.Content.Local.Store.Spool().Open(l.Digest); err == nil {
				return struct {
					io.Reader
					io.Closer
				}{io.NewSectionReader(r, 0, r.Size()), r}, nil
			}
		}
		if content, err := s.Content.ReadSmall(ctx, l.Repository, l.Digest, l.Size); err == nil {
			return io.NopCloser(bytes.NewReader(content)), nil
		}
		return s.Content.OpenBlob(ctx, l.Repository, l.Digest, 0, l.Size)
	}
}

// unpackBase copies the tar of a base into a temporary file, where no clean-up of the registry removes it.
func (s *Site) unpackBase(ctx context.Context, base layer) (layerdelta.File, error) {
	blob, err := s.opener(ctx, base)()
	if err != nil {
		return nil, fmt.Errorf("reading the base: %w", err)
	}
	defer blob.Close()
	tar, err := s.scratch.File()
	if err != nil {
		return nil, err
	}
	if err := layerdelta.Unpack(ctx, blob, base.Digest, tar); err != nil {
		return nil, errors.Join(fmt.Errorf("unpacking the base: %w", err), tar.Close())
	}
	return tar, nil
}

// readHead returns the first bytes of a blob of the registry.
func (s *Site) readHead(ctx context.Context, l layer, limit int64) ([]byte, error) {
	head := make([]byte, min(l.Size, limit))
	r, err := s.Content.OpenBlob(ctx, l.Repository, l.Digest, 0, int64(len(head)))
	if err != nil {
		return nil, err
	}
	defer r.Close()
	_, err = io.ReadFull(r, head)
	return head, err
}

func seconds(s float64) time.Duration {
	if s > 0 { // and not NaN
		return time.Duration(min(s, 1e6) * float64(time.Second))
	}
	return 0
}
