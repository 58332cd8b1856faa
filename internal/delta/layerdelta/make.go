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

// splitMemory is the part of Options.Memory that is not for the difference of the tars. That gets half of the rest,
// because the garbage collector lets the heap grow to twice its size.
const splitMemory = 64 << 20

// An Opener returns a new reader of a blob.
type Opener func() (io.ReadCloser, error)

// Delta is a delta in temporary files. The caller closes it.
type Delta struct {
	Estimate // with exact sizes

	method       byte
	label        [sha256.Size]byte
	recipe, diff File
	levels       files // a list and a recipe for each
}

func (d *Delta) header() []byte {
	h := append([]byte(magic), d.method|byte(len(d.levels)/2)<<4)
	h = binary.BigEndian.AppendUint64(h, uint64(d.Tar))
	h = append(binary.BigEndian.AppendUint64(h, uint64(d.Recipe)), d.label[:]...)
	for _, f := range d.levels {
		h = binary.BigEndian.AppendUint64(h, uint64(f.Size()))
	}
	return h
}

func (d *Delta) parts() files { return append(append(files{d.recipe}, d.levels...), d.diff) }

// Reader returns a new reader of the whole delta.
func (d *Delta) Reader() io.Reader {
	parts := []io.Reader{bytes.NewReader(d.header())}
	for _, f := range d.parts() {
		parts = append(parts, newFileReader(f))
	}
	return io.MultiReader(parts...)
}

// Close removes the files.
func (d *Delta) Close() error { return d.parts().close() }

// Make returns the delta from the tar of a base to a target blob, which it may read several times, also at once.
func Make(ctx context.Context, base File, open Opener, opts Options) (*Delta, error) {
	return UnpackAndMake(ctx, func(context.Context) (File, error) { return borrowedFile{base}, nil }, open, opts)
}

// An Unpacker returns a new file with the tar of a base.
type Unpacker func(context.Context) (File, error)

// UnpackAndMake is Make for a base that is still packed. It works on the target while the base is being unpacked.
func UnpackAndMake(ctx context.Context, unpack Unpacker, open Opener, opts Options) (*Delta, error) {
	if opts.Libraries&Version2 != 0 {
		d, err := makeInFiles(ctx, unpack, open, opts)
		if !errors.Is(err, ErrNoScratch) {
			return d, err
		}
	}
	// Version 1 needs no space for the tar of the target.
	base, err := unpack(ctx)
	if err != nil {
		return nil, err
	}
	defer base.Close()
	d, err := splitTarget(ctx, open, opts, func(ctx context.Context, tar io.Reader, diff io.Writer) error {
		return opts.diff(ctx, base, tar, diff)
	})
	if err != nil {
		return nil, err
	}
	d.Make += diffTime(d.Tar, d.output.Size())
	d.keepSmaller(nil, d.output, d.Rebuild)
	return d.Delta, nil
}

// makeInFiles writes both tars to files, and then compares them.
func makeInFiles(ctx context.Context, unpack Unpacker, open Opener, opts Options) (*Delta, error) {
	var base File
	var d *draft
	g, groupCtx := errgroup.WithContext(ctx)
	g.Go(func() (err error) {
		base, err = unpack(groupCtx)
		return err
	})
	g.Go(func() (err error) {
		d, err = splitTarget(groupCtx, open, opts, func(ctx context.Context, tar io.Reader, file io.Writer) error {
			return copyAll(ctx, file, tar)
		})
		return err
	})
	err := g.Wait()
	if base != nil {
		defer base.Close()
	}
	if d == nil {
		return nil, err
	}
	defer d.output.Close()
	if err == nil {
		err = d.computeDiff(ctx, base, d.output, opts)
	}
	if err := cmp.Or(context.Cause(ctx), err); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d.Delta, nil
}

// keepSmaller gives the delta these levels and this difference, unless it has smaller ones. It closes the other files.
func (d *Delta) keepSmaller(levels files, diff File, rebuildTime time.Duration) {
	size := int64(headerSize+8*len(levels)) + d.Recipe + levels.size() + diff.Size()
	if d.diff == nil || size < d.Size {
		d.Size = size
		d.Rebuild = rebuildTime
		d.levels, levels = levels, d.levels
		d.diff, diff = diff, d.diff
	}
	_ = append(levels, diff).close()
}

// A draft is a delta that has its recipe, but no difference yet.
type draft struct {
	*Delta
	output         File // what a tarFilter has written
	hasLargeRecipe bool // for its method
}

func (d *draft) discard() error { return files{d.recipe, d.output}.close() }

// A tarFilter reads the tar of the target, and writes what is needed of it.
type tarFilter func(ctx context.Context, tar io.Reader, output io.Writer) error

// splitTarget splits the target with the method that gives the smallest recipe.
func splitTarget(ctx context.Context, open Opener, opts Options, filter tarFilter) (best *draft, err error) {
	head, err := readHead(open)
	if err != nil {
		return nil, err
	}
	for m, methodErr := range methodsFor(head, opts.Libraries) { // the start of a blob may fit a method that the rest does not
		var other *draft
		if err = methodErr; err == nil {
			other, err = splitWith(ctx, m, open, opts, filter)
		}
		if best == nil || other != nil && other.Recipe < best.Recipe {
			best, other = other, best
		}
		if other != nil {
			_ = other.discard()
		}
		if err == nil && !best.hasLargeRecipe || err != nil && !errors.Is(err, recompress.ErrDiffers) {
			break
		}
	}
	if best == nil {
		return nil, err
	}
	if ctx.Err() != nil || errors.Is(err, ErrNoScratch) {
		return nil, errors.Join(cmp.Or(context.Cause(ctx), err), best.discard())
	}
	return best, nil
}

func readHead(open Opener) ([]byte, error) {
	blob, err := open()
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	return io.ReadAll(io.LimitReader(blob, TargetHeadSize))
}

func splitWith(ctx context.Context, m method, open Opener, opts Options, filter tarFilter) (_ *draft, err error) {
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
	if d.output, err = opts.Scratch(); err != nil {
		return nil, errors.Join(err, d.recipe.Close())
	}
	tarCounter := new(countingWriter)
	err = pipe(ctx, func(ctx context.Context, w io.Writer) error {
		tarCounter.dst = w
		return m.split(ctx, blob, open, tarCounter, d.recipe, opts.Workers)
	}, func(ctx context.Context, r io.Reader) error { return filter(ctx, r, d.output) })
	if err == nil && tarCounter.written/maxGrowth > blobCounter.written {
		err = fmt.Errorf("%w: it unpacks to more than %d times its size", ErrNoRecipe, maxGrowth)
	}
	if err != nil {
		return nil, errors.Join(err, d.discard())
	}
	d.hasLargeRecipe = float64(d.recipe.Size()) > 1000+m.maxShare*float64(blobCounter.written)
	d.Estimate = m.estimate(tarCounter.written, d.recipe.Size())
	return d, nil
}

func (o Options) diff(ctx context.Context, base File, target io.Reader, diff io.Writer) error {
	return bindelta.Diff(ctx, base, base.Size(), target, diff, (o.Memory-splitMemory)/2, o.Workers)
}

// pipe runs a writer and a reader of the same bytes, and returns the first error.
func pipe(ctx context.Context, write func(context.Context, io.Writer) error, read func(context.Context, io.Reader) error) error {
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

// withTar calls read with the tar of a blob.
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
