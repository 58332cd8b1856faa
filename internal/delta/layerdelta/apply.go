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
// the target blob. Errors wrap ErrDamaged. The package comment describes the format.
func parseDelta(delta *io.SectionReader, targetSize int64) (parsedDelta, error) {
	var header [headerSize + levelHeaderSize*maxLevels]byte
	// The error is ignored, since the check of n below rejects a header that is incomplete.
	n, _ := delta.ReadAt(header[:], 0)

	// The number of levels and the compression method share one byte.
	levelCount := int(header[methodOffset] >> 4)
	method := header[methodOffset] & 0x0f
	headerEnd := headerSize + levelHeaderSize*levelCount
	if string(header[:len(magic)]) != magic || levelCount > maxLevels || n < headerEnd {
		return parsedDelta{}, fmt.Errorf("%w: it has no header of version 1 or 2", ErrDamaged)
	}

	tarSize := binary.BigEndian.Uint64(header[tarSizeOffset:])
	// The maker of a delta refuses a blob that unpacks to more than maxGrowth times its size.
	if tarSize/maxGrowth > uint64(targetSize) {
		return parsedDelta{}, fmt.Errorf("%w: it names a tar of %d bytes", ErrDamaged, tarSize)
	}

	parsed := parsedDelta{method: method, tarSize: int64(tarSize)}
	parts := partCutter{delta: delta, offset: int64(headerEnd)}
	parsed.recipe = parts.next(binary.BigEndian.Uint64(header[recipeSizeOffset:]))
	for i := range levelCount {
		sizes := header[headerSize+levelHeaderSize*i:]
		list := parts.next(binary.BigEndian.Uint64(sizes))
		recipe := parts.next(binary.BigEndian.Uint64(sizes[8:]))
		parsed.levels = append(parsed.levels, parsedLevel{list: list, recipe: recipe})
	}
	parsed.diff = parts.rest()
	return parsed, parts.err
}

// partCutter cuts the bytes after a delta's header into consecutive parts.
type partCutter struct {
	delta  *io.SectionReader
	offset int64 // where the next part begins
	err    error // set if a part did not fit into the delta
}

// next returns the next part. If the delta is too short for it, next returns nil and sets c.err.
func (c *partCutter) next(size uint64) *io.SectionReader {
	if size > uint64(c.delta.Size()-c.offset) {
		c.err = fmt.Errorf("%w: it names a part of %d bytes", ErrDamaged, size)
		return nil
	}
	part := io.NewSectionReader(c.delta, c.offset, int64(size))
	c.offset += int64(size)
	return part
}

// rest returns the last part, which reaches to the end of the delta.
func (c *partCutter) rest() *io.SectionReader {
	return io.NewSectionReader(c.delta, c.offset, c.delta.Size()-c.offset)
}

// Apply rebuilds the target blob from a delta, and writes it to target. base is the tar of the base layer, or
// its blob if NeedsPackedBase is true. targetSize is the size of the target blob. The caller must check the digest of the
// result.
func Apply(ctx context.Context, base File, delta *io.SectionReader, targetSize int64, target io.Writer, opts Options) error {
	parsed, err := parseDelta(delta, targetSize)
	if err != nil {
		return err
	}

	var temporary files
	defer func() { _ = temporary.close() }()

	unpackedBase, err := parsed.unpackBase(ctx, base, &temporary, opts)
	if err != nil {
		return err
	}

	unpackedTarget := bindelta.Patch(unpackedBase, unpackedBase.Size(), parsed.diff)
	defer unpackedTarget.Close()

	targetTar, err := parsed.packTarget(ctx, unpackedTarget, &temporary, opts)
	if err != nil {
		return err
	}
	return parsed.compressTar(ctx, targetTar, target, targetSize, opts.Workers)
}

// unpackBase unpacks the same streams of the base as the maker of the delta did, from the outer level inwards.
// Each level adds a file to temporary. Without levels, it returns the tar itself.
func (p parsedDelta) unpackBase(ctx context.Context, tar File, temporary *files, opts Options) (File, error) {
	maxSize := maxUnpacked(tar.Size())
	current := tar
	for _, level := range p.levels {
		unpacked, err := temporary.write(opts, func(w io.Writer) error {
			return unpackListed(ctx, current, level.list, &limitedWriter{w, maxSize})
		})
		if err != nil {
			return nil, err
		}
		current = unpacked
	}
	return current, nil
}

// packTarget packs the streams of the target again, from the inner level outwards, and returns the target's tar.
// Each level adds a file to temporary.
func (p parsedDelta) packTarget(
	ctx context.Context, unpacked io.Reader, temporary *files, opts Options,
) (io.Reader, error) {
	maxSize := maxUnpacked(p.tarSize)
	current := unpacked
	for _, level := range slices.Backward(p.levels) {
		packed, err := temporary.write(opts, func(w io.Writer) error {
			return reflate.Join(ctx, io.LimitReader(current, maxSize), level.recipe, &limitedWriter{w, maxSize}, opts.Workers)
		})
		if err != nil {
			return nil, err
		}
		current = newFileReader(packed)
	}
	return current, nil
}

// compressTar follows the recipe to compress the tar as the layer's builder did. It checks that the target is
// complete, and that no bytes remain after the tar.
func (p parsedDelta) compressTar(ctx context.Context, tar io.Reader, target io.Writer, targetSize int64, workers int) error {
	out := &limitedWriter{dst: target, remaining: targetSize}
	err := cores.Run(func() error {
		return join(ctx, p.method, io.LimitReader(tar, p.tarSize), p.recipe, out, workers)
	})
	if err != nil {
		return err
	}

	if out.remaining > 0 {
		return fmt.Errorf("%w: its target lacks %d of %d bytes", ErrDamaged, out.remaining, targetSize)
	}
	if _, err := io.ReadFull(tar, make([]byte, 1)); err != io.EOF {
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
