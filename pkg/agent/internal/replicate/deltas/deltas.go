// Package deltas lets a site receive a layer as a delta: its difference from a similar layer, the base, that the site
// already has. A site can have three roles:
//
//   - The receiver searches for a base, asks its source for an offer, decides between the delta and the whole layer,
//     and rebuilds the layer. This begins in rebuild.go, and rules.go has the decisions.
//   - The maker is the first site on the way up that has both layers. It estimates and makes the delta (make.go).
//   - The sites between them forward the requests and the delta (offers.go).
//
// To find a base, a site compares sketches, which are small samples of the content of layers. DESIGN.md explains the
// design, and the package layerdelta has the format.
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
	// maxWorkers is the maximum number of workers for one delta. It also limits their memory.
	maxWorkers = 4
	// maxCached is the maximum number of entries in each map of a Site that is filled through makeRoom.
	maxCached = 4096
)

// Deps are the dependencies of a Site.
type Deps struct {
	Config *config.Config
	// Content gives access to this site's registry, store and fetcher, and to other sites.
	Content *source.Server

	// DiskFull reports whether the disk is so full that temporary files must stop growing. It may be nil.
	DiskFull func() bool
	// Saved is called after each rebuild, with the number of bytes that the delta has saved on this site's
	// link.
	Saved func(int64)

	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Site makes, forwards and applies the deltas of one site. Its only persistent state is the sketches. Deltas
// are in the spool like any other content, and everything else is found again after a restart.
type Site struct {
	Deps
	scratch  layerdelta.Scratch // creates the temporary files
	lanes    lanes              // schedules the making and applying of deltas
	sketches sketchCache

	// These semaphores limit concurrent work. Sketches have their own, since a sketch takes much longer than an estimate.
	estimateSlots, sketchSlots chan struct{}
	earlyUnpackSlot            chan struct{}

	layersMetric *prometheus.CounterVec
	madeMetric   *prometheus.CounterVec

	// ctx is the context of the background work, and wg waits for that work.
	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup

	// mu guards the fields below.
	mu sync.Mutex
	// offers has the deltas that this site is making, has made, or has forwarded.
	offers map[offerKey]*offerEntry
	// attempts has the running attempts to rebuild a layer, by the layer's digest.
	attempts map[string]*attempt
	// rebuildFailures has the time at which the rebuild of a layer last failed, by the layer's digest.
	rebuildFailures map[string]time.Time
	// costs has, by repository, how many bytes have crossed the link for recent layers, the newest first.
	costs map[string][]layerCost
	// groupLibraries has, for each group below that has requested a delta, the set of compression libraries
	// with which it can compress a rebuilt layer again. The set is a recompress.Set.
	groupLibraries map[string]uint64
	// pendingImages has the images whose deltas are to be made in advance. The first one is being processed.
	pendingImages []transfer.Request
}

// New returns a Site, and registers its metrics. The caller must call Close.
func New(deps Deps) (*Site, error) {
	newCounter := func(name, help string, results ...string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{"result"})
		// Create all series, so that they are exported with the value 0.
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
		offers:          map[offerKey]*offerEntry{},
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

// The values of the metrics' label "result".
const (
	resultRebuilt  = "rebuilt"  // the layer was rebuilt from a delta
	resultFailed   = "failed"   // the layer could not be rebuilt, or the delta could not be made
	resultNoBase   = "no_base"  // this site has no base for the layer
	resultNoOffer  = "no_offer" // the source has offered no delta
	resultNoGain   = "no_gain"  // the whole layer was the better choice
	resultMade     = "made"     // the delta was made
	resultUnwanted = "unwanted" // the work on the delta was cancelled
)

// Close cancels the deltas that are being made, and waits until that work has ended.
func (s *Site) Close() {
	// New work is started under s.mu and only while s.ctx is alive, so none is added to s.wg after this.
	s.mu.Lock()
	s.stop()
	s.mu.Unlock()
	s.wg.Wait()
}

// workerCount returns the number of workers for one delta.
func workerCount() int { return min(runtime.GOMAXPROCS(0), maxWorkers) }

// makeRoom deletes arbitrary entries from m until it has fewer than maxCached. It returns m, so that the
// caller can add an entry in the same statement.
func makeRoom[K comparable, V any](m map[K]V) map[K]V {
	for k := range m {
		if len(m) < maxCached {
			break
		}
		delete(m, k)
	}
	return m
}

// withSlot waits for a free slot in a semaphore, and holds it while it calls fn. It returns an error if ctx
// ends first.
func withSlot(ctx context.Context, slots chan struct{}, fn func() error) error {
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
		return fn()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// layer is a blob, together with an image that contains it. The sketchCache stores it as JSON, so the names of
// its fields must not change.
type layer struct {
	layerdelta.Blob
	// Repository and Root are the repository and the digest of the image. Root is empty if the image is
	// unknown.
	Repository, Root string
	// Sketch is nil if it has not been made or looked up.
	Sketch layerdelta.Sketch
}

// layerOf returns the layer that a request asks for, without its sketch.
func layerOf(req transfer.Request) layer {
	return layer{
		Blob:       layerdelta.Blob{Digest: req.Digest, Size: req.Size},
		Repository: req.Repository,
		Root:       req.Root,
	}
}

// usableBaseSize returns the size of a layer if it may serve as a base: this site's registry has it in the
// layer's repository, and its image is not purged. Otherwise it returns 0.
func (s *Site) usableBaseSize(ctx context.Context, l layer) int64 {
	local := s.Content.Local
	if size := local.ProgramSize(l.Repository, l.Digest); size > 0 {
		return size
	}
	if local.Registry == nil || s.Content.Desired.Catalog().Purged(l.Repository, l.Root) {
		return 0
	}

	// The registry may still have the blobs of purged images, so its answer is not enough. The store must also list the
	// layer for the repository, or the layer must be part of an image there.
	isListed, _ := local.Store.HasBlob(l.Repository, l.Digest)
	if !isListed && l.Root != "" {
		isListed = s.Content.IsPartOf(ctx, l.Repository, l.Root, l.Digest)
	}
	if !isListed {
		return 0
	}
	return s.sizeInRegistry(ctx, l)
}

// sizeInRegistry returns the size of a layer in this site's registry. It returns 0 if the site has no
// registry, the layer is not there, or the request fails.
func (s *Site) sizeInRegistry(ctx context.Context, l layer) int64 {
	if s.Content.Local.Registry == nil {
		return s.Content.Local.ProgramSize(l.Repository, l.Digest)
	}
	size, err := s.Content.StatBlob(ctx, l.Repository, l.Digest)
	if err != nil {
		return 0
	}
	return size
}

// opener returns a function that opens a layer. It reads the layer from the spool if it is there, and
// otherwise from the registry. A small layer may come from memory.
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
		return s.Content.OpenBlob(ctx, l.Repository, l.Digest, 0 /* off */, l.Size)
	}
}

// unpackBase decompresses a base into a temporary file, which the caller must close. That copy is safe from
// any clean-up of the registry. If packed is true, the file gets the base as it is.
func (s *Site) unpackBase(ctx context.Context, base layer, packed bool) (layerdelta.File, error) {
	blob, err := s.opener(ctx, base)()
	if err != nil {
		return nil, fmt.Errorf("reading the base: %w", err)
	}
	defer blob.Close()

	file, err := layerdelta.ReadBase(ctx, blob, base.Digest, packed, s.scratch.File)
	if err != nil {
		return nil, fmt.Errorf("unpacking the base: %w", err)
	}
	return file, nil
}

// readHead returns the first bytes of a layer in this site's registry, up to limit.
func (s *Site) readHead(ctx context.Context, l layer, limit int64) ([]byte, error) {
	head := make([]byte, min(l.Size, limit))
	r, err := s.Content.OpenBlob(ctx, l.Repository, l.Digest, 0 /* off */, int64(len(head)))
	if err != nil {
		return nil, err
	}
	defer r.Close()
	_, err = io.ReadFull(r, head)
	return head, err
}

// seconds converts a number of seconds, which may come from another site, to a Duration. It returns 0 for a
// negative number or NaN, and limits a large number so that it cannot overflow.
func seconds(s float64) time.Duration {
	const maxSeconds = 1e6
	if s > 0 {
		return time.Duration(min(s, maxSeconds) * float64(time.Second))
	}
	return 0
}
