// Package layerdelta makes and applies deltas between compressed image layers. From an old layer, the base, and a
// delta, it rebuilds a new layer, the target, bit for bit. It does not depend on the agent.
//
// # Idea
//
// A small change in a tar changes all compressed bytes after it, so the layers are compared without their compression.
// A delta has two main parts:
//
//   - The difference of the two tars (internal/delta/bindelta).
//   - A recipe, which has the information to compress the new tar exactly as its builder did, so that the result has
//     the right digest (internal/delta/reflate or internal/delta/recompress).
//
// A tar often contains files that are compressed themselves, such as jars. Their compressed parts are called streams,
// and the uncompressed content of a stream is its text. In version 2 of the format, the deflate streams in which the
// tars differ are replaced by their text before the comparison. That text may contain further streams, so this is done
// in up to two levels.
//
// Layers in zstd:chunked are an exception: they are compared in their packed form, which then stands in for the tar.
//
// # Format
//
// The format is frozen, and its numbers are big-endian:
//
//	"fdelta" 0x01   the magic bytes
//	1 byte          the method (see methodPlain) plus 16 times the number of levels, which is 0 in version 1
//	8 bytes         the size of the new tar
//	8 bytes         the size of the recipe
//	32 bytes        the label: the SHA-256 of the target's digest as a string, by which a purge finds the delta
//	16 bytes        for each level, the sizes of its list and of its recipe
//	the recipe
//	for each level, the outer one first: a list of the base's streams, and a recipe that packs the target's streams
//	the difference of the unpacked tars, up to the end
//
// A list has a uvarint for each stream: its distance from the end of the previous stream. Both versions have the same
// magic bytes and label, so that an agent that only forwards a delta can purge it.
//
// A delta is untrusted. Apply limits what it reads and writes, but only the digest of the result shows that it is right.
package layerdelta

import (
	"bufio"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/fanout-io/fanout/internal/delta/cores"
	"github.com/fanout-io/fanout/internal/delta/recompress"
	"github.com/fanout-io/fanout/internal/names/digests"
)

// The layout of the header, which the package comment describes.
const (
	magic            = "fdelta\x01"
	methodOffset     = len(magic)
	tarSizeOffset    = methodOffset + 1
	recipeSizeOffset = tarSizeOffset + 8
	labelOffset      = recipeSizeOffset + 8
	headerSize       = labelOffset + sha256.Size // without the levels
	levelHeaderSize  = 16
)

const (
	// maxGrowth is the largest accepted ratio between the sizes of a tar and of its layer. gzip can reach 1,032.
	maxGrowth = 1100

	// bufferSize is the size of the buffers for reading and writing files.
	bufferSize = 256 << 10
)

// Version2 is the bit by which a receiver announces that it can apply version 2 of the format. It is sent in
// the receiver's recompress.Set, whose other bits each stand for a compression library.
const Version2 recompress.Set = 1 << 32

// Libraries returns the set that this build announces when it requests a delta: its usable compression
// libraries, Version2 and Packed.
func Libraries() recompress.Set { return recompress.Available() | Version2 | Packed }

// ErrDamaged means that the input is not a valid delta, or was made for another base or another size of the
// target.
var ErrDamaged = errors.New("the delta is damaged")

// Options has the parameters and resources for making a delta. Apply uses only Workers and Scratch.
type Options struct {
	// Target is the digest of the target blob.
	Target string
	// Libraries is the set that the receiver has announced. The delta needs nothing outside this set.
	Libraries recompress.Set

	// Workers is the maximum number of parallel workers in each step.
	Workers int
	// Memory is the memory limit in bytes. It must be at least 128 MiB.
	Memory int64
	// Scratch creates a temporary file.
	Scratch func() (File, error)
}

// ReadBase writes a base layer to a new temporary file, which the caller must close. The file has the layer's tar, or
// the blob itself if packed is true. ReadBase fails if the blob does not have the given digest.
func ReadBase(ctx context.Context, blob io.Reader, digest string, packed bool, scratch func() (File, error)) (File, error) {
	file, err := scratch()
	if err != nil {
		return nil, err
	}

	err = cores.Run(func() error { return copyBase(ctx, file, blob, digest, packed) })
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return file, nil
}

// copyBase does the work of ReadBase on the current thread.
func copyBase(ctx context.Context, to io.Writer, blob io.Reader, digest string, packed bool) error {
	hash := digests.New(digest)
	blob = bufio.NewReaderSize(io.TeeReader(blob, hash), bufferSize)

	content := blob
	if !packed {
		tar, _, err := recompress.Unpack(blob)
		if err != nil {
			return err
		}
		defer tar.Close()
		content = tar
	}
	if err := copyAll(ctx, to, content); err != nil {
		return err
	}

	// The decoder may have stopped before the end of the blob, but the digest must cover all of it.
	if err := copyAll(ctx, io.Discard, blob); err != nil {
		return err
	}

	if got := digests.Sum(hash); got != digest {
		return fmt.Errorf("the base %s has the digest %s", digest, got)
	}
	return nil
}

// copyAll copies from a reader to a writer through a large buffer. Unlike io.Copy, it stops when ctx ends.
func copyAll(ctx context.Context, to io.Writer, from io.Reader) error {
	// The wrapper hides a ReadFrom method of the destination, which would bypass the buffer.
	w := bufio.NewWriterSize(struct{ io.Writer }{to}, bufferSize)
	for ctx.Err() == nil {
		_, err := io.CopyN(w, from, 4*bufferSize)
		if err == io.EOF {
			return w.Flush()
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// countingWriter counts the bytes that it passes to dst.
type countingWriter struct {
	dst     io.Writer
	written int64
}

func (c *countingWriter) Write(p []byte) (int, error) {
	n, err := c.dst.Write(p)
	c.written += int64(n)
	return n, err
}

// LeadsTo reports whether content is a delta whose target has one of the given digests. It reads only the
// label in the header. A read error is ignored, and the bytes that are missing count as zeros.
func LeadsTo(content io.ReaderAt, digests []string) bool {
	var header [headerSize]byte
	_, _ = content.ReadAt(header[:], 0)
	if string(header[:len(magic)]) != magic {
		return false
	}

	label := [sha256.Size]byte(header[labelOffset:])
	return slices.ContainsFunc(digests, func(digest string) bool { return sha256.Sum256([]byte(digest)) == label })
}
