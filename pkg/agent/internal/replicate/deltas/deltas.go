// Package deltas sends a layer as its difference from an older one. DESIGN.md has the model.
package deltas

import (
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
	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// maxWorkers bounds the threads for one delta, and with them its memory.
	maxWorkers = 4
	// spareDisk is the space that temporary files must leave free on the disk of the agent's databases.
	spareDisk = 1 << 30
	// maxCached bounds the offers and the failures that are kept.
	maxCached = 4096
)

// Deps are the parts that a Site needs.
type Deps struct {
	Config  *config.Config
	Env     *env.Env
	Content *source.Server
	// Saved is called with the bytes that a delta has saved on this site's link.
	Saved   func(int64)
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Site makes, forwards and applies the deltas of one site. It stores nothing: deltas are in the spool like other
// content, and all else is found again after a restart.
type Site struct {
	Deps
	scratch    layerdelta.Scratch
	lanes      lanes
	estimating chan struct{} // limits concurrent estimates
	rebuilds   *prometheus.CounterVec
	made       *prometheus.CounterVec

	ctx  context.Context // of the jobs
	stop context.CancelFunc
	wg   sync.WaitGroup

	mu     sync.Mutex
	offers map[offerKey]*offer
	failed map[string]time.Time // when the rebuild of a layer last failed, by its digest
}

// New returns the deltas of a site. Close must follow.
func New(d Deps) (*Site, error) {
	counter := func(name, help string, results ...string) *prometheus.CounterVec {
		c := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{"result"})
		for _, r := range results {
			c.WithLabelValues(r)
		}
		return c
	}
	s := &Site{
		Deps: d, estimating: make(chan struct{}, 2), offers: map[offerKey]*offer{}, failed: map[string]time.Time{},
		rebuilds: counter("fanout_delta_layers_total", "Layers for which this site considered a delta, by result.",
			resultRebuilt, resultFailed, resultNoBase, resultNoOffer, resultNoGain),
		made: counter("fanout_delta_made_total", "Deltas that this site has begun to make, by result.",
			resultMade, resultFailed, resultUnwanted),
	}
	s.scratch.Dir, s.scratch.Limit = d.Config.DataDir, int64(cmp.Or(d.Config.Limits.DeltaScratch, config.DefaultDeltaScratch))
	s.scratch.Full = func() bool {
		free, total, ok := d.Env.DiskSpace(d.Config.DataDir)
		return ok && free < min(spareDisk, total/10)
	}
	s.ctx, s.stop = context.WithCancel(context.Background())
	return s, errors.Join(d.Metrics.Register(s.rebuilds), d.Metrics.Register(s.made))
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

func workers() int { return min(runtime.GOMAXPROCS(0), maxWorkers) }

// localSize returns the size of a blob, if this site knows that a repository of its registry has it.
func (s *Site) localSize(ctx context.Context, repo, digest string) (size int64, has bool) {
	local := s.Content.Local
	if has, err := local.Store.HasBlob(repo, digest); err != nil || !has || local.Registry == nil {
		return 0, false
	}
	size, err := s.Content.StatBlob(ctx, repo, digest)
	return size, err == nil
}

// unpack copies the tar of a base into a temporary file, where no clean-up of the registry removes it.
func (s *Site) unpack(ctx context.Context, repo string, base layerdelta.Blob) (layerdelta.File, error) {
	blob, err := s.Content.OpenBlob(ctx, repo, base.Digest, 0, base.Size)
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

// head returns the first bytes of a blob of the registry.
func (s *Site) head(ctx context.Context, repo string, b layerdelta.Blob, limit int64) ([]byte, error) {
	head := make([]byte, min(b.Size, limit))
	r, err := s.Content.OpenBlob(ctx, repo, b.Digest, 0, int64(len(head)))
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
