package layerdelta

import (
	"bytes"
	"encoding/binary"
)

// A zip file declares the checksum and the sizes of each entry. These values are enough to see that the base
// and the target have the same entry, so only the other entries need to be unpacked.
//
// The values are in the header before the entry's compressed stream. If the writer did not know them yet, they
// are in a record after the stream instead, which is called the data descriptor.

// The signatures with which the header and the data descriptor of an entry begin.
const (
	zipHeader     = "PK\x03\x04"
	zipDescriptor = "PK\x07\x08"
)

// The layout of an entry's header.
const (
	zipFlagsOffset    = 6
	zipMethodOffset   = 8
	zipValuesOffset   = 14 // the checksum and the sizes: see parseDeclared
	zipNameLenOffset  = 26
	zipExtraLenOffset = 28
	zipFixedHeaderLen = 30

	zipFlagHasDescriptor = 8
	zipMethodDeflate     = 8
)

// declaredStream returns the stream of the zip entry at the start of b, with the values that the zip file
// declares. headerLen is the length of the entry's header, and rest is the part of the file after that header.
// ok is false if b begins with another kind of header, or the values are missing or not plausible.
func declaredStream(b []byte, headerLen int64, rest span) (s stream, ok bool) {
	if !bytes.HasPrefix(b, []byte(zipHeader)) || headerLen > int64(len(b)) {
		return stream{}, false
	}

	if b[zipFlagsOffset]&zipFlagHasDescriptor == 0 {
		s = parseDeclared(b[zipValuesOffset:])
	} else {
		s = findDescriptor(b[headerLen:])
	}
	s.offset = rest.offset

	return s, s.textSize > 0 && s.size > 0 && s.size <= rest.size
}

// findDescriptor returns the values of the data descriptor that follows the stream at the start of b. It
// returns the zero stream if it finds none. It searches only up to the next entry's header, so that no byte is
// searched twice.
func findDescriptor(b []byte) stream {
	const descriptorSize = 16
	entry, _, _ := bytes.Cut(b, []byte(zipHeader))
	size := bytes.Index(entry, []byte(zipDescriptor))
	if size < 0 || size+descriptorSize > len(entry) {
		return stream{}
	}

	// The signature may occur inside the stream by chance. A real descriptor declares the size of the bytes
	// before it.
	s := parseDeclared(entry[size+len(zipDescriptor):])
	if s.size != int64(size) {
		return stream{}
	}
	return s
}

// parseDeclared parses the three values at the start of b: the CRC-32, the compressed size and the
// uncompressed size.
func parseDeclared(b []byte) stream {
	le := binary.LittleEndian
	return stream{
		crc:      le.Uint32(b),
		span:     span{size: int64(le.Uint32(b[4:]))},
		textSize: int64(le.Uint32(b[8:])),
		declared: true,
	}
}
