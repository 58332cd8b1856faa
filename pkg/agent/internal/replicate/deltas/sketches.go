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

// maxSketches bounds the sketches of a site, and with them the time of a search. Each takes about 800 bytes.
const maxSketches = 16384

// sketchCache has the layers that this site has seen most recently, each with its sketch if that was needed. The registry
// need not have them.
type sketchCache struct {
	store       *store.Store
	logger      *slog.Logger
	lookupLocks wait.Locks // by digest

	mu     sync.Mutex
	layers lru.Cache[string, *layer] // by digest; nil until the store was read
}

// lock locks mu. The first call reads the store.
func (c *sketchCache) lock() {
	c.mu.Lock()
	if c.layers != nil {
		return
	}
	c.layers = lru.NewUnlocked[string, *layer](maxSketches, nil)
	stored, _ := c.store.Sketches() // they can be made again
	for _, value := range stored {
		if l := new(layer); json.Unmarshal(value, l) == nil {
			c.layers.Add(l.Digest, l)
		}
	}
}

// add remembers a layer, unless it is known and brings no sketch.
func (c *sketchCache) add(l layer) {
	c.lock()
	defer c.mu.Unlock()
	if l.Sketch == nil && c.layers.Contains(l.Digest) {
		return
	}
	c.layers.Add(l.Digest, &l)
	value, _ := json.Marshal(l) // it has only strings, numbers and bytes
	if err := c.store.AddSketch(value, maxSketches); err != nil {
		c.logger.Debug("a sketch was not stored", "digest", l.Digest, "error", err) // other parts report a disk that fails
	}
}

// get returns the sketch of a layer, or nil.
func (c *sketchCache) get(digest string) layerdelta.Sketch {
	c.lock()
	defer c.mu.Unlock()
	if l, known := c.layers.Peek(digest); known {
		return l.Sketch
	}
	return nil
}

// getOrCreate returns the sketch of a layer. If there is none, one caller at a time calls find for it.
func (c *sketchCache) getOrCreate(ctx context.Context, l layer, create func() (layerdelta.Sketch, error)) (_ layerdelta.Sketch, err error) {
	unlock, err := c.lookupLocks.Lock(ctx, l.Digest)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if known := c.get(l.Digest); known != nil {
		return known, nil
	}
	if l.Sketch, err = create(); err != nil || len(l.Sketch) == 0 {
		return nil, err
	}
	c.add(l)
	return l.Sketch, nil
}

// findSimilar returns the other layers that are similar to one, and those of about its size that have no sketch. The most
// similar come first, then those closest in size, and then the newest.
func (c *sketchCache) findSimilar(target layer) (found []candidate) {
	c.lock()
	all := c.layers.Values()
	c.mu.Unlock()
	for _, l := range slices.Backward(all) {
		other := candidateOf(*l, target)
		if l.Digest != target.Digest && (other.similarity > 0 || l.Sketch == nil && sizeRatio(l.Size, target.Size) < 2) {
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

// Delivered notes a blob that the registry has now, so that it is a base also for other repositories.
func (s *Site) Delivered(req transfer.Request) {
	if req.Size >= layerdelta.MinLayerSize && s.Config.Delta != "never" {
		s.sketches.add(layerOf(req))
	}
}

// makeSketch reads a layer of this site's registry.
func (s *Site) makeSketch(ctx context.Context, l layer) (sketch layerdelta.Sketch, err error) {
	err = withSlot(ctx, s.sketchSlots, func() error {
		sketch, err = layerdelta.SketchOf(ctx, s.opener(ctx, l))
		return err
	})
	return sketch, err
}

// localSketch returns the sketch of a layer of this site's registry, or nil.
func (s *Site) localSketch(ctx context.Context, l layer) layerdelta.Sketch {
	sketch, _ := s.sketches.getOrCreate(ctx, l, func() (layerdelta.Sketch, error) { return s.makeSketch(ctx, l) })
	return sketch
}
