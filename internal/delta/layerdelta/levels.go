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

// This file computes the difference of two tars that contain compressed files. If one class in a jar changes, its
// compressed bytes differ completely, while its uncompressed content may be almost the same. So it can pay to
// unpack the changed parts of both tars before they are compared.
//
// Each round of unpacking is a level, and adds two parts to the delta: a list that tells the receiver what to
// unpack in the base, and a recipe with which it compresses the target's parts again, to the same bytes.
//
// computeDiff is the entry point. The functions use these fields of the Delta:
//   - Tar is the size of the target's tar, and Size is the size of the best delta so far.
//   - Make and Rebuild estimate the processor time to make the delta and to apply it. Each step adds its share.

// maxLevels is the maximum depth to which nested streams are unpacked. A stream is a deflate-compressed part
// of a file in the tar, and its text is its uncompressed content. A Java war file needs two levels: one for
// its jars, and one for their classes.
const maxLevels = 2

const (
	// Unpacking the streams usually pays if the changed streams make up at least 1/manyChangesRatio of the
	// tar, and their text resembles that of the base's streams.
	manyChangesRatio = 500

	// Saving 1/minorPartRatio of a delta is not worth another pass over the tars.
	minorPartRatio = 20
)

// unpackBudget returns how many bytes of text the streams of one level may have, for a tar of the given size.
func unpackBudget(tarSize int64) int64 { return 8*tarSize + 16<<20 }

// maxUnpacked returns the maximum size of a tar after all levels of its streams are unpacked. It is part of
// the format.
func maxUnpacked(tarSize int64) int64 { return tarSize + maxLevels*unpackBudget(tarSize) }

// side is one of the two files that are compared: the base or the target. It begins as the tar, and each level
// replaces the file by a copy in which the changed streams are unpacked.
type side struct {
	File              // the file at the current level
	tar         File  // the original file
	maxTextSize int64 // the unpackBudget of the tar
	temporary   files // one file for each unpacked level

	// These describe the next level.
	spans   []span   // the parts of the file in which to search for streams
	streams []stream // the streams that were found there
	sketch  Sketch   // a sample of the text of these streams
}

func newSide(tar File) *side {
	return &side{File: tar, tar: tar, maxTextSize: unpackBudget(tar.Size()), spans: []span{{0, tar.Size()}}}
}

// findStreams looks for the streams of the next level.
func (s *side) findStreams(ctx context.Context) {
	s.streams = findStreams(ctx, s.File, s.spans, s.maxTextSize)
}

// verifyAndSketchStreams unpacks the streams, and sets s.sketch from their text. It removes each stream that is
// invalid, or does not have the sizes that its zip file declares.
func (s *side) verifyAndSketchStreams(ctx context.Context) {
	in := newInflater(s.File)
	textSketcher := newSketcher()
	s.streams = slices.DeleteFunc(s.streams, func(expected stream) bool {
		actual, err := in.inflate(ctx, expected.span, &limitedWriter{textSketcher, expected.textSize})
		return err != nil || actual.size != expected.size || actual.textSize != expected.textSize
	})
	s.sketch = textSketcher.sketch()
}

// runTogether runs the steps at the same time, on threads of low priority, and waits for all of them.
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

// totalSizes returns the sums of the compressed and of the uncompressed sizes of the streams.
func totalSizes(streams []stream) (packed, text int64) {
	for _, s := range streams {
		packed += s.size
		text += s.textSize
	}
	return packed, text
}

// withoutCommon returns the streams that do not also occur in others. Two streams count as equal if they have
// the same sizes and checksum, at any offset.
func withoutCommon(streams, others []stream) []stream {
	inOthers := make(map[stream]bool, len(others))
	contentKey := func(s stream) stream { return stream{span: span{size: s.size}, textSize: s.textSize, crc: s.crc} }
	for _, s := range others {
		inOthers[contentKey(s)] = true
	}
	return slices.DeleteFunc(slices.Clone(streams), func(s stream) bool { return inOthers[contentKey(s)] })
}

// unpackStreams moves the side to the next level. unpack must write a copy of the file in which each of
// s.streams is replaced by its text. That copy becomes the side's file.
func (s *side) unpackStreams(opts Options, unpack func(io.Writer) error) error {
	unpacked, err := s.temporary.write(opts, unpack)
	if err != nil {
		return err
	}
	s.File = unpacked

	// Streams of the next level can only be inside the text that was just unpacked.
	s.spans = s.spans[:0]
	shift := int64(0)
	for _, found := range s.streams {
		s.spans = append(s.spans, span{found.offset + shift, found.textSize})
		shift += found.textSize - found.size
	}
	return nil
}

// computeDiff computes the difference of the two tars, and stores it in the delta.
//
// There are two ways to compare the tars: plain, which means as they are, or with their changed streams unpacked.
// Each way reads both tars completely. So computeDiff begins with the more promising way, and tries the other
// only if that may give a smaller delta.
func (d *Delta) computeDiff(ctx context.Context, baseTar, targetTar File, opts Options) error {
	base := newSide(baseTar)
	target := newSide(targetTar)
	changedBytes := d.findChangedStreams(ctx, base, target)
	// similarity is the estimated share of the target's changed text that the base's streams have, too.
	similarity, _ := target.sketch.Similarity(base.sketch)

	hasManyChanges := changedBytes >= max(d.levelCost(), d.Tar/manyChangesRatio)
	if hasManyChanges && similarity > 0 {
		return d.diffUnpackedFirst(ctx, base, target, changedBytes, opts)
	}
	return d.diffPlainFirst(ctx, base, target, changedBytes, opts)
}

// levelCost returns roughly how many bytes one level adds to the delta.
func (d *Delta) levelCost() int64 { return 4<<10 + d.Tar/8192 }

// diffUnpackedFirst compares the tars with their streams unpacked. It compares the plain tars too if that fails,
// or if the lists and recipes of the levels are so large that they may cost more than they save.
func (d *Delta) diffUnpackedFirst(ctx context.Context, base, target *side, changedBytes int64, opts Options) error {
	plainRebuildTime := d.Rebuild // tryUnpackedDiff may raise it

	minChanged := max(d.levelCost(), changedBytes/minorPartRatio)
	err := d.tryUnpackedDiff(ctx, base, target, minChanged, opts)
	if err == nil && d.levels.size() <= d.Size/minorPartRatio {
		return nil
	}
	return d.tryDiff(ctx, base.tar, target.tar, nil /* levels */, plainRebuildTime, opts)
}

// diffPlainFirst compares the plain tars. It unpacks their streams too if the difference is large enough to pay
// for a level, and the changed streams may account for much of it.
func (d *Delta) diffPlainFirst(ctx context.Context, base, target *side, changedBytes int64, opts Options) error {
	if err := d.tryDiff(ctx, base.tar, target.tar, nil /* levels */, d.Rebuild, opts); err != nil {
		return err
	}

	minChanged := max(d.levelCost(), d.diff.Size()/minorPartRatio)
	if d.diff.Size() >= d.levelCost() && changedBytes >= minChanged {
		// An error is ignored, since the delta already has a valid difference.
		_ = d.tryUnpackedDiff(ctx, base, target, minChanged, opts)
	}
	return nil
}

// findChangedStreams prepares both sides for the next level. Each side keeps only the valid streams that the
// other side lacks, and gets a sketch of their text. The search time is added to d.Make.
//
// It returns the compressed size of the target's remaining streams. If the base has no changed streams, there
// is nothing to compare with, so it returns 0 without making sketches.
func (d *Delta) findChangedStreams(ctx context.Context, base, target *side) (packed int64) {
	runTogether(ctx, base.findStreams, target.findStreams)
	d.Make += findTime(base.streams) + findTime(target.streams)

	onlyInBase := withoutCommon(base.streams, target.streams)
	onlyInTarget := withoutCommon(target.streams, base.streams)
	base.streams = onlyInBase
	target.streams = onlyInTarget
	if len(base.streams) == 0 {
		return 0
	}

	runTogether(ctx, base.verifyAndSketchStreams, target.verifyAndSketchStreams)
	packed, _ = totalSizes(target.streams)
	return packed
}

// tryUnpackedDiff unpacks streams level by level, and computes the difference of the results (version 2 of the
// format). That difference is stored in d, unless d already has a smaller one.
//
// The caller must have called findChangedStreams for the first level. Only the changed streams are unpacked, so
// an unchanged library needs no recipe, and no time at the receiver. A further level is added only if it has at
// least minChanged bytes of changed streams.
func (d *Delta) tryUnpackedDiff(ctx context.Context, base, target *side, minChanged int64, opts Options) error {
	defer func() {
		_ = base.temporary.close()
		_ = target.temporary.close()
	}()

	var levels files
	rebuildTime := d.Rebuild
	for level := range maxLevels {
		if level > 0 {
			changedBytes := d.findChangedStreams(ctx, base, target)
			if changedBytes < minChanged {
				break
			}
		}
		if err := unpackLevel(ctx, base, target, &levels, opts); err != nil {
			return errors.Join(err, levels.close())
		}

		// Both the maker and the receiver spend this time on the level.
		_, textSize := totalSizes(target.streams)
		work := timeFor(textSize, packSpeed) + timeFor(textSize, scanSpeed) + timeFor(base.Size()+target.Size(), patchSpeed)
		d.Make += work
		rebuildTime += work
	}

	return d.tryDiff(ctx, base.File, target.File, levels, rebuildTime, opts)
}

// tryDiff computes the difference of two files, and keeps it if the delta has no smaller one. levels has the
// list and the recipe of each level that was unpacked to get these files, and rebuildTime is the time to apply
// the resulting delta. tryDiff takes ownership of the files in levels: it either stores them in the delta or
// closes them.
func (d *Delta) tryDiff(
	ctx context.Context, base, target File, levels files, rebuildTime time.Duration, opts Options,
) error {
	var written files
	diff, err := written.write(opts, func(w io.Writer) error {
		return opts.diff(ctx, base, newFileReader(target), w)
	})
	if err != nil {
		return errors.Join(err, written.close(), levels.close())
	}

	d.Make += diffTime(d.method, target.Size(), diff.Size())
	d.setDiffIfSmaller(levels, diff, rebuildTime)
	return nil
}

// unpackLevel unpacks the streams of both sides, at the same time. It appends two files to parts: the list of
// the base's streams, and the recipe that packs the target's streams again.
func unpackLevel(ctx context.Context, base, target *side, parts *files, opts Options) error {
	list, err := parts.write(opts, func(w io.Writer) error { return writeList(w, base.streams) })
	if err != nil {
		return err
	}

	// The base is unpacked from the list, in the same way as Apply will unpack it.
	var g errgroup.Group
	g.Go(func() error {
		return base.unpackStreams(opts, func(w io.Writer) error {
			return unpackListed(ctx, base.File, newFileReader(list), w)
		})
	})

	_, targetErr := parts.write(opts, func(recipe io.Writer) error { return target.unpackWithRecipe(ctx, recipe, opts) })
	baseErr := g.Wait()
	return errors.Join(targetErr, baseErr)
}

// unpackWithRecipe moves the side to the next level, and writes the recipe that packs its streams again.
func (s *side) unpackWithRecipe(ctx context.Context, recipe io.Writer, opts Options) error {
	offsets := make([]int64, len(s.streams))
	for i, found := range s.streams {
		offsets[i] = found.offset
	}
	return s.unpackStreams(opts, func(w io.Writer) error {
		return reflate.SplitStreams(ctx, newFileReader(s.File), s.Size(), offsets, w, recipe, opts.Workers)
	})
}
