package deltas

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// maxSketches is the maximum number of layers in a sketchCache. It also limits the time of a search, which
// compares all of them. Each takes about 800 bytes.
const maxSketches = 16384

// sketchCache has the layers that this site has seen most recently, as possible bases for deltas. A layer has
// its sketch, a small sample of its content, once that has been needed. The cache is kept in the store across
// restarts. The registry does not necessarily have the layers.
type sketchCache struct {
	store  *store.Store
	logger *slog.Logger
	// lookupLocks lets only one caller at a time create the sketch for a digest.
	lookupLocks wait.Locks

	mu sync.Mutex
	// layers is keyed by digest. It is nil until the store has been read.
	layers lru.Cache[string, *layer]
}

// lock locks c.mu, which the caller must unlock. The first call also loads the cache from the store.
func (c *sketchCache) lock() {
	c.mu.Lock()
	if c.layers != nil {
		return
	}

	c.layers = lru.NewUnlocked[string, *layer](maxSketches, nil)
	// Errors are ignored, since sketches can be made again.
	stored, _ := c.store.Sketches()
	for _, value := range stored {
		l := new(layer)
		if err := json.Unmarshal(value, l); err == nil {
			c.layers.Add(l.Digest, l)
		}
	}
}

// add puts a layer into the cache and the store. A layer without a sketch does not replace an existing entry.
func (c *sketchCache) add(l layer) {
	c.lock()
	defer c.mu.Unlock()
	if l.Sketch == nil && c.layers.Contains(l.Digest) {
		return
	}
	c.layers.Add(l.Digest, &l)

	// Marshal cannot fail, since a layer has only strings, numbers and bytes.
	value, _ := json.Marshal(l)
	if err := c.store.AddSketch(value, maxSketches); err != nil {
		// The level is low because other parts of the agent report a failing disk.
		c.logger.Debug("a sketch was not stored", "digest", l.Digest, "error", err)
	}
}

// get returns the sketch of a layer, or nil if the cache has none.
func (c *sketchCache) get(digest string) layerdelta.Sketch {
	c.lock()
	defer c.mu.Unlock()
	if l, known := c.layers.Peek(digest); known {
		return l.Sketch
	}
	return nil
}

// getOrCreate returns the sketch of a layer. If the cache has none, it calls create and stores the result. For
// each layer, only one call of create runs at a time. It returns nil if create returns no sketch.
func (c *sketchCache) getOrCreate(
	ctx context.Context, l layer, create func() (layerdelta.Sketch, error),
) (_ layerdelta.Sketch, err error) {
	unlock, err := c.lookupLocks.Lock(ctx, l.Digest)
	if err != nil {
		return nil, err
	}
	defer unlock()

	if known := c.get(l.Digest); known != nil {
		return known, nil
	}

	l.Sketch, err = create()
	if err != nil || len(l.Sketch) == 0 {
		return nil, err
	}
	c.add(l)
	return l.Sketch, nil
}

// findSimilar returns the cached layers that are similar to target, and those that have no sketch but about
// the same size. The most similar come first. Layers without a sketch follow, the closest in size first. Among
// equals, the newest comes first.
func (c *sketchCache) findSimilar(target layer) (found []candidate) {
	c.lock()
	all := c.layers.Values()
	c.mu.Unlock()

	for _, l := range slices.Backward(all) {
		if l.Digest == target.Digest {
			continue
		}
		other := candidateOf(*l, target)
		mayBeSimilar := l.Sketch == nil && sizeRatio(l.Size, target.Size) < 2
		if other.isSimilar() || mayBeSimilar {
			found = append(found, other)
		}
	}

	slices.SortStableFunc(found, func(a, b candidate) int {
		if a.similarity == 0 && b.similarity == 0 {
			return cmp.Compare(sizeRatio(a.Size, target.Size), sizeRatio(b.Size, target.Size))
		}
		return a.compare(b)
	})
	return found
}

// sizeRatio returns the larger of two sizes divided by the smaller.
func sizeRatio(a, b int64) float64 { return float64(max(a, b)) / float64(max(min(a, b), 1)) }

// Delivered is called when the registry has received a blob. It records the blob as a possible base, also for
// the layers of other repositories. It does nothing if the blob is too small, or if deltas are turned off.
func (s *Site) Delivered(req transfer.Request) {
	if req.Size >= layerdelta.MinLayerSize && s.Config.Delta != "never" {
		s.sketches.add(layerOf(req))
	}
}

// makeSketch reads a layer that this site has, and computes its sketch. It does not use the cache.
func (s *Site) makeSketch(ctx context.Context, l layer) (sketch layerdelta.Sketch, err error) {
	err = withSlot(ctx, s.sketchSlots, func() error {
		sketch, err = layerdelta.SketchOf(ctx, s.opener(ctx, l))
		return err
	})
	return sketch, err
}

// localSketch returns the sketch of a layer that this site has, and makes it if the cache has none. It returns
// nil if that fails.
func (s *Site) localSketch(ctx context.Context, l layer) layerdelta.Sketch {
	sketch, _ := s.sketches.getOrCreate(ctx, l, func() (layerdelta.Sketch, error) { return s.makeSketch(ctx, l) })
	return sketch
}
