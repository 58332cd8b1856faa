package transfer

import (
	"fmt"
	"math/bits"
	"sync"

	"github.com/fanout-io/fanout/pkg/store"
)

// block is the unit of a request. On a slow link a piece takes half a minute, so it is requested in parts.
const block = store.PieceSize / 64

// expected is the part of a requested range that has not arrived yet.
type expected struct{ pos, end int64 }

// check rejects a message that is not the expected next one, before any of it is written.
func (r expected) check(m *piece, n int) error {
	switch {
	case m.GetOffset() != r.pos:
		return fmt.Errorf("%w: offset %d, expected %d", ErrProtocol, m.GetOffset(), r.pos)
	case n == 0:
		return fmt.Errorf("%w: empty message at byte %d", ErrProtocol, r.pos)
	case n > MaxData:
		return fmt.Errorf("%w: message of %d bytes at byte %d, at most %d", ErrProtocol, n, r.pos, MaxData)
	case int64(n) > r.end-r.pos:
		return fmt.Errorf("%w: %d bytes at byte %d, asked for up to byte %d", ErrProtocol, n, r.pos, r.end)
	}
	if sum := m.sum(); sum != m.GetCrc32C() {
		return fmt.Errorf("%w: %d bytes at byte %d have CRC %08x, not %08x", ErrCorrupt, n, r.pos, sum,
			m.GetCrc32C())
	}
	return nil
}

// assembler builds the pieces of one blob from messages of any size, which may come from several streams. It
// keeps unfinished pieces in memory, so a broken stream loses less than a block.
type assembler struct {
	size int64 // of the blob

	mu   sync.Mutex
	open map[int64]*partial // by offset
}

// partial is an unfinished piece.
type partial struct {
	buf    *[]byte
	blocks uint64 // a bit for each block that has arrived
}

func newAssembler(size int64) *assembler { return &assembler{size: size, open: map[int64]*partial{}} }

// kept returns the offset up to which a stream at pos has brought whole blocks.
func (a *assembler) kept(pos int64) int64 {
	if pos == a.size {
		return pos
	}
	return pos - pos%block
}

// add takes bytes at off, and writes every piece that is then complete. A stream must begin at a block and
// add its bytes in order.
func (a *assembler) add(to content, off int64, p []byte) error {
	for len(p) > 0 {
		begin := off - off%store.PieceSize
		n, whole := a.fill(begin, off, p)
		if whole != nil {
			_, err := to.WriteAt(*whole, begin)
			buffers.Put(whole)
			if err != nil {
				return err
			}
		}
		off += int64(n)
		p = p[n:]
	}
	return nil
}

// fill copies what fits into the piece at begin. If that completes the piece, the caller gets its buffer.
func (a *assembler) fill(begin, off int64, p []byte) (n int, whole *[]byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	one := a.open[begin]
	if one == nil {
		one = &partial{buf: buffers.Get(int(min(store.PieceSize, a.size-begin)))}
		a.open[begin] = one
	}
	n = copy((*one.buf)[off-begin:], p)
	for at := off - off%block; at < a.kept(off+int64(n)); at += block {
		one.blocks |= 1 << ((at - begin) / block)
	}
	if bits.OnesCount64(one.blocks)*block < len(*one.buf) {
		return n, nil
	}
	delete(a.open, begin)
	return n, one.buf
}

// missing returns the ranges that neither the content nor an unfinished piece has, in order.
func (a *assembler) missing(of content) (out []store.Range) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range of.Missing() {
		for off, end := r.Off, r.Off+r.Len; off < end; {
			one := a.open[off-off%store.PieceSize]
			n := min(store.PieceSize, end-off)
			if one != nil {
				n = min(block, n)
			}
			switch last := len(out) - 1; {
			case one != nil && one.blocks&(1<<(off%store.PieceSize/block)) != 0:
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

func (a *assembler) empty() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.open) == 0
}
