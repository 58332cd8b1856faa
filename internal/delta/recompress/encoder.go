package recompress

import (
	"bytes"
	stdflate "compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/flate"
	"github.com/klauspost/compress/zstd"
)

// An Encoder is a compression library with the settings that some build tool uses. [Identify] returns the
// Encoder for a blob. The zero value is not valid.
type Encoder struct{ id byte }

// spec describes an encoder.
type spec struct {
	name    string
	library Set
	level   int
	cuts    blockCuts
	header  string  // the bytes with which its blobs usually start
	speed   float64 // the nominal speed on one core, in MB of plain text per second
}

// blockCuts describes where a program forces its library to end a block. The output depends on that.
type blockCuts int

const (
	// noCuts means that the library alone decides.
	noCuts blockCuts = iota
	// parallelCuts means after each chunk, as in pgzip. Each chunk is compressed on its own, so that works in parallel.
	parallelCuts
	// sniffedCut means after the first sniffedSize bytes, which Podman and skopeo read first to detect the format.
	sniffedCut
)

const (
	// encoderWindow is the largest zstd window that any of the encoders uses.
	encoderWindow = 8 << 20
	// sniffedSize is the size of the first block for sniffedCut.
	sniffedSize = 8
)

// The bytes with which the encoders begin a blob.
const (
	goHeader       = gzipMagic + "\x00\x00\x00\x00\x00\x00\xff"
	goFastHeader   = gzipMagic + "\x00\x00\x00\x00\x00\x04\xff"
	pgzipHeader    = gzipMagic + "\x00\x00\x09\x6e\x88\x00\xff" // its timestamp is the zero value of time.Time
	zstdHeader     = zstdMagic + "\x04\x68"                     // announces a checksum, and a window of 8 MiB
	zstdFastHeader = zstdMagic + "\x04\x60"                     // announces a checksum, and a window of 4 MiB
	sniffedBlock   = "\x40\x00\x00"                             // the header of an uncompressed block of 8 bytes
)

// specs lists the encoders by their IDs. It is part of the format: only append to it, and give new encoders a
// new bit of [Set], since sites of older versions do not have them. An encoder is used only if its library
// writes the same bytes at both sites. If two encoders fit a blob equally well, the first is chosen.
//
// The columns are name, library, level, cuts, header and speed.
var specs = [...]spec{
	0:  {name: "no encoder"},
	1:  {"gzip of Go up to 1.26 at level 1, as crane and ko write it", goFlate, 1, noCuts, goFastHeader, 85},
	2:  {"gzip of Go 1.27 at level 1, as crane and ko write it", klauspostFlate, 1, noCuts, goFastHeader, 140},
	3:  {"gzip of Go 1.27, as Docker and BuildKit write it", klauspostFlate, 6, noCuts, goHeader, 70},
	4:  {"pgzip, as Podman writes it", klauspostFlate, 5, parallelCuts, pgzipHeader, 80},
	5:  {"gzip of klauspost/compress", klauspostFlate, 5, noCuts, pgzipHeader, 80},
	6:  {"zstd, as containerd and BuildKit write it", klauspostZstd, 2, noCuts, zstdHeader, 110},
	7:  {"zstd of klauspost/compress at its fastest level", klauspostZstd, 1, noCuts, zstdFastHeader, 140},
	8:  {"zstd of klauspost/compress at its better level", klauspostZstd, 3, noCuts, zstdHeader, 40},
	9:  {"zstd, as Podman writes it", klauspostZstd, 2, sniffedCut, zstdHeader + sniffedBlock, 110},
	10: {"zstd, as Podman writes it at its fastest level", klauspostZstd, 1, sniffedCut, zstdFastHeader + sniffedBlock, 140},
	11: {"zstd, as Podman writes it at its better level", klauspostZstd, 3, sniffedCut, zstdHeader + sniffedBlock, 40},
}

func (e Encoder) spec() *spec { return &specs[e.id] }

// String describes the encoder for people.
func (e Encoder) String() string { return e.spec().name }

// ID returns the number by which a recipe names the encoder. [EncoderOf] is its inverse.
func (e Encoder) ID() byte { return e.id }

// EncoderOf returns the encoder with the given ID. If the ID is unknown, [Compress] and [Split] return an
// error for it.
func EncoderOf(id byte) Encoder { return Encoder{id} }

// Needs returns the library that [Split] and [Join] need for this encoder.
func (e Encoder) Needs() Set { return e.spec().library }

// Speed returns the nominal speed of [Join] on one core, in bytes of plain text per second.
func (e Encoder) Speed() float64 { return e.spec().speed * 1e6 }

// check returns an error if the encoder is unknown, or its library is not [Available].
func (e Encoder) check() error {
	if e.id == 0 || int(e.id) >= len(specs) {
		return fmt.Errorf("unknown encoder %d", e.id)
	}
	if Available()&e.Needs() == 0 {
		return fmt.Errorf("this build does not have %v", e.Needs())
	}
	return nil
}

// newWriter returns the library's compressor. For gzip it writes only the deflate stream, without header and
// trailer.
func (s *spec) newWriter(w io.Writer) (io.WriteCloser, error) {
	switch s.library {
	case goFlate:
		return stdflate.NewWriter(w, s.level)
	case klauspostFlate:
		return flate.NewWriter(w, s.level)
	}
	return zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.EncoderLevel(s.level)), zstd.WithEncoderConcurrency(1))
}

// newChunkCompressor returns a function that compresses a chunk, which is a part of the plain text with up to
// 1 MiB. The function sets chunk.prediction to the encoder's output, and drops chunk.plain.
//
// The function must be called with all chunks in order, unless the encoder has parallelCuts. A short chunk that
// is not marked as the last gives a prefix of the real output.
//
// If the compressor can't be created, each call of the function returns that error.
func (e Encoder) newChunkCompressor() func(chunk) (chunk, error) {
	encoderSpec := e.spec()
	isGzip := encoderSpec.library != klauspostZstd
	var out bytes.Buffer
	w, createErr := encoderSpec.newWriter(&out)

	return func(c chunk) (chunk, error) {
		if createErr != nil {
			return c, createErr
		}

		out.Reset()
		if c.first && isGzip {
			out.WriteString(encoderSpec.header)
		}
		err := encoderSpec.write(w, &out, c)
		if c.last && isGzip {
			// The trailer has the checksum and then the size of the plain text.
			out.Write(binary.LittleEndian.AppendUint64(nil, uint64(c.size)<<32|uint64(c.crc)))
		}

		c.plain = nil
		c.prediction = bytes.Clone(out.Bytes())
		return c, err
	}
}

// write passes a chunk to the compressor w, and ends blocks where the imitated program does. out is the
// destination of w.
func (s *spec) write(w io.WriteCloser, out io.Writer, c chunk) error {
	if s.cuts == parallelCuts {
		// pgzip starts each chunk afresh, with the end of the previous chunk as its dictionary.
		w.(*flate.Writer).ResetDict(out, c.dict)
	}
	if s.cuts == sniffedCut && c.first && len(c.plain) >= sniffedSize {
		_, writeErr := w.Write(c.plain[:sniffedSize])
		flushErr := w.(*zstd.Encoder).Flush()
		if err := errors.Join(writeErr, flushErr); err != nil {
			return err
		}
		c.plain = c.plain[sniffedSize:]
	}

	_, err := w.Write(c.plain)
	isCompleteChunk := c.last || len(c.plain) == chunkSize
	if err == nil && s.cuts == parallelCuts && isCompleteChunk {
		err = w.(*flate.Writer).Flush()
	}
	if err == nil && c.last {
		err = w.Close()
	}
	return err
}

// predict returns the encoder's output for a plain text in memory. If isComplete is false, plain is only the
// start of a text, and the result is a prefix of the output.
func (e Encoder) predict(plain []byte, isComplete bool) (out []byte, err error) {
	chunks := chunker{src: bytes.NewReader(plain)}
	compress := e.newChunkCompressor()
	for err == nil && !chunks.prev.last {
		c, _ := chunks.next() // reading from memory cannot fail
		// If plain is only the start of a text, the encoder must not finish its output after the final chunk.
		c.last = c.last && isComplete
		c, err = compress(c)
		out = append(out, c.prediction...)
	}
	return out, err
}
