package layerdelta

import (
	"bytes"
	"io"

	"github.com/klauspost/compress/zstd"

	"github.com/fanout-io/fanout/internal/delta/recompress"
)

// A layer in zstd:chunked has a separate frame for each file. A file that has not changed therefore has the same
// compressed bytes in both layers, if the same tool has built them. So such layers are compared as they are, in their
// packed form. That needs no recipe, and no compression at the receiver.

// Packed is the bit by which a receiver announces that it can apply a delta between packed layers.
const Packed recompress.Set = 1 << 33

// zstdMagic is the start of a zstd frame that has content.
const zstdMagic = "\x28\xb5\x2f\xfd"

// packedMethod returns methodPacked if the receiver knows it, and head is the start of a blob with several zstd frames.
func packedMethod(head []byte, libraries recompress.Set) (method, bool) {
	if libraries&Packed == 0 || !bytes.HasPrefix(afterFirstFrame(head), []byte(zstdMagic)) {
		return method{}, false
	}
	return method{id: methodPacked, builder: "zstd with a frame for each file", speed: patchSpeed}, true
}

// afterFirstFrame returns the bytes of head that follow its first zstd frame. It returns nil if head does not begin with
// a whole frame. RFC 8878 describes the format.
func afterFirstFrame(head []byte) []byte {
	const (
		blockHeaderSize = 3
		checksumSize    = 4
		runLengthBlock  = 1 // the type of a block that stores one byte, however long its content is
	)

	var frame zstd.Header
	if frame.Decode(head) != nil || frame.Skippable {
		return nil
	}

	end := frame.HeaderSize
	for isLast := false; !isLast; {
		if end+blockHeaderSize > len(head) {
			return nil
		}

		// From the lowest bit, the header of a block has a flag for the last block, two bits of type, and the size.
		header := int(head[end]) | int(head[end+1])<<8 | int(head[end+2])<<16
		isLast = header&1 == 1
		storedSize := header >> 3
		if (header>>1)&3 == runLengthBlock {
			storedSize = 1
		}
		end += blockHeaderSize + storedSize
	}

	if frame.HasCheckSum {
		end += checksumSize
	}
	if end > len(head) {
		return nil
	}
	return head[end:]
}

// NeedsPackedBase reports whether Apply needs the base of a delta in its packed form, and not its tar.
func NeedsPackedBase(delta io.ReaderAt) bool {
	var header [methodOffset + 1]byte
	_, _ = delta.ReadAt(header[:], 0) // Apply reports a delta that can't be read
	return header[methodOffset] == methodPacked
}
