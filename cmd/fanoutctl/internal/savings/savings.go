// Package savings computes how many bytes an update of an image sends over a link. It reads the old and the
// new image from registries, and makes the deltas of their layers in the same way as an agent. A delta describes
// a new layer by its differences from an old layer, the base.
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

// Job compares two images. Set the exported fields, and call Run once.
type Job struct {
	Platform string // the platform to compare, such as "linux/amd64", or "all"
	Insecure bool   // accept any certificate, and allow plain HTTP
	CAFile   string // the CA of the registries' certificates
	// Progress receives the fraction of the work that is done, from 0 to 1. Its calls do not overlap.
	Progress func(done float64, text string)

	oldSource *source
	newSource *source
	// sketches caches the sketch of each layer, a small sample by which similar layers are recognized.
	sketches map[layerdelta.Blob]layerdelta.Sketch

	mu             sync.Mutex // protects bytesRead, and serializes the calls of Progress
	bytesRead      int64      // the bytes that were downloaded so far
	estimatedBytes int64      // an estimate of all bytes to download
}

// deltaTask is a new layer for which a delta is tried.
type deltaTask struct {
	row   *view.SavingsLayer // the layer's entry in the result
	image layerdelta.Image   // the new image that contains the layer
	bases []layerdelta.Blob  // the old layers that could be the delta's base, the likeliest first
}

// Run computes the cost of an update from the image oldRef to the image newRef.
func (j *Job) Run(ctx context.Context, oldRef, newRef string) (doc view.Savings, err error) {
	platforms, err := parsePlatform(j.Platform)
	if err != nil {
		return doc, err
	}
	if j.oldSource, err = parseSource(oldRef); err != nil {
		return doc, err
	}
	if j.newSource, err = parseSource(newRef); err != nil {
		return doc, err
	}

	for _, s := range []*source{j.oldSource, j.newSource} {
		defer s.close()
		if err := s.load(ctx, j, platforms); err != nil {
			return doc, s.explain(err)
		}
	}

	j.sketches = map[layerdelta.Blob]layerdelta.Sketch{}
	doc, tasks := j.plan()
	if len(doc.Images) == 0 {
		return doc, fmt.Errorf("the images have no platform in common: the old one is for %s, and the new one for %s",
			j.oldSource.images[0].Platform, j.newSource.images[0].Platform)
	}

	// The plan counts each changed layer at its full size. Subtract what each delta saves.
	for _, t := range tasks {
		if err := j.measure(ctx, t); err != nil {
			return doc, err
		}
		savedBytes := t.row.Bytes - t.row.SentBytes
		doc.SentBytes -= savedBytes
		doc.RebuildSeconds += t.row.RebuildSeconds
		doc.Factor = float64(doc.ChangedBytes) / float64(doc.SentBytes)
	}
	return doc, nil
}

// parsePlatform parses the value of Job.Platform.
func parsePlatform(platform string) (registry.PlatformSelector, error) {
	if platform == "all" {
		return registry.PlatformSelector{}, nil // the zero selector selects all platforms
	}
	selector, err := registry.ParsePlatforms([]string{platform})
	if err != nil {
		return selector, &advice.Error{
			Usage: true,
			What:  fmt.Sprintf("--platform %q is not valid: write OS/ARCHITECTURE[/VARIANT], such as linux/arm64", platform),
		}
	}
	return selector, nil
}

// plan returns the result as it would be without any deltas, and the deltas to try. Each task points to its
// layer's row in the result. For a layer without a task, the row's Reason says why it gets no delta.
func (j *Job) plan() (doc view.Savings, tasks []deltaTask) {
	doc = view.Savings{
		SchemaVersion: view.SchemaVersion,
		Old:           j.oldSource.String(),
		New:           j.newSource.String(),
		NewPlatforms:  []string{},
		Factor:        1,
	}

	// skipReasons contains the layers that need not be sent, each with its reason.
	skipReasons := map[layerdelta.Blob]string{}
	for _, oldImage := range j.oldSource.images {
		for _, layer := range oldImage.Layers {
			skipReasons[layer] = view.NoDeltaUnchanged
		}
	}

	for _, newImage := range j.newSource.images {
		oldImage, ok := j.oldSource.imageForPlatformOf(newImage)
		if !ok {
			doc.NewPlatforms = append(doc.NewPlatforms, newImage.Platform)
			continue
		}

		rows := make([]view.SavingsLayer, len(newImage.Layers))
		for i, layer := range newImage.Layers {
			row := &rows[i]
			row.Digest = layer.Digest
			row.Bytes = layer.Size
			if reason, isSkipped := skipReasons[layer]; isSkipped {
				row.Reason = reason
				continue
			}

			// Count this layer as sent. If it appears again, as in another platform, it is skipped as shared.
			skipReasons[layer] = view.NoDeltaShared
			row.SentBytes = layer.Size
			doc.ChangedBytes += layer.Size
			if layer.Size < layerdelta.MinLayerSize {
				row.Reason = view.NoDeltaSmall
				continue
			}

			bases := layerdelta.Candidates(oldImage, newImage, i)
			if len(bases) == 0 {
				row.Reason = view.NoDeltaBase
				continue
			}
			tasks = append(tasks, deltaTask{row: row, image: newImage, bases: bases})
			// Both the layer and its base are read twice: for their sketches, and for the delta.
			j.estimatedBytes += 4 * layer.Size
		}
		doc.Images = append(doc.Images, view.SavingsImage{Platform: newImage.Platform, Layers: rows})
	}

	doc.SentBytes = doc.ChangedBytes
	return doc, tasks
}

// mostSimilarBase returns the base that an agent would choose for the target layer. bases must not be empty.
func (j *Job) mostSimilarBase(ctx context.Context, target layerdelta.Blob, bases []layerdelta.Blob) layerdelta.Blob {
	// A base that has this fraction of the target's content is good enough, and the other bases need not be
	// downloaded.
	const sufficientShare = 0.95

	if len(bases) == 1 {
		return bases[0]
	}

	targetSketch := j.sketchOf(ctx, j.newSource, target)
	best := bases[0]
	bestShare := -1.0 // lower than any real share
	for _, b := range bases {
		share, unrelated := targetSketch.Similarity(j.sketchOf(ctx, j.oldSource, b))
		if share > bestShare && !unrelated {
			best = b
			bestShare = share
		}
		if bestShare > sufficientShare {
			break
		}
	}
	return best
}

// sketchOf returns the sketch of a layer. It downloads the layer unless the sketch is cached.
func (j *Job) sketchOf(ctx context.Context, s *source, layer layerdelta.Blob) layerdelta.Sketch {
	if _, known := j.sketches[layer]; !known {
		// An error is ignored here, because making the delta reports it.
		j.sketches[layer], _ = layerdelta.SketchOf(ctx, j.opener(ctx, s, layer))
	}
	return j.sketches[layer]
}

// measure makes the delta of a layer within the default limits of an agent, and writes the outcome into
// task.row.
func (j *Job) measure(ctx context.Context, task deltaTask) error {
	const maxWorkers = 4

	row := task.row
	target := layerdelta.Blob{Digest: task.row.Digest, Size: task.row.Bytes}
	base := j.mostSimilarBase(ctx, target, task.bases)
	row.Base = base.Digest

	// baseErr is kept apart, because it concerns another registry than all other errors.
	var baseErr error
	scratch := layerdelta.Scratch{Limit: int64(config.DefaultDeltaScratch)}
	unpack := func(ctx context.Context, packed bool) (layerdelta.File, error) {
		file, err := j.unpackBase(ctx, base, packed, &scratch)
		if err != nil && ctx.Err() == nil {
			baseErr = fmt.Errorf("layer %s: %w", digests.Short(base.Digest), err)
		}
		return file, err
	}

	delta, err := layerdelta.Make(ctx, unpack, j.opener(ctx, j.newSource, target), layerdelta.Options{
		Libraries: layerdelta.Libraries(),
		Workers:   min(runtime.GOMAXPROCS(0), maxWorkers),
		Scratch:   scratch.File,
		Memory:    int64(2 * config.LeastDeltaMemory),
	})
	if err != nil && baseErr != nil {
		return j.oldSource.explain(baseErr)
	}
	// The receiver needs a recipe to compress the layer to the same bytes again. Without a recipe the delta is
	// useless, so the whole layer counts as sent.
	if errors.Is(err, layerdelta.ErrNoRecipe) {
		row.Reason = view.NoDeltaCompression
		return nil
	}
	if err != nil {
		return j.newSource.explain(fmt.Errorf("layer %s: %w", digests.Short(row.Digest), err))
	}

	row.Builder = delta.Builder
	row.DeltaBytes = delta.Size
	row.RecipeBytes = delta.Recipe
	// The delta is only sent if it is sufficiently smaller than the layer.
	switch {
	case float64(delta.Size) < layerdelta.MaxDeltaShare*float64(row.Bytes):
		row.SentBytes = delta.Size
		row.RebuildSeconds = delta.Rebuild.Seconds()
	case slices.Contains(task.image.Layers, base):
		// The new image still contains the base, so the base is not an earlier version of this layer.
		row.Reason = view.NoDeltaBase
	default:
		row.Reason = view.NoDeltaDifferent
	}
	return delta.Close()
}

// unpackBase downloads a layer of the old image into a temporary file. It removes the compression, unless packed is true.
func (j *Job) unpackBase(
	ctx context.Context, base layerdelta.Blob, packed bool, scratch *layerdelta.Scratch,
) (layerdelta.File, error) {
	open := j.opener(ctx, j.oldSource, base)
	blob, err := open()
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	return layerdelta.ReadBase(ctx, blob, base.Digest, packed, scratch.File)
}

// opener returns a function that opens a layer. Reading from the layer reports the progress of the job.
func (j *Job) opener(ctx context.Context, s *source, b layerdelta.Blob) layerdelta.Opener {
	return func() (io.ReadCloser, error) {
		r, err := s.client.OpenBlob(ctx, s.Repository, b.Digest, 0 /* offset */, b.Size)
		return &progressReader{ReadCloser: r, job: j, text: "layer " + digests.Short(b.Digest)}, err
	}
}

// progressReader reports the progress of a job while a layer is read.
type progressReader struct {
	io.ReadCloser
	job  *Job
	text string
}

func (c *progressReader) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)

	c.job.mu.Lock()
	defer c.job.mu.Unlock()
	c.job.bytesRead += int64(n)

	// The downloads may exceed the estimate, because it is not known how often a layer is read. So use a curve
	// that approaches 1 without passing it. With the factor 2, it is at 86% when the estimate is reached.
	done := 1 - math.Exp(-2*float64(c.job.bytesRead)/float64(c.job.estimatedBytes))
	c.job.Progress(done, c.text)
	return n, err
}
