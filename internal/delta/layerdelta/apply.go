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

// parsedDelta has the values of a delta's header, and a reader for each part that follows the header.
type parsedDelta struct {
	method       byte
	tarSize      int64
	recipe, diff *io.SectionReader
	levels       []struct{ list, recipe *io.SectionReader }
}

// parseDelta reads the header of a delta, and checks that its sizes are plausible. targetSize is the size of
// the target blob. Errors wrap ErrDamaged.
func parseDelta(delta *io.SectionReader, targetSize int64) (p parsedDelta, err error) {
	var header [headerSize + 16*maxLevels]byte
	n, _ := delta.ReadAt(header[:], 0)
	levelCount := int(header[len(magic)] >> 4)
	offset := int64(headerSize + 16*levelCount)
	if string(header[:len(magic)]) != magic || levelCount > maxLevels || int64(n) < offset {
		return p, fmt.Errorf("%w: it has no header of version 1 or 2", ErrDamaged)
	}
	number := func(i int) uint64 { return binary.BigEndian.Uint64(header[i:]) }
	part := func(i int) *io.SectionReader {
		if number(i) > uint64(delta.Size()-offset) {
			err = fmt.Errorf("%w: it names a part of %d bytes", ErrDamaged, number(i))
			return nil
		}
		offset += int64(number(i))
		return io.NewSectionReader(delta, offset-int64(number(i)), int64(number(i)))
	}
	tarSize := number(len(magic) + 1)
	if tarSize/maxGrowth > uint64(targetSize) {
		return p, fmt.Errorf("%w: it names a tar of %d bytes", ErrDamaged, tarSize)
	}
	p = parsedDelta{method: header[len(magic)] & 15, tarSize: int64(tarSize), recipe: part(len(magic) + 9)}
	for i := range levelCount {
		p.levels = append(p.levels, struct{ list, recipe *io.SectionReader }{part(headerSize + 16*i), part(headerSize + 16*i + 8)})
	}
	p.diff = io.NewSectionReader(delta, offset, delta.Size()-offset)
	return p, err
}

// Apply rebuilds the target blob from a delta, and writes it to target. base is the tar of the base layer, and
// targetSize is the size of the target blob. The caller must check the digest of the result.
func Apply(ctx context.Context, base File, delta *io.SectionReader, targetSize int64, target io.Writer, opts Options) error {
	parts, err := parseDelta(delta, targetSize)
	if err != nil {
		return err
	}

	var temporary files
	defer func() { _ = temporary.close() }()

	// Unpack the same streams of the base as the maker of the delta did, from the outer level inwards.
	maxSize := maxUnpacked(base.Size())
	for _, l := range parts.levels {
		if base, err = temporary.write(opts, func(w io.Writer) error { return unpackListed(ctx, base, l.list, &limitedWriter{w, maxSize}) }); err != nil {
			return err
		}
	}

	// The patch yields the target's tar with its streams unpacked. Pack them again, from the inner level
	// outwards.
	patch := bindelta.Patch(base, base.Size(), parts.diff)
	defer patch.Close()
	var text io.Reader = patch
	for _, l := range slices.Backward(parts.levels) {
		maxSize := maxUnpacked(parts.tarSize)
		packed, err := temporary.write(opts, func(w io.Writer) error {
			return reflate.Join(ctx, io.LimitReader(text, maxSize), l.recipe, &limitedWriter{w, maxSize}, opts.Workers)
		})
		if err != nil {
			return err
		}
		text = newFileReader(packed)
	}

	// Compress the tar as the layer's builder did.
	out := &limitedWriter{dst: target, remaining: targetSize}
	err = cores.Run(func() error {
		return join(ctx, parts.method, io.LimitReader(text, parts.tarSize), parts.recipe, out, opts.Workers)
	})
	if err != nil {
		return err
	} else if out.remaining > 0 {
		return fmt.Errorf("%w: its target lacks %d of %d bytes", ErrDamaged, out.remaining, targetSize)
	} else if _, err := io.ReadFull(text, make([]byte, 1)); err != io.EOF {
		return fmt.Errorf("%w: it does not end with its tar", ErrDamaged)
	}
	return nil
}

// limitedWriter passes a limited number of bytes to dst. A write beyond the limit fails with ErrDamaged.
type limitedWriter struct {
	dst       io.Writer
	remaining int64
}

func (b *limitedWriter) Write(p []byte) (int, error) {
	b.remaining -= int64(len(p))
	if b.remaining < 0 {
		return 0, fmt.Errorf("%w: it unpacks to too many bytes", ErrDamaged)
	}
	return b.dst.Write(p)
}
