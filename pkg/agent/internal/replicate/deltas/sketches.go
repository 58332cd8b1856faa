package deltas

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/store"
)

// maxSketches bounds the sketches of a site, and with them the time of a search. Each takes about 800 bytes.
const maxSketches = 16384

// sketches has the sketches of the layers that this site has met last. The registry need not have those layers.
type sketches struct {
	store  *store.Store
	logger *slog.Logger
	making wait.Locks // by digest

	mu       sync.Mutex
	byDigest map[string]*layer // nil until the store was read
	order    []*layer          // the oldest first
}

// lock locks mu. The first call reads the store.
func (c *sketches) lock() {
	if c.mu.Lock(); c.byDigest != nil {
		return
	}
	c.byDigest = map[string]*layer{}
	stored, _ := c.store.Sketches() // they can be made again
	for _, value := range stored {
		if l := new(layer); json.Unmarshal(value, l) == nil {
			c.add(l)
		}
	}
}

func (c *sketches) add(l *layer) {
	if len(c.order) == maxSketches {
		delete(c.byDigest, c.order[0].Digest)
		c.order = slices.Delete(c.order, 0, 1)
	}
	c.byDigest[l.Digest], c.order = l, append(c.order, l)
}

// get returns the sketch of a layer, or nil.
func (c *sketches) get(digest string) layerdelta.Sketch {
	c.lock()
	defer c.mu.Unlock()
	if l := c.byDigest[digest]; l != nil {
		return l.Sketch
	}
	return nil
}

// obtain returns the sketch of a layer. If there is none, one caller at a time calls find for it.
func (c *sketches) obtain(ctx context.Context, l layer, find func() (layerdelta.Sketch, error)) (_ layerdelta.Sketch, err error) {
	done, err := c.making.Lock(ctx, l.Digest)
	if err != nil {
		return nil, err
	}
	defer done()
	if known := c.get(l.Digest); known != nil {
		return known, nil
	}
	if l.Sketch, err = find(); err != nil || len(l.Sketch) == 0 {
		return nil, err
	}
	c.lock()
	c.add(&l)
	c.mu.Unlock()
	value, _ := json.Marshal(l) // it has only strings, numbers and bytes
	if err := c.store.AddSketch(value, maxSketches); err != nil {
		c.logger.Debug("a sketch was not stored", "digest", l.Digest, "error", err) // other parts report a disk that fails
	}
	return l.Sketch, nil
}

// like returns the other layers that are similar to one, the newest first.
func (c *sketches) like(target layer) (found []candidate) {
	c.lock()
	defer c.mu.Unlock()
	for _, l := range slices.Backward(c.order) {
		if similarity := target.Sketch.In(l.Sketch); similarity > 0 && l.Digest != target.Digest {
			found = append(found, candidate{*l, similarity})
		}
	}
	return found
}

// makeSketch reads a layer of this site's registry.
func (s *Site) makeSketch(ctx context.Context, l layer) (sketch layerdelta.Sketch, err error) {
	err = s.limited(ctx, func() error {
		sketch, err = layerdelta.SketchOf(ctx, s.opener(ctx, l))
		return err
	})
	return sketch, err
}

// localSketch returns the sketch of a layer of this site's registry, or nil.
func (s *Site) localSketch(ctx context.Context, l layer) layerdelta.Sketch {
	sketch, _ := s.sketches.obtain(ctx, l, func() (layerdelta.Sketch, error) { return s.makeSketch(ctx, l) })
	return sketch
}
