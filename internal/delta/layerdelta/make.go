package layerdelta

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/delta/bindelta"
	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/recompress"
)

// This file makes a delta, in two steps:
//
//  1. splitTarget splits the target blob into its tar and the recipe that compresses this tar again. The result
//     is a draft.
//  2. The tar of the target is compared with the tar of the base, which gives the difference.
//
// In version 1 of the format both steps run at the same time, and the target's tar is never stored. Version 2 first
// writes both tars to temporary files. It is used if the receiver supports it, and there is room for these files.

// splitMemory is the part of Options.Memory that is reserved for splitting the target into its tar and its
// recipe. The difference of the tars gets only half of the rest, because the garbage collector lets the heap
// grow to twice the memory in use.
const splitMemory = 64 << 20

// An Opener returns a new reader of a blob, from its start.
type Opener func() (io.ReadCloser, error)

// Delta is a finished delta, whose parts are in temporary files. The caller must close it.
type Delta struct {
	// Estimate has the sizes of the delta, and the times to make and to apply it. Here the sizes are exact.
	Estimate

	// method is the ID of the way in which the target is compressed, such as methodPlain.
	method byte
	// label is the SHA-256 of the target's digest. A purge finds the delta by it.
	label [sha256.Size]byte

	recipe File  // compresses the target's tar to the target blob
	levels files // two files for each level of unpacked streams: a list and a recipe
	diff   File  // the difference of the tars
}

// header returns the bytes that precede the parts. The package comment describes them.
func (d *Delta) header() []byte {
	// Each level has two files. The number of levels shares a byte with the method.
	levelCount := byte(len(d.levels) / 2)
	h := append([]byte(magic), d.method|levelCount<<4)
	h = binary.BigEndian.AppendUint64(h, uint64(d.Tar))
	h = binary.BigEndian.AppendUint64(h, uint64(d.Recipe))
	h = append(h, d.label[:]...)
	for _, f := range d.levels {
		h = binary.BigEndian.AppendUint64(h, uint64(f.Size()))
	}
	return h
}

// parts returns the files of the delta, in the order of the format.
func (d *Delta) parts() files {
	parts := append(files{d.recipe}, d.levels...)
	return append(parts, d.diff)
}

// Reader returns a new reader of the whole delta.
func (d *Delta) Reader() io.Reader {
	parts := []io.Reader{bytes.NewReader(d.header())}
	for _, f := range d.parts() {
		parts = append(parts, newFileReader(f))
	}
	return io.MultiReader(parts...)
}

// Close removes the temporary files.
func (d *Delta) Close() error { return d.parts().close() }

// An Unpacker returns a new file with the tar of a base, or with its blob if packed is true. Its caller closes the file.
type Unpacker func(ctx context.Context, packed bool) (File, error)

// Make returns the delta that turns a base into a target. If possible, it works on the target while the base is being
// unpacked. It may call unpack twice. open opens the target blob. Make may call it several times, and use several of
// the readers at the same time.
func Make(ctx context.Context, unpack Unpacker, open Opener, opts Options) (*Delta, error) {
	head, err := readHead(open)
	if err != nil {
		return nil, err
	}
	_, isPacked := packedMethod(head, opts.Libraries)

	// Libraries also has the bit by which the receiver announces that it can apply version 2. A packed layer has no
	// streams that version 2 could unpack.
	if opts.Libraries&Version2 != 0 && !isPacked {
		d, err := makeInFiles(ctx, unpack, head, open, opts)
		// ErrNoScratch means that there is no room for the temporary files. Version 1 may still work.
		if !errors.Is(err, ErrNoScratch) {
			return d, err
		}
	}

	base, err := unpack(ctx, isPacked)
	if err != nil {
		return nil, err
	}
	defer base.Close()
	return makeStreaming(ctx, base, head, open, opts)
}

// makeStreaming makes a delta of version 1. It compares the target's tar while that is being unpacked, so it
// needs no disk space for that tar.
func makeStreaming(ctx context.Context, base File, head []byte, open Opener, opts Options) (*Delta, error) {
	d, err := splitTarget(ctx, head, open, opts, func(ctx context.Context, tar io.Reader, diff io.Writer) error {
		return opts.diff(ctx, base, tar, diff)
	})
	if err != nil {
		return nil, err
	}

	diff := d.filterOutput
	d.Make += diffTime(d.method, d.Tar, diff.Size())
	d.setDiffIfSmaller(nil /* levels */, diff, d.Rebuild)
	return d.Delta, nil
}

// makeInFiles writes both tars to temporary files, and then compares them. Version 2 of the format needs these
// files, since it reads the tars several times.
func makeInFiles(ctx context.Context, unpack Unpacker, head []byte, open Opener, opts Options) (*Delta, error) {
	baseTar, d, err := writeTars(ctx, unpack, head, open, opts)
	if baseTar != nil {
		defer baseTar.Close()
	}
	if d == nil {
		return nil, err
	}
	targetTar := d.filterOutput
	defer targetTar.Close()

	// If ctx has ended, its cause is reported in place of any other result.
	if err != nil {
		return nil, errors.Join(cmp.Or(context.Cause(ctx), err), d.Close())
	}
	diffErr := d.computeDiff(ctx, baseTar, targetTar, opts)
	if err := cmp.Or(context.Cause(ctx), diffErr); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d.Delta, nil
}

// writeTars unpacks the base and splits the target, at the same time. If only one of the two fails, it returns
// the result of the other together with the error, and the caller must close its files.
func writeTars(
	ctx context.Context, unpack Unpacker, head []byte, open Opener, opts Options,
) (baseTar File, d *draft, err error) {
	copyTar := func(ctx context.Context, tar io.Reader, file io.Writer) error { return copyAll(ctx, file, tar) }

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() (err error) {
		baseTar, err = unpack(ctx, false /* packed */)
		return err
	})
	g.Go(func() (err error) {
		d, err = splitTarget(ctx, head, open, opts, copyTar)
		return err
	})
	err = g.Wait()
	return baseTar, d, err
}

// setDiffIfSmaller stores the given levels and difference in the delta, if the delta has no difference yet or
// becomes smaller with them. It then closes the files that it has replaced. Otherwise it closes the given
// files.
func (d *Delta) setDiffIfSmaller(levels files, diff File, rebuildTime time.Duration) {
	// The header has 8 bytes for the size of each file in levels.
	size := int64(headerSize+8*len(levels)) + d.Recipe + levels.size() + diff.Size()
	if d.diff != nil && size >= d.Size {
		_ = append(levels, diff).close()
		return
	}

	replaced := append(d.levels, d.diff)
	d.Size = size
	d.Rebuild = rebuildTime
	d.levels = levels
	d.diff = diff
	_ = replaced.close()
}

// A draft is a delta that has its recipe, but whose difference is not set yet.
type draft struct {
	*Delta
	// filterOutput has what the tarFilter wrote: the target's tar for version 2, or the finished difference for
	// version 1.
	filterOutput   File
	hasLargeRecipe bool // the recipe is so large that another method may be better
}

// discard removes the files of a draft that is not used.
func (d *draft) discard() error { return files{d.recipe, d.filterOutput}.close() }

// A tarFilter reads the tar of the target while it is being unpacked, and writes what the caller needs of it:
// either a copy of the tar, or its difference from the base.
type tarFilter func(ctx context.Context, tar io.Reader, output io.Writer) error

// splitTarget splits the target blob into a recipe and its tar, which it passes through filter.
// head is the start of that blob.
func splitTarget(ctx context.Context, head []byte, open Opener, opts Options, filter tarFilter) (*draft, error) {
	best, lastErr := tryMethods(ctx, head, open, opts, filter)
	if best == nil {
		return nil, lastErr
	}

	// The draft of an earlier method is still good if a later one has failed, unless the work can't go on.
	if ctx.Err() != nil || errors.Is(lastErr, ErrNoScratch) {
		return nil, errors.Join(cmp.Or(context.Cause(ctx), lastErr), best.discard())
	}
	return best, nil
}

// tryMethods splits the target with one method after another, until a recipe is small. A method is a way to
// reproduce the blob's compression. The methods are chosen by the head of the blob, but may not fit the rest.
//
// best is the draft with the smallest recipe, or nil if no method has worked. lastErr is the error of the last
// method that was tried, so both may be set.
func tryMethods(
	ctx context.Context, head []byte, open Opener, opts Options, filter tarFilter,
) (best *draft, lastErr error) {
	for m, err := range methodsFor(head, opts.Libraries) {
		if err != nil {
			return best, err
		}

		candidate, err := splitWith(ctx, m, open, opts, filter)
		lastErr = err
		if errors.Is(err, recompress.ErrDiffers) {
			continue // only this method does not fit
		}
		if err != nil {
			return best, err
		}

		best = keepSmallerDraft(best, candidate)
		if !best.hasLargeRecipe {
			return best, nil
		}
	}
	return best, lastErr
}

// keepSmallerDraft returns the draft with the smaller recipe, and discards the other one. best may be nil.
func keepSmallerDraft(best, candidate *draft) *draft {
	if best == nil {
		return candidate
	}

	if candidate.Recipe < best.Recipe {
		_ = best.discard()
		return candidate
	}
	_ = candidate.discard()
	return best
}

// readHead returns the first TargetHeadSize bytes of a blob, or all of it if it is shorter.
func readHead(open Opener) ([]byte, error) {
	blob, err := open()
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	return io.ReadAll(io.LimitReader(blob, TargetHeadSize))
}

// splitWith splits the target blob with one method, and passes its tar through filter.
func splitWith(ctx context.Context, m method, open Opener, opts Options, filter tarFilter) (*draft, error) {
	target, err := open()
	if err != nil {
		return nil, err
	}
	defer target.Close()
	blobCounter := &countingWriter{dst: io.Discard}
	blob := bufio.NewReaderSize(io.TeeReader(target, blobCounter), bufferSize)

	d := &draft{Delta: &Delta{method: m.id, label: sha256.Sum256([]byte(opts.Target))}}
	if d.recipe, err = opts.Scratch(); err != nil {
		return nil, err
	}
	if d.filterOutput, err = opts.Scratch(); err != nil {
		return nil, errors.Join(err, d.recipe.Close())
	}

	tarCounter := new(countingWriter)
	split := func(ctx context.Context, w io.Writer) error {
		tarCounter.dst = w
		return m.split(ctx, blob, open, tarCounter, d.recipe, opts.Workers)
	}
	consume := func(ctx context.Context, tar io.Reader) error { return filter(ctx, tar, d.filterOutput) }
	if err := pipe(ctx, split, consume); err != nil {
		return nil, errors.Join(err, d.discard())
	}

	tarSize := tarCounter.written
	blobSize := blobCounter.written
	if tarSize/maxGrowth > blobSize {
		err := fmt.Errorf("%w: it unpacks to more than %d times its size", ErrNoRecipe, maxGrowth)
		return nil, errors.Join(err, d.discard())
	}

	const recipeAllowance = 1000 // bytes that any recipe may have, however small the blob is
	d.hasLargeRecipe = float64(d.recipe.Size()) > recipeAllowance+m.maxShare*float64(blobSize)
	d.Estimate = m.estimate(tarSize, d.recipe.Size())
	return d, nil
}

// diff runs bindelta.Diff within the limits of the options.
func (o Options) diff(ctx context.Context, base File, target io.Reader, diff io.Writer) error {
	return bindelta.Diff(ctx, base, base.Size(), target, diff, (o.Memory-splitMemory)/2, o.Workers)
}

// pipe runs write and read at the same time, connected by a pipe, and returns the first error. write runs on a
// thread of low priority. If read returns before the end of the data, further writes fail with its error, or
// with ErrDamaged.
func pipe(
	ctx context.Context, write func(context.Context, io.Writer) error, read func(context.Context, io.Reader) error,
) error {
	r, w := io.Pipe()
	g, ctx := errgroup.WithContext(ctx)

	g.Go(func() error {
		err := cores.Run(func() error { return write(ctx, w) })
		w.CloseWithError(err)
		return err
	})
	g.Go(func() error {
		err := read(ctx, r)
		r.CloseWithError(cmp.Or(err, ErrDamaged))
		return err
	})

	return g.Wait()
}

// withTar opens a blob, and calls read with its decompressed content.
func withTar(open Opener, read func(io.Reader) error) error {
	blob, err := open()
	if err != nil {
		return err
	}
	defer blob.Close()

	tar, _, err := recompress.Unpack(blob)
	if err != nil {
		return err
	}
	defer tar.Close()

	return read(tar)
}
