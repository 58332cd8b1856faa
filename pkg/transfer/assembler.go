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
		pieceStart := off - off%store.PieceSize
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
	for at := off - off%blockSize; at < a.keptUpTo(off+int64(n)); at += blockSize {
		partial.blocks |= 1 << ((at - pieceStart) / blockSize)
	}

	// The piece is unfinished as long as its marked blocks do not cover its buffer.
	if bits.OnesCount64(partial.blocks)*blockSize < len(*partial.buf) {
		return n, nil
	}
	delete(a.partials, pieceStart)
	return n, partial.buf
}

// missing returns, in order, the ranges that are neither in the stored content nor in an unfinished piece.
func (a *assembler) missing(stored content) (out []store.Range) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, r := range stored.Missing() {
		for off, end := r.Off, r.Off+r.Len; off < end; {
			// Step through an unfinished piece block by block, and through any other piece at once.
			partial := a.partials[off-off%store.PieceSize]
			n := min(store.PieceSize, end-off)
			if partial != nil {
				n = min(blockSize, n)
			}

			hasArrived := partial != nil && partial.blocks&(1<<(off%store.PieceSize/blockSize)) != 0
			last := len(out) - 1
			// Skip bytes that have arrived. Missing bytes extend the last range if they follow it directly,
			// and otherwise start a new range.
			switch {
			case hasArrived:
			case last >= 0 && out[last].Off+out[last].Len == off:
				out[last].Len += n
			default:
				out = append(out, store.Range{Off: off, Len: n})
			}
			off += n
		}
	}
	return out
}

// isEmpty reports whether the assembler has no unfinished pieces.
func (a *assembler) isEmpty() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.partials) == 0
}
