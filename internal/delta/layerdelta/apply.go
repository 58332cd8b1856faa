package layerdelta

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"github.com/fanout-io/fanout/internal/delta/bindelta"
	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/reflate"
)

// parsed has the parts of a delta.
type parsed struct {
	method       byte
	tarSize      int64
	recipe, diff *io.SectionReader
	levels       []struct{ list, recipe *io.SectionReader }
}

func parse(delta *io.SectionReader, size int64) (p parsed, err error) {
	var header [headerSize + 16*maxLevels]byte
	n, _ := delta.ReadAt(header[:], 0)
	depth := int(header[len(magic)] >> 4)
	at := int64(headerSize + 16*depth)
	if string(header[:len(magic)]) != magic || depth > maxLevels || int64(n) < at {
		return p, fmt.Errorf("%w: it has no header of version 1 or 2", ErrDamaged)
	}
	number := func(i int) uint64 { return binary.BigEndian.Uint64(header[i:]) }
	part := func(i int) *io.SectionReader {
		if number(i) > uint64(delta.Size()-at) {
			err = fmt.Errorf("%w: it names a part of %d bytes", ErrDamaged, number(i))
			return nil
		}
		at += int64(number(i))
		return io.NewSectionReader(delta, at-int64(number(i)), int64(number(i)))
	}
	tarSize := number(len(magic) + 1)
	if tarSize/maxGrowth > uint64(size) {
		return p, fmt.Errorf("%w: it names a tar of %d bytes", ErrDamaged, tarSize)
	}
	p = parsed{method: header[len(magic)] & 15, tarSize: int64(tarSize), recipe: part(len(magic) + 9)}
	for i := range depth {
		p.levels = append(p.levels, struct{ list, recipe *io.SectionReader }{part(headerSize + 16*i), part(headerSize + 16*i + 8)})
	}
	p.diff = io.NewSectionReader(delta, at, delta.Size()-at)
	return p, err
}

// Apply writes the target of a delta, which has size bytes. base is the tar of the base.
func Apply(ctx context.Context, base File, delta *io.SectionReader, size int64, target io.Writer, o Options) error {
	p, err := parse(delta, size)
	if err != nil {
		return err
	}
	var temporary files
	defer func() { _ = temporary.close() }()
	maxSize := maxUnpacked(base.Size())
	for _, l := range p.levels {
		if base, err = temporary.write(o, func(w io.Writer) error { return unpackListed(ctx, base, l.list, &bounded{w, maxSize}) }); err != nil {
			return err
		}
	}
	patch := bindelta.Patch(base, base.Size(), p.diff)
	defer patch.Close()
	var text io.Reader = patch
	for _, l := range slices.Backward(p.levels) {
		maxSize := maxUnpacked(p.tarSize)
		packed, err := temporary.write(o, func(w io.Writer) error {
			return reflate.Join(ctx, io.LimitReader(text, maxSize), l.recipe, &bounded{w, maxSize}, o.Workers)
		})
		if err != nil {
			return err
		}
		text = whole(packed)
	}
	out := &bounded{w: target, left: size}
	err = cores.Run(func() error { return join(ctx, p.method, io.LimitReader(text, p.tarSize), p.recipe, out, o.Workers) })
	if err != nil {
		return err
	} else if out.left > 0 {
		return fmt.Errorf("%w: its target lacks %d of %d bytes", ErrDamaged, out.left, size)
	} else if _, err := io.ReadFull(text, make([]byte, 1)); err != io.EOF {
		return fmt.Errorf("%w: it does not end with its tar", ErrDamaged)
	}
	return nil
}

type bounded struct {
	w    io.Writer
	left int64
}

func (b *bounded) Write(p []byte) (int, error) {
	b.left -= int64(len(p))
	if b.left < 0 {
		return 0, fmt.Errorf("%w: it unpacks to too many bytes", ErrDamaged)
	}
	return b.w.Write(p)
}
