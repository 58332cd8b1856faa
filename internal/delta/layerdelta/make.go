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
	largeRecipe  bool  // for its method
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
		parts = append(parts, whole(f))
	}
	return io.MultiReader(parts...)
}

// Close removes the files.
func (d *Delta) Close() error { return d.parts().close() }

// Make returns the delta from the tar of a base to a target blob, which it may read several times, also at once.
func Make(ctx context.Context, base File, open Opener, o Options) (d *Delta, err error) {
	head, err := readHead(open)
	if err != nil {
		return nil, err
	}
	for m, unfit := range methodsFor(head, o.Libraries) { // the start of a blob may fit a method that the rest does not
		var other *Delta
		if err = unfit; err == nil {
			other, err = makeWith(ctx, m, base, open, o)
		}
		if d == nil || other != nil && other.Size < d.Size {
			d, other = other, d
		}
		if other != nil {
			_ = other.Close()
		}
		if err == nil && !d.largeRecipe || err != nil && !errors.Is(err, recompress.ErrDiffers) {
			break
		}
	}
	if d == nil {
		return nil, err
	}
	if o.Libraries&Version2 != 0 {
		_ = d.openStreams(ctx, base, open, o) // the delta is valid without that
	}
	if ctx.Err() != nil {
		return nil, errors.Join(context.Cause(ctx), d.Close())
	}
	return d, nil
}

func readHead(open Opener) ([]byte, error) {
	blob, err := open()
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	return io.ReadAll(io.LimitReader(blob, TargetHead))
}

// makeWith makes a delta of version 1.
func makeWith(ctx context.Context, m method, base File, open Opener, o Options) (_ *Delta, err error) {
	target, err := open()
	if err != nil {
		return nil, err
	}
	defer target.Close()
	read := &counter{w: io.Discard}
	blob := bufio.NewReaderSize(io.TeeReader(target, read), bufferSize)
	d := &Delta{method: m.id, label: sha256.Sum256([]byte(o.Target))}
	if d.recipe, err = o.Scratch(); err != nil {
		return nil, err
	}
	if d.diff, err = o.Scratch(); err != nil {
		return nil, errors.Join(err, d.recipe.Close())
	}
	tar := new(counter)
	err = pipe(ctx, func(ctx context.Context, w io.Writer) error {
		tar.w = w
		return m.split(ctx, blob, open, tar, d.recipe, o.Workers)
	}, func(ctx context.Context, r io.Reader) error { return o.diff(ctx, base, r, d.diff) })
	if err == nil && tar.n/maxGrowth > read.n {
		err = fmt.Errorf("%w: it unpacks to more than %d times its size", ErrNoRecipe, maxGrowth)
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	d.largeRecipe = float64(d.recipe.Size()) > 1000+m.maxShare*float64(read.n)
	d.Estimate = m.estimate(tar.n, d.recipe.Size(), int64(headerSize)+d.diff.Size())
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
