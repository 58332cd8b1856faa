// Package layerdelta turns one version of a compressed layer into the next, bit for bit. It knows nothing of agents.
//
// A delta has the difference of the two tars (internal/delta/bindelta), and a recipe that compresses the new tar as its builder
// did (internal/delta/reflate or internal/delta/recompress). In version 2, the deflate streams in which the tars differ are
// unpacked first, in up to two levels. The format is frozen, and its numbers are big-endian:
//
//	"fdelta" 0x01   the name
//	1 byte          the method (see methodPlain) plus 16 times the number of levels, which is 0 in version 1
//	8 bytes         the size of the new tar
//	8 bytes         the size of the recipe
//	32 bytes        the SHA-256 of the text of the target's digest, so that a purge finds the delta
//	16 bytes        for each level, the sizes of its list and of its recipe
//	the recipe
//	for each level, from the outer one: a list of the base's streams, and a recipe that packs those of the target
//	the difference of the unpacked tars, up to the end
//
// A list has a uvarint for each stream: its distance from the end of the one before. Both versions have the same name and
// label, so that an agent that only forwards a delta can purge it.
//
// A delta is untrusted. Apply bounds what it reads and writes, but only the digest of the result shows that it is right.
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

const (
	magic      = "fdelta\x01"
	headerSize = len(magic) + 1 + 8 + 8 + sha256.Size
	// maxGrowth bounds how many times larger a tar is than its layer. gzip reaches 1,032.
	maxGrowth  = 1100
	bufferSize = 256 << 10
)

// Version2 is the bit among its libraries by which a receiver announces that version.
const Version2 recompress.Set = 1 << 32

// Libraries returns what this build announces.
func Libraries() recompress.Set { return recompress.Available() | Version2 }

// ErrDamaged means that a delta is not one, or not for this base and size.
var ErrDamaged = errors.New("the delta is damaged")

// Options are the means for making a delta. Apply needs only Workers and Scratch.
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

type countingWriter struct {
	dst     io.Writer
	written int64
}

func (c *countingWriter) Write(p []byte) (int, error) {
	n, err := c.dst.Write(p)
	c.written += int64(n)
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
