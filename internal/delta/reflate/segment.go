package reflate

// The limits of a segment. They are part of the format, and they bound the memory.
const (
	maxPlain      = 1280 << 10 // bytes of plain text
	maxTokens     = 320 << 10
	maxItems      = 2048
	maxGzipHeader = 128 << 10         // bytes of one gzip header
	maxRaw        = 2 * maxGzipHeader // bytes of item.raw, for all items together
	maxBody       = 1536 << 10        // bytes in the recipe
)

const (
	// window is the longest distance of a match in deflate, and maxMatch is the length of the longest match.
	window   = 32768
	maxMatch = 258

	// slack is the spare capacity after a text. It allows the last bytes to be read and written as whole words.
	slack = 16
	// maxText is the largest capacity that segment.text needs.
	maxText = window + maxPlain + slack
)

// A segment is a part of a blob that can be encoded and decoded independently of the other parts. It needs
// only its own plain text, and the history: up to 32 KiB of the text before it, to which its matches may
// refer.
type segment struct {
	recipeKind byte

	text  []byte // the history, and then the segment's own plain text
	start int    // the position in text at which its own text starts
	floor int    // the position at which the current gzip member starts, or 0 if that is before the history
	crc   uint32 // the CRC-32 of its own text

	bitPhase int    // the position of the segment's first bit within its byte of the blob, from 0 to 7
	body     []byte // its part of the recipe
	// hints is used only with a guide, which is another gzip blob of the same text. It has the guide's matches
	// within this segment.
	hints []hint

	// Split parses the blob into these. The tokens of all items are in one slice.
	items  []item
	tokens []token

	// Join writes the segment's part of the blob to out.
	out bitWriter
}

// plain returns the segment's own plain text, without the history.
func (s *segment) plain() []byte { return s.text[s.start:] }

// tail returns the end of the text, which is the history for the next segment.
func (s *segment) tail() []byte { return s.text[max(0, len(s.text)-window):] }

// begin empties the segment, copies the history into it, and makes room for size bytes of its own text.
func (s *segment) begin(recipeKind byte, history []byte, size int) {
	s.text = reserve(s.text[:0], len(history)+size+slack, maxText)
	s.text = append(s.text, history...)
	s.recipeKind = recipeKind
	s.start = len(history)
	s.items = s.items[:0]
	s.tokens = s.tokens[:0]
}

// reserve returns s with the capacity for n more elements. limit is the size that the slice usually does not
// exceed. A small slice grows to twice the needed size. A large one gets the capacity limit at once, which
// leaves little garbage.
func reserve[T any](s []T, n, limit int) []T {
	needed := len(s) + n
	if needed <= cap(s) {
		return s
	}

	capacity := 2 * needed
	if capacity > limit/8 {
		capacity = max(limit, needed)
	}
	return append(make([]T, 0, capacity), s...)
}

// The kinds of items. The first three are the block types of deflate, with the same numbers.
const (
	stored  = iota // a block that contains its text uncompressed
	fixed          // a block of tokens with predefined Huffman codes
	dynamic        // a block of tokens with a header that describes its Huffman codes
	framing        // a gzip header or trailer, or the bytes between two streams of a file
)

// An item is one element of a segment: a deflate block, the part of a block that lies in this segment, or the
// bytes around a deflate stream.
type item struct {
	kind  int
	final bool // the block is the last one of its gzip member or stream

	// These report whether the block begins, and whether it ends, in this item. One of them is false if the block
	// crosses the border of the segment.
	hasHeader, hasEnd bool

	pad        int // the value of the bits that fill up the byte before stored data or framing
	size       int // the number of bytes of plain text
	tokenCount int
	raw        []byte // a gzip header or trailer, or the bits of a dynamic header after the block type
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
