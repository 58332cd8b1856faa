package transfer

import (
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Exported for tests.

const Block = blockSize

var (
	NewCodec    = newCodec
	SegmentSize = segmentSize
	CheckDigest = checkDigest
	Castagnoli  = castagnoli
)

// Decode runs the receiving codec and returns the message as an ordinary FetchResponse.
func Decode(c encoding.CodecV2, data mem.BufferSlice) (*transferv1.FetchResponse, error) {
	p := &receivedMessage{FetchResponse: new(transferv1.FetchResponse)}
	defer p.free()
	if err := c.Unmarshal(data, p); err != nil {
		return nil, err
	}
	out := &transferv1.FetchResponse{Offset: p.Offset, Crc32C: p.Crc32C}
	return out, p.each(func(b []byte) error { out.Data = append(out.Data, b...); return nil })
}

// Encode runs the sending codec.
func Encode(c encoding.CodecV2, off int64, crc uint32, data []byte) ([]byte, error) {
	buf := buffers.Get(len(data))
	copy(*buf, data)
	b := mem.NewBuffer(buf, &buffers)
	defer b.Free()
	out, err := c.Marshal(&outgoingPiece{off: off, crc: crc, data: b})
	if err != nil {
		return nil, err
	}
	defer out.Free()
	return out.Materialize(), nil
}

// Receiver receives one range without a network.
type Receiver struct {
	expectedRange
	in    *store.Ingest
	parts *assembler
}

// NewReceiver expects [off, end) of the ingest's blob.
func NewReceiver(in *store.Ingest, off, end, size int64) *Receiver {
	return &Receiver{expectedRange{off, end}, in, newAssembler(size)}
}

// Take decodes, checks and writes one message.
func (r *Receiver) Take(c encoding.CodecV2, data mem.BufferSlice) error {
	p := &receivedMessage{FetchResponse: new(transferv1.FetchResponse)}
	defer p.free()
	if err := c.Unmarshal(data, p); err != nil {
		return err
	}
	if err := r.check(p, p.size()); err != nil {
		return err
	}
	return p.each(func(b []byte) error {
		r.pos += int64(len(b))
		return r.parts.add(r.in, r.pos-int64(len(b)), b)
	})
}
