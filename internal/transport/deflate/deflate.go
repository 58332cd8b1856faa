// Package deflate compresses the messages between a group and its parent.
//
// gRPC compresses all messages of a stream or none, and its gzip adds 23 bytes to each heartbeat. Here a message that
// does not shrink is sent as it is. A compressed one begins with a zero byte, which no protobuf message does.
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
	// minCompressBytes is the size from which compression is tried.
	minCompressBytes = 256
	// maxWriters bounds the messages that are compressed at a time. A writer needs more than a megabyte, and a root
	// sends to all its children at once.
	maxWriters = 4
)

var (
	// writerSlots has an element for each writer in use.
	writerSlots = make(chan struct{}, maxWriters)
	writers     = sync.Pool{New: func() any {
		w, _ := flate.NewWriter(nil, flate.BestSpeed) // fails only for an unknown level
		return w
	}}
	readers = sync.Pool{New: func() any { return flate.NewReader(nil) }}
)

// Register makes the compressor known to gRPC, for the whole process. gRPC does not lock its list, so a program must
// call it once, before it uses gRPC. Without it, the program neither sends nor accepts compressed messages.
func Register() { encoding.RegisterCompressor(compressor{}) }

// Conn returns a connection whose calls are compressed in both directions, if Register was called.
func Conn(c grpc.ClientConnInterface) grpc.ClientConnInterface {
	if encoding.GetCompressor(Name) == nil {
		return c
	}
	return conn{c}
}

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

// Decompress implements encoding.Compressor. It needs a window of 32 KiB, and gRPC stops reading at the largest
// size that it allows for a message.
func (compressor) Decompress(r io.Reader) (io.Reader, error) {
	in := bufio.NewReader(r)
	if first, err := in.Peek(1); err != nil || first[0] != compressedMarker {
		return in, nil //nolint:nilerr // the message is empty
	}
	_, _ = in.Discard(1) // it is buffered
	z := readers.Get().(io.Reader)
	return &messageReader{z}, z.(flate.Resetter).Reset(in, nil)
}

// messageReader reads one message, and returns its reader to the pool at the end of it.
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

// messageWriter collects one message, and writes it when it is closed.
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

func compress(data []byte) []byte {
	writerSlots <- struct{}{}
	w := writers.Get().(*flate.Writer)
	defer func() {
		writers.Put(w)
		<-writerSlots
	}()
	out := bytes.NewBuffer([]byte{compressedMarker})
	w.Reset(out)
	_, _ = w.Write(data) // a buffer takes everything
	_ = w.Close()
	return out.Bytes()
}
