package recompress

import (
	"bytes"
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
	1:  {name: "gzip of Go up to 1.26 at level 1"}, // reserved: the package reflate has a model of it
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
	if int(e.id) >= len(specs) || e.Needs() == 0 {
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
	if s.library == klauspostFlate {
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
	out := new(bytes.Buffer)
	w, err := e.spec().newWriter(out)
	if err != nil {
		return func(c chunk) (chunk, error) { return c, err }
	}
	compressor := &chunkCompressor{spec: e.spec(), w: w, out: out}
	return compressor.compress
}

// chunkCompressor keeps the library's compressor between the chunks.
type chunkCompressor struct {
	spec *spec
	w    io.WriteCloser // the library's compressor, which writes to out
	out  *bytes.Buffer  // the output for the current chunk
}

// compress replaces the plain text of a chunk by the encoder's output. For gzip, it adds the header and the trailer.
func (k *chunkCompressor) compress(c chunk) (chunk, error) {
	isGzip := k.spec.library != klauspostZstd

	k.out.Reset()
	if c.first && isGzip {
		k.out.WriteString(k.spec.header)
	}
	err := k.write(c)
	if c.last && isGzip {
		trailer := binary.LittleEndian.AppendUint32(nil, c.crc)
		trailer = binary.LittleEndian.AppendUint32(trailer, c.size)
		k.out.Write(trailer)
	}

	c.plain = nil
	c.prediction = bytes.Clone(k.out.Bytes())
	return c, err
}

// write passes a chunk to the library, and ends blocks where the imitated program does.
func (k *chunkCompressor) write(c chunk) error {
	var err error
	switch {
	case k.spec.cuts == parallelCuts:
		err = k.writeLikePgzip(c)
	case k.spec.cuts == sniffedCut && c.first && len(c.plain) >= sniffedSize:
		err = k.writeSniffed(c.plain)
	default:
		_, err = k.w.Write(c.plain)
	}
	if err != nil {
		return err
	}

	if c.last {
		return k.w.Close()
	}
	return nil
}

// writeLikePgzip starts afresh, with the end of the previous chunk as the dictionary, and ends a block after the
// chunk.
func (k *chunkCompressor) writeLikePgzip(c chunk) error {
	w := k.w.(*flate.Writer)
	w.ResetDict(k.out, c.dict)
	if _, err := w.Write(c.plain); err != nil {
		return err
	}

	// A chunk that predict has cut short goes on in the real text, so its block does not end here.
	if isCutShort := !c.last && len(c.plain) != chunkSize; isCutShort {
		return nil
	}
	return w.Flush()
}

// writeSniffed writes the start of a plain text, and ends a block after its first sniffedSize bytes.
func (k *chunkCompressor) writeSniffed(plain []byte) error {
	w := k.w.(*zstd.Encoder)
	_, writeErr := w.Write(plain[:sniffedSize])
	flushErr := w.Flush()
	if err := errors.Join(writeErr, flushErr); err != nil {
		return err
	}

	_, err := w.Write(plain[sniffedSize:])
	return err
}

// predict returns the encoder's output for a plain text in memory. If isComplete is false, plain is only the
// start of a text, and the result is a prefix of the output.
func (e Encoder) predict(plain []byte, isComplete bool) (out []byte, err error) {
	chunks := chunker{src: bytes.NewReader(plain)}
	compress := e.newChunkCompressor()
	for !chunks.isDone {
		c, _ := chunks.next() // reading from memory cannot fail
		if !isComplete {
			c.last = false // so the encoder does not finish its output
		}

		compressed, err := compress(c)
		out = append(out, compressed.prediction...)
		if err != nil {
			return out, err
		}
	}
	return out, nil
}
