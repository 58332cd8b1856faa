// Package layerdelta turns one version of a compressed layer into the next, bit for bit. It knows nothing of agents.
//
// A delta has the difference of the two tars (internal/delta/bindelta), and a recipe that compresses the new tar as its builder
// did (internal/delta/reflate or internal/delta/recompress). Its format is frozen:
//
//	"fdelta" 0x01   the name and the version
//	1 byte          the method: 0 is not compressed, 1 is reflate, 2 is recompress
//	8 bytes         the size of the new tar, big-endian
//	8 bytes         the size of the recipe
//	32 bytes        the SHA-256 of the text of the target's digest, so that a purge finds the delta
//	the recipe, and then the difference of the tars up to the end
//
// A delta is untrusted. Apply bounds what it reads and writes, but only the digest of the result shows that it is right.
package layerdelta

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/delta/bindelta"
	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/delta/reflate"
	"github.com/fanout-io/fanout/internal/names/digests"
)

const (
	magic      = "fdelta\x01"
	headerSize = len(magic) + 1 + 8 + 8 + sha256.Size
	// maxGrowth bounds how many times larger a tar is than its layer. gzip reaches 1,032.
	maxGrowth = 1100
	// splitMemory is the part of Options.Memory that is not for the difference of the tars. That gets half of the rest,
	// because the garbage collector lets the heap grow to twice its size.
	splitMemory = 64 << 20
	bufferSize  = 256 << 10
)

// ErrDamaged means that a delta is not one, or not for this base and size.
var ErrDamaged = errors.New("the delta is damaged")

// File is a temporary file. Close removes it.
type File interface {
	io.WriteCloser
	io.ReaderAt
	Size() int64
}

// Options are the means for making a delta.
type Options struct {
	Target    string         // the digest of the target
	Libraries recompress.Set // that the receiver has
	Workers   int
	Memory    int64 // at least 128 MiB
	Scratch   func() (File, error)
}

// Unpack writes the tar of a base, and checks that the blob has its digest.
func Unpack(ctx context.Context, blob io.Reader, digest string, tar io.Writer) error {
	return cores.Run(func() error {
		hash := digests.New(digest)
		blob := bufio.NewReaderSize(io.TeeReader(blob, hash), bufferSize)
		plain, _, err := recompress.Unpack(blob)
		if err != nil {
			return err
		}
		defer plain.Close()
		if err := copyAll(ctx, tar, plain); err != nil {
			return err
		}
		if err := copyAll(ctx, io.Discard, blob); err != nil {
			return err
		}
		if got := digests.Sum(hash); got != digest {
			return fmt.Errorf("the base %s has the digest %s", digest, got)
		}
		return nil
	})
}

func copyAll(ctx context.Context, to io.Writer, from io.Reader) error {
	w := bufio.NewWriterSize(struct{ io.Writer }{to}, bufferSize)
	for ctx.Err() == nil {
		if _, err := io.CopyN(w, from, 4*bufferSize); err == io.EOF {
			return w.Flush()
		} else if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// Delta is a delta in temporary files. The caller closes it.
type Delta struct {
	Estimate // with exact sizes

	header       []byte
	recipe, diff File
	doubtful     bool // a library needs many corrections
}

// Reader returns a new reader of the whole delta.
func (d *Delta) Reader() io.Reader {
	return io.MultiReader(bytes.NewReader(d.header), whole(d.recipe), whole(d.diff))
}

// Close removes the files.
func (d *Delta) Close() error { return errors.Join(d.recipe.Close(), d.diff.Close()) }

func whole(f File) *io.SectionReader { return io.NewSectionReader(f, 0, f.Size()) }

// Make returns the delta from the tar of a base to a target blob, which it may open twice.
func Make(ctx context.Context, base File, open func() (io.ReadCloser, error), o Options) (*Delta, error) {
	d, err := makeWith(ctx, base, open, o)
	if !errors.Is(err, recompress.ErrDiffers) && (err != nil || !d.doubtful) {
		return d, err
	}
	o.Libraries = 0 // the library fits only the start
	other, err := makeWith(ctx, base, open, o)
	switch {
	case d == nil:
		return other, err
	case err != nil:
		return d, nil
	case other.Size < d.Size:
		d, other = other, d
	}
	return d, other.Close()
}

func makeWith(ctx context.Context, base File, open func() (io.ReadCloser, error), o Options) (_ *Delta, err error) {
	target, err := open()
	if err != nil {
		return nil, err
	}
	defer target.Close()
	read := &counter{w: io.Discard}
	blob := bufio.NewReaderSize(io.TeeReader(target, read), TargetHead)
	head, err := blob.Peek(TargetHead)
	if err != nil && err != io.EOF {
		return nil, err
	}
	m, err := methodFor(head, o.Libraries)
	if err != nil {
		return nil, err
	}
	d := new(Delta)
	if d.recipe, err = o.Scratch(); err != nil {
		return nil, err
	}
	if d.diff, err = o.Scratch(); err != nil {
		return nil, errors.Join(err, d.recipe.Close())
	}
	r, w := io.Pipe()
	tar := &counter{w: w}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		err := cores.Run(func() error { return m.split(ctx, blob, tar, d.recipe, o.Workers) })
		w.CloseWithError(err)
		return err
	})
	g.Go(func() error {
		err := bindelta.Diff(ctx, base, base.Size(), r, d.diff, (o.Memory-splitMemory)/2, o.Workers)
		r.CloseWithError(err)
		return err
	})
	if err = g.Wait(); err == nil && tar.n/maxGrowth > read.n {
		err = fmt.Errorf("%w: it unpacks to more than %d times its size", ErrNoRecipe, maxGrowth)
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	d.doubtful = m.id == methodLibrary && d.recipe.Size() > 1000+read.n/100
	d.header = append([]byte(magic), m.id)
	d.header = binary.BigEndian.AppendUint64(d.header, uint64(tar.n))
	d.header = binary.BigEndian.AppendUint64(d.header, uint64(d.recipe.Size()))
	label := sha256.Sum256([]byte(o.Target))
	d.header = append(d.header, label[:]...)
	d.Estimate = m.estimate(tar.n, d.recipe.Size(), int64(headerSize)+d.diff.Size())
	return d, nil
}

type counter struct {
	w io.Writer
	n int64
}

func (c *counter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	c.n += int64(n)
	return n, err
}

// LeadsTo reports whether some content is a delta to one of some blobs.
func LeadsTo(content io.ReaderAt, digests []string) bool {
	var header [headerSize]byte
	_, _ = content.ReadAt(header[:], 0)
	return string(header[:len(magic)]) == magic && slices.ContainsFunc(digests, func(digest string) bool {
		return sha256.Sum256([]byte(digest)) == [sha256.Size]byte(header[headerSize-sha256.Size:])
	})
}

// Apply writes the target of a delta, which has size bytes. base is the tar of the base.
func Apply(ctx context.Context, base File, delta *io.SectionReader, size int64, target io.Writer, workers int) error {
	var header [headerSize]byte
	if _, err := delta.ReadAt(header[:], 0); err != nil || string(header[:len(magic)]) != magic {
		return fmt.Errorf("%w: it has no header of version 1", ErrDamaged)
	}
	id, sizes := header[len(magic)], header[len(magic)+1:]
	tarSize, recipeSize := binary.BigEndian.Uint64(sizes), binary.BigEndian.Uint64(sizes[8:])
	if tarSize/maxGrowth > uint64(size) || recipeSize > uint64(delta.Size()-int64(headerSize)) {
		return fmt.Errorf("%w: it names a tar of %d bytes and a recipe of %d", ErrDamaged, tarSize, recipeSize)
	}
	diffAt := int64(headerSize) + int64(recipeSize)
	patch := bindelta.Patch(base, base.Size(), io.NewSectionReader(delta, diffAt, delta.Size()-diffAt))
	defer patch.Close()
	tar := io.LimitReader(patch, int64(tarSize))
	recipe := io.NewSectionReader(delta, int64(headerSize), int64(recipeSize))
	out := &bounded{w: target, left: size}
	err := cores.Run(func() error {
		switch id {
		case methodPlain:
			return copyAll(ctx, out, tar)
		case methodPredicted:
			return reflate.Join(ctx, tar, recipe, out, workers)
		case methodLibrary:
			return recompress.Join(ctx, tar, recipe, out, workers)
		}
		return fmt.Errorf("%w: method %d is unknown", ErrDamaged, id)
	})
	if err != nil {
		return err
	} else if out.left > 0 {
		return fmt.Errorf("%w: its target lacks %d of %d bytes", ErrDamaged, out.left, size)
	} else if _, err := io.ReadFull(patch, make([]byte, 1)); err != io.EOF {
		return fmt.Errorf("%w: it does not end with its tar", ErrDamaged)
	}
	return nil
}

type bounded struct {
	w    io.Writer
	left int64
}

func (b *bounded) Write(p []byte) (int, error) {
	if b.left -= int64(len(p)); b.left < 0 {
		return 0, fmt.Errorf("%w: its target is too long", ErrDamaged)
	}
	return b.w.Write(p)
}
