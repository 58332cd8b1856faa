package manifests

import (
	"bytes"
	"compress/gzip"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/fanout-io/fanout/internal/files/textfile"
)

// format is the kind of content that a file has. The first bytes decide it, since names and media types are often
// missing or wrong.
type format int

const (
	formatText format = iota
	formatTar
	formatGzip
	formatZstd
	// formatOtherArchive is an archive or a compression that this package does not unpack, such as zip.
	formatOtherArchive
	// formatBinary is anything else, such as a program, a picture or encrypted data.
	formatBinary
)

// headBytes is how much of a file formatOf looks at. It is the size of a tar header.
const headBytes = 512

// These bytes identify a format.
const (
	gzipMagic  = "\x1f\x8b"
	zstdMagic  = "\x28\xb5\x2f\xfd"
	tarMagic   = "ustar"
	tarMagicAt = 257

	// A zstd stream may begin with a skippable frame, as pzstd writes it. The first byte of such a frame varies.
	zstdSkippableMagic   = "\x2a\x4d\x18"
	zstdSkippableMagicAt = 1
)

// otherArchiveMagics has the first bytes of the formats of formatOtherArchive.
var otherArchiveMagics = []string{
	"PK\x03\x04",         // zip
	"BZh",                // bzip2
	"\xfd7zXZ\x00",       // xz
	"7z\xbc\xaf\x27\x1c", // 7z
	"Rar!\x1a\x07",       // rar
	"\x04\x22\x4d\x18",   // lz4
}

// formatOf returns the format of the file that begins with data.
func formatOf(data []byte) format {
	head := data[:min(len(data), headBytes)]
	hasAt := func(offset int, magic string) bool {
		return len(head) > offset && bytes.HasPrefix(head[offset:], []byte(magic))
	}
	beginsWith := func(magic string) bool { return hasAt(0, magic) }

	// A tar header is padded with zeros, which tells it from a text that happens to have the same word.
	isTar := hasAt(tarMagicAt, tarMagic) && !isText(head)
	// An archive without files has no header, but only the two blocks of zeros that end each archive.
	isEmptyTar := len(data) >= 2*headBytes && len(bytes.TrimLeft(data, "\x00")) == 0

	switch {
	case beginsWith(gzipMagic):
		return formatGzip
	case beginsWith(zstdMagic), hasAt(zstdSkippableMagicAt, zstdSkippableMagic):
		return formatZstd
	case isTar, isEmptyTar:
		return formatTar
	case slices.ContainsFunc(otherArchiveMagics, beginsWith):
		return formatOtherArchive
	case isText(toUTF8(head)):
		return formatText
	}
	return formatBinary
}

// isText reports whether data has no control characters other than white space. It accepts text in a code page such
// as GBK, in which the keys and the names of images are still ASCII.
func isText(data []byte) bool {
	isControl := func(b byte) bool {
		isWhiteSpace := b >= '\t' && b <= '\r'
		return b < ' ' && !isWhiteSpace
	}
	return !slices.ContainsFunc(data, isControl)
}

// These are the byte-order marks of UTF-16.
const (
	littleEndianMark = "\xff\xfe"
	bigEndianMark    = "\xfe\xff"
)

// withMark adds the byte-order mark to a text in UTF-16 that lacks it. It recognizes such a text as the specification
// of YAML does: the first character is ASCII, so one of its two bytes is zero.
func withMark(data []byte) []byte {
	switch {
	case len(data) < 2:
		return data
	case data[0] == 0:
		return slices.Concat([]byte(bigEndianMark), data)
	case data[1] == 0:
		return slices.Concat([]byte(littleEndianMark), data)
	}
	return data
}

// isUTF16 reports whether data begins like a text in UTF-16.
func isUTF16(data []byte) bool {
	start := withMark(data[:min(len(data), 2)])
	return bytes.HasPrefix(start, []byte(littleEndianMark)) || bytes.HasPrefix(start, []byte(bigEndianMark))
}

// toUTF8 converts a text in UTF-16 to UTF-8, and removes byte-order marks.
func toUTF8(data []byte) []byte { return textfile.DecodeByMark(withMark(data)) }

// decompress returns the content of data, which has formatGzip or formatZstd. Like readAtMost, it returns errTooLarge
// if the content has more than limit bytes.
func decompress(data []byte, limit int64) ([]byte, error) {
	if formatOf(data) == formatGzip {
		content, err := gzip.NewReader(bytes.NewReader(data))
		if err != nil {
			return nil, err
		}
		return readAtMost(content, limit)
	}

	// The decoder allocates the window that the data asks for, so the window needs a limit, too.
	content, err := zstd.NewReader(bytes.NewReader(data), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxBytes))
	if err != nil {
		return nil, err
	}
	defer content.Close()
	return readAtMost(content, limit)
}
