package transfer

import (
	"fmt"
	"math/bits"
	"sync"

	"github.com/fanout-io/fanout/pkg/store"
)

// blockSize is the smallest unit of a request, 4 KiB. The spool stores a blob in pieces of 256 KiB, but on a
// slow link a piece takes half a minute. So a piece is requested in up to 64 blocks, one for each bit of
// partialPiece.blocks.
const blockSize = store.PieceSize / 64

// startOfPiece returns the offset of the piece that contains the byte at off.
func startOfPiece(off int64) int64 { return off - off%store.PieceSize }

// expectedRange is the part of a requested range that has not arrived yet, from pos up to end.
type expectedRange struct{ pos, end int64 }

// check returns an error unless msg, which has n bytes of data, is the next message of the range and matches
// its CRC. The caller must check a message before it writes any of its data.
func (r expectedRange) check(msg *receivedMessage, n int) error {
	switch {
	case msg.GetOffset() != r.pos:
		return fmt.Errorf("%w: offset %d, expected %d", ErrProtocol, msg.GetOffset(), r.pos)
	case n == 0:
		return fmt.Errorf("%w: empty message at byte %d", ErrProtocol, r.pos)
	case n > MaxData:
		return fmt.Errorf("%w: message of %d bytes at byte %d, at most %d", ErrProtocol, n, r.pos, MaxData)
	case int64(n) > r.end-r.pos:
		return fmt.Errorf("%w: %d bytes at byte %d, asked for up to byte %d", ErrProtocol, n, r.pos, r.end)
	}

	if sum := msg.checksum(); sum != msg.GetCrc32C() {
		return fmt.Errorf("%w: %d bytes at byte %d have CRC %08x, not %08x", ErrCorrupt, n, r.pos, sum,
			msg.GetCrc32C())
	}
	return nil
}

// assembler builds the pieces of one blob from messages of any size, which may come from several streams. It
// keeps unfinished pieces in memory, so a broken stream loses less than one block.
type assembler struct {
	size int64 // the size of the blob

	mu       sync.Mutex
	partials map[int64]*partialPiece // the unfinished pieces, by their offset in the blob
}

// partialPiece is an unfinished piece.
type partialPiece struct {
	buf    *[]byte
	blocks uint64 // a bit for each block that has arrived
}

// blockBit returns the bit of partialPiece.blocks for the block that contains the blob's byte at off.
func blockBit(off int64) uint64 {
	block := (off - startOfPiece(off)) / blockSize
	return 1 << block
}

func (p *partialPiece) hasBlockAt(off int64) bool { return p.blocks&blockBit(off) != 0 }

// isComplete reports whether the blocks that have arrived cover the whole piece.
func (p *partialPiece) isComplete() bool { return bits.OnesCount64(p.blocks)*blockSize >= len(*p.buf) }

func newAssembler(size int64) *assembler {
	return &assembler{size: size, partials: map[int64]*partialPiece{}}
}

// keptUpTo returns the offset up to which the bytes of a stream are kept if the stream breaks at pos. Only
// complete blocks are kept. The last block of the blob may be shorter than the others.
func (a *assembler) keptUpTo(pos int64) int64 {
	if pos == a.size {
		return pos
	}
	return pos - pos%blockSize
}

// add stores the bytes p at the offset off, and writes each piece that becomes complete to dst. A stream must
// begin at the start of a block, and add its bytes in order.
func (a *assembler) add(dst content, off int64, p []byte) error {
	for len(p) > 0 {
		pieceStart := startOfPiece(off)
		n, completePiece := a.fill(pieceStart, off, p)
		if completePiece != nil {
			_, err := dst.WriteAt(*completePiece, pieceStart)
			buffers.Put(completePiece)
			if err != nil {
				return err
			}
		}
		off += int64(n)
		p = p[n:]
	}
	return nil
}

// fill copies p, whose offset in the blob is off, into the piece that starts at pieceStart. It returns how
// many bytes fit into that piece. If they complete the piece, it also returns the piece's buffer, which the
// caller then owns.
func (a *assembler) fill(pieceStart, off int64, p []byte) (n int, completePiece *[]byte) {
	a.mu.Lock()
	defer a.mu.Unlock()

	partial := a.partials[pieceStart]
	if partial == nil {
		partial = &partialPiece{buf: buffers.Get(int(min(store.PieceSize, a.size-pieceStart)))}
		a.partials[pieceStart] = partial
	}

	n = copy((*partial.buf)[off-pieceStart:], p)
	// Mark the blocks that are now complete. The block that contains off counts too, because the stream has
	// already added the bytes of that block before off.
	completeEnd := a.keptUpTo(off + int64(n))
	for block := off - off%blockSize; block < completeEnd; block += blockSize {
		partial.blocks |= blockBit(block)
	}

	if !partial.isComplete() {
		return n, nil
	}
	delete(a.partials, pieceStart)
	return n, partial.buf
}

// missing returns, in order, the ranges that are neither in the stored content nor in an unfinished piece.
func (a *assembler) missing(stored content) (out []store.Range) {
	a.mu.Lock()
	defer a.mu.Unlock()

	// Each gap of the stored content consists of whole pieces.
	for _, gap := range stored.Missing() {
		gapEnd := gap.Off + gap.Len
		for start := gap.Off; start < gapEnd; start += store.PieceSize {
			out = a.appendMissingOfPiece(out, start, min(start+store.PieceSize, gapEnd))
		}
	}
	return out
}

// appendMissingOfPiece appends the parts of the piece [start,end) that have not arrived. The caller holds a.mu.
func (a *assembler) appendMissingOfPiece(out []store.Range, start, end int64) []store.Range {
	partial := a.partials[start]
	if partial == nil {
		return appendOrExtend(out, store.Range{Off: start, Len: end - start})
	}

	for block := start; block < end; block += blockSize {
		if !partial.hasBlockAt(block) {
			out = appendOrExtend(out, store.Range{Off: block, Len: min(blockSize, end-block)})
		}
	}
	return out
}

// appendOrExtend appends r to ranges, or extends the last range if r follows it directly.
func appendOrExtend(ranges []store.Range, r store.Range) []store.Range {
	last := len(ranges) - 1
	if last >= 0 && ranges[last].Off+ranges[last].Len == r.Off {
		ranges[last].Len += r.Len
		return ranges
	}
	return append(ranges, r)
}

// isEmpty reports whether the assembler has no unfinished pieces.
func (a *assembler) isEmpty() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.partials) == 0
}
