package layerdelta

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/reflate"
)

// maxLevels is how deep streams are unpacked. A war has two levels: its jars, and their classes.
const maxLevels = 2

const (
	// If one in manyChangesRatio bytes of a tar is in changed streams whose text resembles that of the base, opening
	// the streams usually pays.
	manyChangesRatio = 500
	// One in minorPartRatio bytes of a delta is not worth another pass over the tars.
	minorPartRatio = 20
)

// unpackBudget bounds the text of the streams that one level finds in a tar of some size.
func unpackBudget(tarSize int64) int64 { return 8*tarSize + 16<<20 }

// maxUnpacked bounds the size of a tar whose streams are unpacked. It is part of the format.
func maxUnpacked(tarSize int64) int64 { return tarSize + maxLevels*unpackBudget(tarSize) }

// side is the base or the target, with the streams of some levels unpacked.
type side struct {
	File
	budget    int64
	spans     []span   // where the next level may have streams
	streams   []stream // of the next level
	sketch    Sketch   // of their text
	temporary files    // one for each unpacked level
}

func newSide(tar File) *side {
	return &side{File: tar, budget: unpackBudget(tar.Size()), spans: []span{{0, tar.Size()}}}
}

// findStreams looks for the streams of the next level.
func (s *side) findStreams(ctx context.Context) {
	s.streams = findStreams(ctx, s.File, s.spans, s.budget)
}

// verifyStreams unpacks the streams, and sketches their text. It removes those that are not what their zip file declares.
func (s *side) verifyStreams(ctx context.Context) {
	in := newInflater(s.File)
	text := newSketcher()
	s.streams = slices.DeleteFunc(s.streams, func(claimed stream) bool {
		actual, err := in.inflate(ctx, claimed.span, &limitedWriter{text, claimed.textSize})
		return err != nil || actual.size != claimed.size || actual.textSize != claimed.textSize
	})
	s.sketch = text.sketch()
}

// runTogether runs some steps at the same time, on threads of low priority.
func runTogether(ctx context.Context, steps ...func(context.Context)) {
	var running sync.WaitGroup
	for _, step := range steps {
		running.Go(func() {
			_ = cores.Run(func() error {
				step(ctx)
				return nil
			})
		})
	}
	running.Wait()
}

func totalSizes(streams []stream) (packed, text int64) {
	for _, s := range streams {
		packed += s.size
		text += s.textSize
	}
	return packed, text
}

// withoutCommon returns the streams of which others has no copy.
func withoutCommon(streams, others []stream) []stream {
	inOthers := make(map[stream]bool, len(others))
	contentKey := func(s stream) stream { return stream{span: span{size: s.size}, textSize: s.textSize, crc: s.crc} }
	for _, s := range others {
		inOthers[contentKey(s)] = true
	}
	return slices.DeleteFunc(slices.Clone(streams), func(s stream) bool { return inOthers[contentKey(s)] })
}

// unpackStreams replaces the file by the one that unpack writes, in which its streams are unpacked.
func (s *side) unpackStreams(opts Options, unpack func(io.Writer) error) error {
	unpacked, err := s.temporary.write(opts, unpack)
	if err != nil {
		return err
	}
	s.File = unpacked
	s.spans = s.spans[:0]
	shift := int64(0)
	for _, found := range s.streams {
		s.spans = append(s.spans, span{found.offset + shift, found.textSize})
		shift += found.textSize - found.size
	}
	return nil
}

// computeDiff gives a delta the difference of the tars, with their streams packed or opened. Each way reads both tars. So it
// begins with the more promising one, and tries the other only if that may be better.
func (d *Delta) computeDiff(ctx context.Context, base, tar File, opts Options) error {
	levelCost := 4<<10 + d.Tar>>13 // about what a level costs
	rebuildTime := d.Rebuild
	baseSide := newSide(base)
	targetSide := newSide(tar)
	changedBytes := d.findChanged(ctx, baseSide, targetSide)
	similarity, _ := targetSide.sketch.Similarity(baseSide.sketch)
	unpacksFirst := similarity > 0 && changedBytes >= max(levelCost, d.Tar/manyChangesRatio)
	if unpacksFirst {
		err := d.tryUnpackedDiff(ctx, baseSide, targetSide, max(levelCost, changedBytes/minorPartRatio), opts)
		cheapLevels := d.levels.size() <= d.Size/minorPartRatio // otherwise they may cost more than they save
		if err == nil && cheapLevels {
			return nil
		}
	}
	if err := d.tryDiff(ctx, base, tar, nil, rebuildTime, opts); err != nil {
		return err
	}
	minChanged := max(levelCost, d.diff.Size()/minorPartRatio)
	if !unpacksFirst && d.diff.Size() >= levelCost && changedBytes >= minChanged {
		_ = d.tryUnpackedDiff(ctx, baseSide, targetSide, minChanged, opts) // the delta is valid without that
	}
	return nil
}

// findChanged finds the streams of the next level that the other side lacks. It returns their packed size in the target,
// or 0 if the base has none to compare them with.
func (d *Delta) findChanged(ctx context.Context, base, target *side) (packed int64) {
	runTogether(ctx, base.findStreams, target.findStreams)
	d.Make += findTime(base.streams) + findTime(target.streams)
	base.streams, target.streams = withoutCommon(base.streams, target.streams), withoutCommon(target.streams, base.streams)
	if len(base.streams) == 0 {
		return 0
	}
	runTogether(ctx, base.verifyStreams, target.verifyStreams)
	packed, _ = totalSizes(target.streams)
	return packed
}

// tryUnpackedDiff tries a difference of version 2. It unpacks only the streams that findChanged has left, so unchanged
// libraries cost no recipe, and no time at the receiver. A further level needs least bytes of changed streams.
func (d *Delta) tryUnpackedDiff(ctx context.Context, base, target *side, minChanged int64, opts Options) error {
	defer func() {
		_ = base.temporary.close()
		_ = target.temporary.close()
	}()
	var levels files
	rebuildTime := d.Rebuild
	for level := range maxLevels {
		if level > 0 && d.findChanged(ctx, base, target) < minChanged {
			break
		}
		if err := unpackLevel(ctx, base, target, &levels, opts); err != nil {
			return errors.Join(err, levels.close())
		}
		_, textSize := totalSizes(target.streams)
		work := timeFor(textSize, packSpeed) + timeFor(textSize, scanSpeed) + timeFor(base.Size()+target.Size(), patchSpeed)
		d.Make += work
		rebuildTime += work
	}
	return d.tryDiff(ctx, base.File, target.File, levels, rebuildTime, opts)
}

// tryDiff computes the difference of two files, and keeps it if the delta has no smaller one. It takes over the levels.
func (d *Delta) tryDiff(ctx context.Context, base, target File, levels files, rebuildTime time.Duration, opts Options) error {
	var written files
	diff, err := written.write(opts, func(w io.Writer) error { return opts.diff(ctx, base, newFileReader(target), w) })
	if err != nil {
		return errors.Join(err, written.close(), levels.close())
	}
	d.Make += diffTime(target.Size(), diff.Size())
	d.keepSmaller(levels, diff, rebuildTime)
	return nil
}

// unpackLevel unpacks the streams of both sides, and adds the list and the recipe to parts.
func unpackLevel(ctx context.Context, base, target *side, parts *files, opts Options) error {
	list, err := parts.write(opts, func(w io.Writer) error { return writeList(w, base.streams) })
	if err != nil {
		return err
	}
	var g errgroup.Group
	g.Go(func() error {
		return base.unpackStreams(opts, func(w io.Writer) error { return unpackListed(ctx, base.File, newFileReader(list), w) })
	})
	offsets := make([]int64, len(target.streams))
	for i, s := range target.streams {
		offsets[i] = s.offset
	}
	_, err = parts.write(opts, func(recipe io.Writer) error {
		return target.unpackStreams(opts, func(w io.Writer) error {
			return reflate.SplitStreams(ctx, newFileReader(target.File), target.Size(), offsets, w, recipe, opts.Workers)
		})
	})
	return errors.Join(err, g.Wait())
}
