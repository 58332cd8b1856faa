package bindelta

import (
	"fmt"
	"io"
)

const (
	// blockSize is the unit in which baseCache reads the base.
	blockSize = 4 << 10

	// scoreWindow is the number of bytes that the search compares to rate a match. Cached blocks overlap by
	// that many bytes, so such a comparison never needs two blocks.
	scoreWindow = 64
)

// baseCache reads the base, which is the old file, through a small cache of blocks. It keeps the first read
// error in err, so that callers can check once after many reads. After an error, the bytes that it returns are
// meaningless. It is not safe for concurrent use.
type baseCache struct {
	base io.ReaderAt
	size int64
	err  error

	// blocks is indexed by a hash of the block's number. A block replaces any other with the same hash.
	blocks [256]struct {
		start int64
		data  []byte
	}
}

// bytesAt returns the bytes of the base from offset to the end of their cached block. The result has more than
// scoreWindow bytes unless the base ends sooner, and it is valid until the next call. It is nil if offset is
// outside the base.
func (c *baseCache) bytesAt(offset int64) []byte {
	if offset < 0 || offset >= c.size {
		return nil
	}

	// Round offset down to the start of its block. The top 8 bits of the hash select one of the 256 slots.
	start := offset &^ (blockSize - 1)
	block := &c.blocks[hash32(uint32(offset/blockSize))>>24]
	if block.start != start || block.data == nil {
		block.start = start
		block.data = resize(block.data, int(min(blockSize+scoreWindow, c.size-start)))
		c.readDirect(block.data, start)
	}
	return block.data[offset-start:]
}

// read fills p with the bytes at offset. The whole range must be inside the base. Large reads bypass the
// cache.
func (c *baseCache) read(p []byte, offset int64) {
	if len(p) >= blockSize {
		c.readDirect(p, offset)
		return
	}

	// The range is smaller than a block, so it lies in at most two blocks.
	n := copy(p, c.bytesAt(offset))
	if n < len(p) {
		copy(p[n:], c.bytesAt(offset+int64(n)))
	}
}

// readDirect fills p with the bytes at offset, without the cache. It does nothing after an earlier error.
func (c *baseCache) readDirect(p []byte, offset int64) {
	if c.err != nil {
		return
	}
	if n, err := c.base.ReadAt(p, offset); n < len(p) {
		c.err = fmt.Errorf("read the base at offset %d: %w", offset, shortReadError(err))
	}
}

// shortReadError returns the error to report for a read that returned too few bytes. It turns nil and io.EOF
// into io.ErrUnexpectedEOF.
func shortReadError(err error) error {
	if err == nil || err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
