// Package savings finds out what an update costs. It reads two images from registries, and makes the deltas of their
// layers as an agent does.
package savings

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"runtime"
	"slices"
	"sync"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/view"
)

// Job is one comparison.
type Job struct {
	Platform string // or "all"
	Insecure bool
	CAFile   string
	// Progress gets the part of the work that is done, from 0 to 1. Its calls do not overlap.
	Progress func(done float64, text string)

	old, next *source
	sketches  map[layerdelta.Blob]layerdelta.Sketch

	mu          sync.Mutex
	read, total int64 // bytes of downloads: so far, and about all
}

// task is a layer that may get a delta.
type task struct {
	row   *view.SavingsLayer
	image layerdelta.Image
	bases []layerdelta.Blob // the likeliest first
}

// Run compares two references.
func (j *Job) Run(ctx context.Context, old, next string) (doc view.Savings, err error) {
	var platforms registry.PlatformSelector
	if j.Platform != "all" {
		if platforms, err = registry.ParsePlatforms([]string{j.Platform}); err != nil {
			return doc, &advice.Problem{
				Usage: true,
				What:  fmt.Sprintf("--platform %q is not valid: write OS/ARCHITECTURE[/VARIANT], such as linux/arm64", j.Platform),
			}
		}
	}
	if j.old, err = parse(old); err != nil {
		return doc, err
	}
	if j.next, err = parse(next); err != nil {
		return doc, err
	}
	for _, s := range []*source{j.old, j.next} {
		err := s.load(ctx, j, platforms)
		if s.client != nil {
			defer s.client.CloseIdleConnections()
		}
		if err != nil {
			return doc, s.explain(err)
		}
	}
	j.sketches = map[layerdelta.Blob]layerdelta.Sketch{}
	doc, tasks := j.plan()
	if len(doc.Images) == 0 {
		return doc, fmt.Errorf("the images have no platform in common: the old one is for %s, and the new one for %s",
			j.old.images[0].Platform, j.next.images[0].Platform)
	}
	for _, t := range tasks {
		if err := j.measure(ctx, t); err != nil {
			return doc, err
		}
		doc.SentBytes -= t.row.Bytes - t.row.SentBytes
		doc.RebuildSeconds += t.row.RebuildSeconds
		doc.Factor = float64(doc.ChangedBytes) / float64(doc.SentBytes)
	}
	return doc, nil
}

// plan returns the document as it is without deltas, and the deltas to try.
func (j *Job) plan() (doc view.Savings, tasks []task) {
	doc = view.Savings{
		SchemaVersion: view.SchemaVersion,
		Old:           j.old.String(),
		New:           j.next.String(),
		NewPlatforms:  []string{},
		Factor:        1,
	}
	known := map[layerdelta.Blob]string{} // the reasons why layers are not sent
	for _, old := range j.old.images {
		for _, layer := range old.Layers {
			known[layer] = view.NoDeltaUnchanged
		}
	}
	for _, next := range j.next.images {
		at := slices.IndexFunc(j.old.images, next.Fits)
		if at < 0 {
			doc.NewPlatforms = append(doc.NewPlatforms, next.Platform)
			continue
		}
		rows := make([]view.SavingsLayer, len(next.Layers))
		for i, layer := range next.Layers {
			row := &rows[i]
			*row = (view.SavingsLayer{Digest: layer.Digest, Bytes: layer.Size, Reason: known[layer]})
			if row.Reason != "" {
				continue
			}
			known[layer] = view.NoDeltaShared
			row.SentBytes = layer.Size
			doc.ChangedBytes += layer.Size
			if layer.Size < layerdelta.MinLayerSize {
				row.Reason = view.NoDeltaSmall
			} else if bases := layerdelta.Candidates(j.old.images[at], next, i); len(bases) == 0 {
				row.Reason = view.NoDeltaBase
			} else {
				tasks = append(tasks, task{row, next, bases})
				j.total += 4 * layer.Size // both layers are read for their sketches, and for the delta
			}
		}
		doc.Images = append(doc.Images, view.SavingsImage{Platform: next.Platform, Layers: rows})
	}
	doc.SentBytes = doc.ChangedBytes
	return doc, tasks
}

// mostSimilar returns the base that an agent chooses.
func (j *Job) mostSimilar(ctx context.Context, target layerdelta.Blob, bases []layerdelta.Blob) layerdelta.Blob {
	if len(bases) == 1 {
		return bases[0]
	}
	sketchOf := func(s *source, b layerdelta.Blob) layerdelta.Sketch {
		if _, known := j.sketches[b]; !known {
			j.sketches[b], _ = layerdelta.SketchOf(ctx, j.opener(ctx, s, b)) // making the delta reports an error
		}
		return j.sketches[b]
	}
	best := bases[0]
	bestShare := -1.0
	for _, b := range bases {
		if share, unrelated := sketchOf(j.next, target).Similarity(sketchOf(j.old, b)); share > bestShare && !unrelated {
			best = b
			bestShare = share
		}
		if bestShare > 0.95 {
			break // save the download of the others
		}
	}
	return best
}

// measure makes the delta of a layer, within the default limits of an agent, and completes its row.
func (j *Job) measure(ctx context.Context, t task) error {
	row := t.row
	target := layerdelta.Blob{Digest: t.row.Digest, Size: t.row.Bytes}
	base := j.mostSimilar(ctx, target, t.bases)
	row.Base = base.Digest
	scratch := layerdelta.Scratch{Limit: int64(config.DefaultDeltaScratch)}
	tar, err := scratch.File()
	if err != nil {
		return j.old.explain(err)
	}
	defer tar.Close()
	blob, err := j.opener(ctx, j.old, base)()
	if err == nil {
		err = layerdelta.Unpack(ctx, blob, base.Digest, tar)
		blob.Close()
	}
	if err != nil {
		return j.old.explain(fmt.Errorf("layer %s: %w", digests.Short(base.Digest), err))
	}
	delta, err := layerdelta.Make(ctx, tar, j.opener(ctx, j.next, target), layerdelta.Options{
		Libraries: layerdelta.Libraries(),
		Workers:   min(runtime.GOMAXPROCS(0), 4),
		Scratch:   scratch.File,
		Memory:    int64(2 * config.LeastDeltaMemory),
	})
	if errors.Is(err, layerdelta.ErrNoRecipe) {
		row.Reason = view.NoDeltaCompression
		return nil
	} else if err != nil {
		return j.next.explain(fmt.Errorf("layer %s: %w", digests.Short(row.Digest), err))
	}
	row.Builder = delta.Builder
	row.DeltaBytes = delta.Size
	row.RecipeBytes = delta.Recipe
	switch {
	case float64(delta.Size) < layerdelta.MaxDeltaShare*float64(row.Bytes):
		row.SentBytes = delta.Size
		row.RebuildSeconds = delta.Rebuild.Seconds()
	case slices.Contains(t.image.Layers, base): // the new image still has the base, so it is not an earlier version
		row.Reason = view.NoDeltaBase
	default:
		row.Reason = view.NoDeltaDifferent
	}
	return delta.Close()
}

// opener opens a layer, and reports the progress while it is read.
func (j *Job) opener(ctx context.Context, s *source, b layerdelta.Blob) layerdelta.Opener {
	return func() (io.ReadCloser, error) {
		r, err := s.client.OpenBlob(ctx, s.Repository, b.Digest, 0, b.Size)
		return &counted{r, j, "layer " + digests.Short(b.Digest)}, err
	}
}

type counted struct {
	io.ReadCloser
	j    *Job
	text string
}

func (c *counted) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	c.j.mu.Lock()
	defer c.j.mu.Unlock()
	c.j.read += int64(n)
	c.j.Progress(1-math.Exp(-2*float64(c.j.read)/float64(c.j.total)), c.text) // how often a layer is read is not known
	return n, err
}
