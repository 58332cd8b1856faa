// Package deflate is a gRPC compressor for the messages between a group and its parent.
//
// gRPC compresses either all messages of a stream or none, and its gzip would add 23 bytes to each heartbeat. This
// compressor sends a message unchanged if it does not shrink. A compressed message begins with a zero byte, which
// is never the first byte of a protobuf message.
package deflate

import (
	"bufio"
	"bytes"
	"compress/flate"
	"context"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
)

// Name is the name of the compressor in gRPC. A server that lacks it refuses the call as unimplemented.
const Name = "fanout-deflate"

const (
	// compressedMarker is the first byte of a compressed message.
	compressedMarker = 0
	// minCompressBytes is the size of the smallest message for which compression is tried.
	minCompressBytes = 256
	// maxWriters is the maximum number of messages that are compressed at the same time. A flate.Writer needs
	// more than a megabyte, and the leader of a group sends to all its children at once.
	maxWriters = 4
)

var (
	// writerSlots is a semaphore with one element for each flate.Writer in use.
	writerSlots = make(chan struct{}, maxWriters)

	writers = sync.Pool{New: func() any {
		w, _ := flate.NewWriter(nil, flate.BestSpeed) // This fails only for an unknown level.
		return w
	}}
	readers = sync.Pool{New: func() any { return flate.NewReader(nil) }}
)

// Register registers the compressor with gRPC, for the whole process. gRPC does not lock its list of
// compressors, so a program must call Register once, before it uses gRPC. Without this call, the program
// neither sends nor accepts compressed messages.
func Register() { encoding.RegisterCompressor(compressor{}) }

// Conn wraps c so that its calls are compressed in both directions. It returns c itself if Register was not
// called.
func Conn(c grpc.ClientConnInterface) grpc.ClientConnInterface {
	if encoding.GetCompressor(Name) == nil {
		return c
	}
	return conn{c}
}

// conn adds the compressor to each call of a connection.
type conn struct{ plain grpc.ClientConnInterface }

// Invoke implements grpc.ClientConnInterface.
func (c conn) Invoke(ctx context.Context, method string, req, resp any, opts ...grpc.CallOption) error {
	return c.plain.Invoke(ctx, method, req, resp, append(opts, grpc.UseCompressor(Name))...)
}

// NewStream implements grpc.ClientConnInterface.
func (c conn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string,
	opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return c.plain.NewStream(ctx, desc, method, append(opts, grpc.UseCompressor(Name))...)
}

type compressor struct{}

// Name implements encoding.Compressor.
func (compressor) Name() string { return Name }

// Compress implements encoding.Compressor.
func (compressor) Compress(w io.Writer) (io.WriteCloser, error) { return &messageWriter{dst: w}, nil }

// Decompress implements encoding.Compressor. Its memory use is limited: decompression needs a window of 32
// KiB, and gRPC stops reading at its maximum message size.
func (compressor) Decompress(r io.Reader) (io.Reader, error) {
	in := bufio.NewReader(r)
	// A message without the marker was sent uncompressed.
	if first, err := in.Peek(1); err != nil || first[0] != compressedMarker {
		return in, nil //nolint:nilerr // the message is empty
	}
	_, _ = in.Discard(1) // This can't fail: Peek has buffered the marker.

	decompressor := readers.Get().(io.Reader)
	err := decompressor.(flate.Resetter).Reset(in, nil)
	return &messageReader{decompressor}, err
}

// messageReader decompresses one message. At the end of the message, it returns its decompressor to the pool.
type messageReader struct{ decompressor io.Reader }

func (r *messageReader) Read(p []byte) (int, error) {
	if r.decompressor == nil {
		return 0, io.EOF
	}
	n, err := r.decompressor.Read(p)
	if err == io.EOF {
		readers.Put(r.decompressor)
		r.decompressor = nil
	}
	return n, err
}

// messageWriter buffers one message. Close writes the message to dst, compressed if that makes it smaller.
type messageWriter struct {
	bytes.Buffer
	dst io.Writer
}

// Close implements io.Closer.
func (m *messageWriter) Close() error {
	data := m.Bytes()
	if len(data) >= minCompressBytes {
		if compressed := compress(data); len(compressed) < len(data) {
			data = compressed
		}
	}
	_, err := m.dst.Write(data)
	return err
}

// compress returns compressedMarker followed by the compressed data. It waits while maxWriters other messages
// are being compressed.
func compress(data []byte) []byte {
	writerSlots <- struct{}{}
	w := writers.Get().(*flate.Writer)
	defer func() {
		writers.Put(w)
		<-writerSlots
	}()

	out := bytes.NewBuffer([]byte{compressedMarker})
	w.Reset(out)
	_, _ = w.Write(data) // Writing to a buffer can't fail.
	_ = w.Close()
	return out.Bytes()
}
