package transfer

import (
	"hash/crc32"
	"sync"

	"google.golang.org/grpc/encoding"
	_ "google.golang.org/grpc/encoding/proto" // registers the codec for all messages other than blob data
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// buffers is the pool of buffers for pieces. It is a mem.BufferPool, so gRPC returns a buffer to it when the
// last byte was sent. That may be long after SendMsg has returned.
var buffers piecePool

// piecePool is a pool of buffers of the size of a piece.
type piecePool struct{ pool sync.Pool }

// Get returns a buffer of length n ≤ store.PieceSize. Small ones are not pooled, since a parent may send thousands of
// small blobs at once.
func (p *piecePool) Get(n int) *[]byte {
	if n <= store.PieceSize/8 {
		return new(make([]byte, n))
	}

	b, ok := p.pool.Get().(*[]byte)
	if !ok {
		s := make([]byte, store.PieceSize)
		b = &s
	}
	*b = (*b)[:n]
	return b
}

// Put returns a buffer to the pool.
func (p *piecePool) Put(b *[]byte) {
	if cap(*b) < store.PieceSize {
		return
	}
	*b = (*b)[:store.PieceSize]
	p.pool.Put(b)
}

// receivedMessage is a received FetchResponse, with blob data of any size. To avoid a copy, this package's
// codec leaves the data in gRPC's buffers (bufs), and fills only the other fields of the embedded message. Any
// other codec puts the data into the embedded message. So read the data only through size, checksum and each,
// which handle both cases.
type receivedMessage struct {
	*transferv1.FetchResponse
	bufs mem.BufferSlice
}

// free returns the buffers to gRPC. The message can then be reused.
func (p *receivedMessage) free() {
	p.bufs.Free()
	p.bufs = p.bufs[:0]
}

// size returns the number of bytes of data.
func (p *receivedMessage) size() int { return p.bufs.Len() + len(p.GetData()) }

// checksum returns the CRC-32C of the data.
func (p *receivedMessage) checksum() uint32 {
	crc := crc32.Checksum(p.GetData(), castagnoli)
	for _, b := range p.bufs {
		crc = crc32.Update(crc, castagnoli, b.ReadOnlyData())
	}
	return crc
}

// each calls fn with the parts of the data in order, until fn returns an error.
func (p *receivedMessage) each(fn func([]byte) error) error {
	if d := p.GetData(); len(d) > 0 {
		if err := fn(d); err != nil {
			return err
		}
	}
	for _, b := range p.bufs {
		if err := fn(b.ReadOnlyData()); err != nil {
			return err
		}
	}
	return nil
}

// codec encodes and decodes blob data without copying it, and leaves all other messages to the proto codec.
// The bytes on the wire are the same as with the proto codec.
type codec struct{ encoding.CodecV2 }

func newCodec() encoding.CodecV2 { return codec{encoding.GetCodecV2("proto")} }

// outgoingPiece is a FetchResponse to send. It is deliberately not a proto.Message, so a server that was made
// without ServerOptions fails with an error instead of sending nothing.
type outgoingPiece struct {
	off  int64  // the offset of the data in the blob
	crc  uint32 // the CRC-32C of the data
	data mem.Buffer
}

// Marshal encodes an outgoingPiece as a header (offset, CRC, tag and length of the data) followed by the data
// itself. It leaves other messages to the proto codec.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	p, ok := v.(*outgoingPiece)
	if !ok {
		return c.CodecV2.Marshal(v)
	}

	head := make([]byte, 0, 32)
	head = protowire.AppendTag(head, fieldOffset, protowire.VarintType)
	head = protowire.AppendVarint(head, uint64(p.off))
	head = protowire.AppendTag(head, fieldCRC, protowire.VarintType)
	head = protowire.AppendVarint(head, uint64(p.crc))
	head = protowire.AppendTag(head, fieldData, protowire.BytesType)
	head = protowire.AppendVarint(head, uint64(p.data.Len()))

	p.data.Ref() // gRPC frees one reference; the sender keeps its own
	return mem.BufferSlice{mem.SliceBuffer(head), p.data}, nil
}

// Unmarshal decodes a receivedMessage without copying its data, which stays in gRPC's buffers.
// Messages of an unusual form are left to the proto codec, so both codecs accept the same messages.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	p, ok := v.(*receivedMessage)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}

	// The receiver uses one receivedMessage for all messages of a stream.
	p.free()
	proto.Reset(p.FetchResponse)
	if decoded := p.decode(data); decoded {
		return nil
	}

	p.free() // decode may have taken data before it gave up
	return c.CodecV2.Unmarshal(data, p.FetchResponse)
}

// Field numbers of FetchResponse. A test compares them with the descriptor.
const (
	fieldOffset = 1
	fieldData   = 2
	fieldCRC    = 3
)

// The protobuf tags of these fields. A tag has the field number above its three lowest bits, which are the
// wire type.
const (
	tagOffset = fieldOffset<<3 | uint64(protowire.VarintType)
	tagData   = fieldData<<3 | uint64(protowire.BytesType)
	tagCRC    = fieldCRC<<3 | uint64(protowire.VarintType)
)

// decode reads a message that has only the fields offset, data and CRC, each at most once. Every FetchResponse
// with data has this form. For any other message decode returns false.
func (p *receivedMessage) decode(data mem.BufferSlice) (decoded bool) {
	c := cursor{bufs: data, left: data.Len()}
	var hasOffset, hasCRC, hasData bool
	for c.left > 0 {
		tag, ok := c.varint()
		if !ok {
			return false
		}
		n, ok := c.varint() // the field's value, or the length of the data
		if !ok {
			return false
		}

		switch {
		case tag == tagOffset && !hasOffset:
			hasOffset = true
			p.Offset = int64(n)
		case tag == tagCRC && !hasCRC:
			hasCRC = true
			p.Crc32C = uint32(n)
		case tag == tagData && !hasData:
			if n > uint64(c.left) {
				return false
			}
			hasData = true
			p.bufs = c.take(p.bufs, int(n))
		default:
			return false
		}
	}
	return true
}

// cursor reads a BufferSlice without owning it.
type cursor struct {
	bufs mem.BufferSlice
	pos  int // the position in bufs[0]
	left int // the number of unread bytes
}

// skipFinishedBuffers moves on to the first buffer that has unread bytes, if there is one.
func (c *cursor) skipFinishedBuffers() {
	for len(c.bufs) > 0 && c.pos == c.bufs[0].Len() {
		c.bufs = c.bufs[1:]
		c.pos = 0
	}
}

// byte reads the next byte. It returns false at the end of the data.
func (c *cursor) byte() (byte, bool) {
	c.skipFinishedBuffers()
	if len(c.bufs) == 0 {
		return 0, false
	}
	b := c.bufs[0].ReadOnlyData()[c.pos]
	c.pos++
	c.left--
	return b, true
}

// varint reads a protobuf varint of at most 63 bits. It returns false if the data ends first, or if the number
// is longer.
func (c *cursor) varint() (uint64, bool) {
	var v uint64
	for shift := 0; shift < 63; shift += 7 {
		b, ok := c.byte()
		if !ok {
			return 0, false
		}
		v |= uint64(b&0x7f) << shift
		if b < 0x80 {
			return v, true
		}
	}
	return 0, false // the proto codec handles numbers that are negative or too long
}

// take appends references to the next n bytes to out. n must not exceed c.left.
func (c *cursor) take(out mem.BufferSlice, n int) mem.BufferSlice {
	c.left -= n
	for n > 0 {
		c.skipFinishedBuffers()
		partLen := min(n, c.bufs[0].Len()-c.pos)
		out = append(out, c.bufs[0].Slice(c.pos, c.pos+partLen))
		c.pos += partLen
		n -= partLen
	}
	return out
}
