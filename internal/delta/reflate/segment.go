package reflate

// The limits of a segment. They are part of the format, and they bound the memory.
const (
	maxPlain      = 1280 << 10
	maxTokens     = 320 << 10
	maxItems      = 2048
	maxGzipHeader = 128 << 10 // bytes of one gzip header
	maxRaw        = 2 * maxGzipHeader
	maxBody       = 1536 << 10
)

const (
	window   = 32768
	maxMatch = 258
	slack    = 16 // bytes of capacity after a text, so that its last bytes can be read and written as words
	maxText  = window + maxPlain + slack
)

// A segment is a part of a blob that can be encoded and decoded independently of the other parts. It needs
// only its own plain text, and the history: up to 32 KiB of the text before it, to which its matches may
// refer.
type segment struct {
	recipeKind byte
	text       []byte // up to 32 KiB of history, and then the segment's own plain text
	start      int    // where its own text starts
	floor      int    // where the current gzip member starts, or 0 if that is before the history
	bitPhase   int    // the position of the segment's first bit in its byte of the blob
	crc        uint32 // the CRC-32 of its own text
	body       []byte // its part of the recipe

	hints  []hint // of a guide
	items  []item // in Split
	tokens []token
	out    bitWriter // in Join
}

// plain returns the segment's own plain text, without the history.
func (s *segment) plain() []byte { return s.text[s.start:] }

// tail returns the end of the text, which is the history for the next segment.
func (s *segment) tail() []byte { return s.text[max(0, len(s.text)-window):] }

// begin empties the segment, copies the history into it, and makes room for size bytes of its own text.
func (s *segment) begin(recipeKind byte, history []byte, size int) {
	s.text = append(reserve(s.text[:0], len(history)+size+slack, maxText), history...)
	s.recipeKind = recipeKind
	s.start = len(history)
	s.items = s.items[:0]
	s.tokens = s.tokens[:0]
}

// reserve returns s with the capacity for n more elements. limit is the size that the slice usually does not
// exceed. A small slice grows to twice the needed size. A large one gets the capacity limit at once, which
// leaves little garbage.
func reserve[T any](s []T, n, limit int) []T {
	n += len(s)
	if n <= cap(s) {
		return s
	}
	n *= 2
	if n > limit/8 {
		n = max(limit, n/2)
	}
	return append(make([]T, 0, n), s...)
}

// The kinds of items. The first three are the block types of deflate, with the same numbers.
const (
	stored = iota
	fixed
	dynamic
	framing // a gzip header or trailer, or the text between two streams of a file
)

// An item is one element of a segment: a deflate block, the part of a block that lies in this segment, or the
// bytes around a deflate stream.
type item struct {
	kind              int
	final             bool   // the block is the last one of its member
	hasHeader, hasEnd bool   // the item has the block's header, and its end
	pad               int    // the bits that fill the byte before stored data or framing
	size              int    // bytes of plain text
	tokenCount        int    // how many tokens it has
	raw               []byte // the framing, or the bits of a dynamic header after the block type
}

// A freeList keeps finished segments, so that one call of Split or Join can reuse their buffers.
type freeList chan *segment

func newFreeList() freeList { return make(freeList, maxWorkers+3) }

// get returns a free segment, or a new one if there is none.
func (f freeList) get() *segment {
	select {
	case s := <-f:
		return s
	default:
		return new(segment)
	}
}

// put keeps a segment for reuse, or drops it if the list is full.
func (f freeList) put(s *segment) {
	select {
	case f <- s:
	default:
	}
}
