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
	method  byte
	tarSize int64             // the size of the target's tar
	recipe  *io.SectionReader // compresses that tar to the target blob
	levels  []parsedLevel     // the outer level first
	diff    *io.SectionReader // the output of bindelta.Diff
}

// parsedLevel has the parts of a delta for one level of unpacked streams. A stream is a compressed part of a
// file in the tar, such as an entry of a jar. The streams inside an unpacked stream form the next level.
type parsedLevel struct {
	list   *io.SectionReader // lists the streams to unpack in the base
	recipe *io.SectionReader // packs the streams of the target again
}

// parseDelta reads the header of a delta, and checks that its sizes are plausible. targetSize is the size of
// the target blob. Errors wrap ErrDamaged.
func parseDelta(delta *io.SectionReader, targetSize int64) (p parsedDelta, err error) {
	var header [headerSize + levelHeaderSize*maxLevels]byte
	// The error is ignored, since the check of n below rejects a header that is incomplete.
	n, _ := delta.ReadAt(header[:], 0)
	// The byte at methodOffset has the number of levels in its high 4 bits, and the compression method in its
	// low 4 bits.
	levelCount := int(header[methodOffset] >> 4)
	offset := int64(headerSize + levelHeaderSize*levelCount) // of the next part
	if string(header[:len(magic)]) != magic || levelCount > maxLevels || int64(n) < offset {
		return p, fmt.Errorf("%w: it has no header of version 1 or 2", ErrDamaged)
	}

	tarSize := binary.BigEndian.Uint64(header[tarSizeOffset:])
	// The maker of a delta refuses a blob that unpacks to more than maxGrowth times its size.
	if tarSize/maxGrowth > uint64(targetSize) {
		return p, fmt.Errorf("%w: it names a tar of %d bytes", ErrDamaged, tarSize)
	}

	// nextPart returns the next part, whose size is in the header at sizeOffset. If the delta is too short, it
	// returns nil and sets err, which parseDelta returns at its end.
	nextPart := func(sizeOffset int) *io.SectionReader {
		size := binary.BigEndian.Uint64(header[sizeOffset:])
		if size > uint64(delta.Size()-offset) {
			err = fmt.Errorf("%w: it names a part of %d bytes", ErrDamaged, size)
			return nil
		}
		part := io.NewSectionReader(delta, offset, int64(size))
		offset += int64(size)
		return part
	}

	p = parsedDelta{method: header[methodOffset] & 15, tarSize: int64(tarSize)}
	p.recipe = nextPart(recipeSizeOffset)
	for i := range levelCount {
		list := nextPart(headerSize + levelHeaderSize*i)
		recipe := nextPart(headerSize + levelHeaderSize*i + 8)
		p.levels = append(p.levels, parsedLevel{list: list, recipe: recipe})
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
	for _, level := range parts.levels {
		base, err = temporary.write(opts, func(w io.Writer) error {
			return unpackListed(ctx, base, level.list, &limitedWriter{w, maxSize})
		})
		if err != nil {
			return err
		}
	}

	// The patch yields the target's tar with its streams unpacked. Pack them again, from the inner level
	// outwards.
	patch := bindelta.Patch(base, base.Size(), parts.diff)
	defer patch.Close()
	var content io.Reader = patch
	for _, level := range slices.Backward(parts.levels) {
		maxSize := maxUnpacked(parts.tarSize)
		packed, err := temporary.write(opts, func(w io.Writer) error {
			return reflate.Join(ctx, io.LimitReader(content, maxSize), level.recipe, &limitedWriter{w, maxSize}, opts.Workers)
		})
		if err != nil {
			return err
		}
		content = newFileReader(packed)
	}

	// Compress the tar as the layer's builder did. The recipe has the information for that.
	out := &limitedWriter{dst: target, remaining: targetSize}
	err = cores.Run(func() error {
		return join(ctx, parts.method, io.LimitReader(content, parts.tarSize), parts.recipe, out, opts.Workers)
	})
	if err != nil {
		return err
	}

	// Check that the target is complete, and that no content remains after the tar.
	if out.remaining > 0 {
		return fmt.Errorf("%w: its target lacks %d of %d bytes", ErrDamaged, out.remaining, targetSize)
	}
	if _, err := io.ReadFull(content, make([]byte, 1)); err != io.EOF {
		return fmt.Errorf("%w: it does not end with its tar", ErrDamaged)
	}
	return nil
}

// limitedWriter passes a limited number of bytes to dst. A write beyond the limit fails with ErrDamaged.
type limitedWriter struct {
	dst       io.Writer
	remaining int64
}

func (w *limitedWriter) Write(p []byte) (int, error) {
	w.remaining -= int64(len(p))
	if w.remaining < 0 {
		return 0, fmt.Errorf("%w: it unpacks to too many bytes", ErrDamaged)
	}
	return w.dst.Write(p)
}
