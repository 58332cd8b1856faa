package layerdelta

import (
	"bytes"
	"encoding/binary"
)

// A zip file declares the checksum and the sizes of each entry. That is enough to see that both sides have an entry, so
// only the others need to be unpacked.

// The signatures of the records before and after the stream of an entry.
const zipHeader, zipDescriptor = "PK\x03\x04", "PK\x07\x08"

// declaredStream returns the stream of the zip entry with which b begins. rest is what follows the entry's header in the
// file. ok is false if b begins with another kind of header, or has no plausible values.
func declaredStream(b []byte, headerLen int64, rest span) (s stream, ok bool) {
	const flagsAt, valuesAt, hasDescriptor = 6, 14, 8
	if !bytes.HasPrefix(b, []byte(zipHeader)) || headerLen > int64(len(b)) {
		return stream{}, false
	}
	if b[flagsAt]&hasDescriptor == 0 {
		s = parseDeclared(b[valuesAt:])
	} else {
		s = findDescriptor(b[headerLen:])
	}
	s.offset = rest.offset
	return s, s.textSize > 0 && s.size > 0 && s.size <= rest.size
}

// findDescriptor returns the values that follow the stream with which b begins, or zeros. It stops at the next header, so
// that no byte is searched twice.
func findDescriptor(b []byte) stream {
	const descriptorSize = 16
	entry, _, _ := bytes.Cut(b, []byte(zipHeader))
	size := bytes.Index(entry, []byte(zipDescriptor))
	if size < 0 || size+descriptorSize > len(entry) {
		return stream{}
	}
	s := parseDeclared(entry[size+len(zipDescriptor):])
	if s.size != int64(size) {
		return stream{}
	}
	return s
}

func parseDeclared(b []byte) stream {
	le := binary.LittleEndian
	return stream{
		crc:      le.Uint32(b),
		span:     span{size: int64(le.Uint32(b[4:]))},
		textSize: int64(le.Uint32(b[8:])),
		declared: true,
	}
}
